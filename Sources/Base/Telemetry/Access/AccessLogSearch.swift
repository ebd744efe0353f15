// Finds the last change of a key in one member's access log, searching from the newest line back through the rotated files. A change is
// identified by its revision. A deleted key has no revision, so it is searched for by name.

import Glibc
import JSON
import Linux
import Primitives

package struct AccessLogSearch: Sendable {
    /// The revision to find; zero for the most recent change of the key.
    package let revision: Int64
    package let key: Bytes
    /// A substring that every matching line contains.
    private let requiredSubstring: SubstringSearcher
    /// The key as it is escaped in the log.
    private let name: SubstringSearcher

    package init(revision: Int64, key: Bytes) {
        self.revision = revision
        self.key = key
        var mark: Bytes = []
        if revision > 0 {
            mark.append(addingCapacity: 64) { AccessLogFormatter.append(revision: revision, isChange: true, to: &$0) }
        } else {
            mark += ",\"changed\":true".utf8
        }
        self.requiredSubstring = SubstringSearcher(mark + [0x2c])
        var name: Bytes = [0x22]
        AccessLogKeyEscaping.append(key.rawSpan, to: &name)
        self.name = SubstringSearcher(name + [0x22])
    }

    package struct SearchResult: Sendable, Equatable {
        /// The matching line; nil if there is none.
        package var line: JSONValue?
        /// The timestamp of the oldest line in the log; nil if the log is empty.
        package var since: String?

        package init(line: JSONValue? = nil, since: String? = nil) {
            self.line = line
            self.since = since
        }
    }

    /// The number of bytes read at a time.
    var blockBytes = 1 << 20

    /// Throws if the current file cannot be read. Rotated files may be deleted during the search, and are then skipped.
    package func run(in path: String) throws(SystemError) -> SearchResult {
        var found = SearchResult()
        for (place, file) in try RotatingFileSink.files(of: path).enumerated() {
            let descriptor: Int32
            do throws(SystemError) { descriptor = try FileSystem.openDescriptor(file, O_RDONLY) } catch {
                guard place > 0, error.code == ENOENT else { throw error }
                continue
            }
            defer { close(descriptor) }
            if let since = Self.text(descriptor, at: 0, count: AccessLogFormatter.lineBytesMax).split(separator: 0x0a).first.flatMap(
                Self.time)
            {
                found.since = since
            }
            if found.line == nil { found.line = last(descriptor) }
        }
        return found
    }

    private static func time(_ line: ArraySlice<UInt8>) -> String? { (try? JSONValue(parsing: Bytes(line)))?["ts"]?.string }

    /// Returns the parsed line if it records the change. Most lines are rejected by a byte search, without parsing.
    package func match(_ line: Bytes) -> JSONValue? {
        guard requiredSubstring.isIn(line) else { return nil }
        if revision == 0, !name.isIn(line), !Self.ranged.isIn(line) { return nil }
        guard let json = try? JSONValue(parsing: line) else { return nil }
        // If the logged keys were truncated, the wanted key may be among the omitted ones. A matching revision is then enough, because
        // revisions are unique (except across a restore).
        let isWhole = key.count <= AccessLogKeyEscaping.bytesMax && json["keys"]?.array?.contains { $0["more"] != nil } == false
        return affectsKey(json) || revision > 0 && !isWhole ? json : nil
    }

    private static let ranged = SubstringSearcher(Bytes("\"end\":".utf8))

    /// Whether a put or delete in this line affects the key.
    private func affectsKey(_ json: JSONValue) -> Bool {
        json["keys"]?.array?.contains { item in
            if let put = item["put"]?.string { return AccessLogKeyEscaping.key(put) == key }
            guard let first = item["delete"]?.string.flatMap(AccessLogKeyEscaping.key) else { return false }
            guard let end = item["end"]?.string.flatMap(AccessLogKeyEscaping.key) else { return first == key }
            // A zero byte means that the range has no upper bound.
            return !key.lexicographicallyPrecedes(first) && (end == [0] || key.lexicographicallyPrecedes(end))
        } ?? false
    }

    /// Searches backwards, block by block. A line that spans two blocks is read with the earlier block.
    private func last(_ descriptor: Int32) -> JSONValue? {
        var end = Int(lseek(descriptor, 0, SEEK_END))
        while end > 0 {
            let start = max(0, end - blockBytes)
            let block = Self.text(descriptor, at: start, count: end - start)
            // The file was truncated during the search.
            guard block.count == end - start else { return nil }
            let first = start == 0 ? 0 : block.firstIndex(of: 0x0a).map { $0 + 1 } ?? block.count
            // The block has no line start, and no valid line is that long.
            if first == block.count { return nil }
            if requiredSubstring.isIn(block) {
                for line in block[first...].split(separator: 0x0a).reversed() {
                    if let json = match(Bytes(line)) { return json }
                }
            }
            end = start + first
        }
        return nil
    }

    private static func text(_ descriptor: Int32, at place: Int, count: Int) -> Bytes {
        unsafe Bytes(unsafeUninitializedCapacity: count) { buffer, filled in
            while filled < count {
                let read = unsafe pread(descriptor, buffer.baseAddress! + filled, count - filled, off_t(place + filled))
                if read < 0 && errno == EINTR { continue }
                if read <= 0 { return }
                filled += read
            }
        }
    }
}

/// A substring search with the Boyer-Moore-Horspool algorithm.
private struct SubstringSearcher: Sendable {
    private let bytes: Bytes
    /// The shift distance, indexed by the text byte at the pattern's last position.
    private let skips: [Int]

    init(_ bytes: Bytes) {
        self.bytes = bytes
        var skips = [Int](repeating: bytes.count, count: 256)
        for (place, byte) in bytes.dropLast().enumerated() { skips[Int(byte)] = bytes.count - 1 - place }
        self.skips = skips
    }

    func isIn(_ text: Bytes) -> Bool {
        var end = bytes.count - 1
        while end < text.count {
            if text[end] == bytes[bytes.count - 1], text[(end + 1 - bytes.count)...end].elementsEqual(bytes) { return true }
            end += skips[Int(text[end])]
        }
        return false
    }
}
