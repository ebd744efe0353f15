// Finds who changed a key last, in the access log of one member: from the newest line back, through the files it was rotated into.
// A change is known by the revision it made; a key that is gone has none, and is looked for by name.

import Glibc
import JSON
import Linux
import Primitives

package struct AccessSearch: Sendable {
    /// Zero: the last change of the key, whichever it was.
    package let revision: Int64
    package let key: Bytes
    /// What the line has in any case.
    private let mark: BytePattern
    /// The key as a line has it.
    private let name: BytePattern

    package init(revision: Int64, key: Bytes) {
        self.revision = revision
        self.key = key
        var mark: Bytes = []
        if revision > 0 {
            mark.append(addingCapacity: 64) { AccessLines.append(revision: revision, isChange: true, to: &$0) }
        } else {
            mark += ",\"changed\":true".utf8
        }
        self.mark = BytePattern(mark + [0x2c])
        var name: Bytes = [0x22]
        AccessKeyText.append(key.rawSpan, to: &name)
        self.name = BytePattern(name + [0x22])
    }

    package struct Found: Sendable, Equatable {
        /// As it stands in the log.
        package var line: JSONValue?
        /// When the oldest line was written; nil in an empty log.
        package var since: String?

        package init(line: JSONValue? = nil, since: String? = nil) {
            self.line = line
            self.since = since
        }
    }

    /// Read at a time.
    var blockBytes = 1 << 20

    /// Throws when the newest file cannot be read. Older ones may go while this looks.
    package func run(in path: String) throws(SystemError) -> Found {
        var found = Found()
        for (place, file) in RotatingFileSink.files(of: path).enumerated() {
            let descriptor = unsafe open(file, O_RDONLY | O_CLOEXEC)
            guard descriptor >= 0 else {
                if place == 0 { throw SystemError("open", file) }
                continue
            }
            defer { close(descriptor) }
            if let since = Self.text(descriptor, at: 0, count: AccessLines.lineBytesMax).split(separator: 0x0a).first.flatMap(Self.time) {
                found.since = since
            }
            if found.line == nil { found.line = last(descriptor) }
        }
        return found
    }

    private static func time(_ line: ArraySlice<UInt8>) -> String? { (try? JSONValue(parsing: Bytes(line)))?["ts"]?.string }

    /// The line, if it tells of the change. Asked of each of many: most are passed over by their bytes.
    package func match(_ line: Bytes) -> JSONValue? {
        guard mark.isIn(line) else { return nil }
        if revision == 0, !name.isIn(line), !Self.ranged.isIn(line) { return nil }
        guard let json = try? JSONValue(parsing: line) else { return nil }
        // What was cut off may have been the key. A revision has one maker, but for what was written before a restore.
        let isWhole = key.count <= AccessKeyText.bytesMax && json["keys"]?.array?.contains { $0["more"] != nil } == false
        return names(json) || revision > 0 && !isWhole ? json : nil
    }

    private static let ranged = BytePattern(Bytes("\"end\":".utf8))

    /// Whether a put or a deletion of this line is of the key.
    private func names(_ json: JSONValue) -> Bool {
        json["keys"]?.array?.contains { item in
            if let put = item["put"]?.string { return AccessKeyText.key(put) == key }
            guard let first = item["delete"]?.string.flatMap(AccessKeyText.key) else { return false }
            guard let end = item["end"]?.string.flatMap(AccessKeyText.key) else { return first == key }
            // A zero byte stands for no end.
            return !key.lexicographicallyPrecedes(first) && (end == [0] || key.lexicographicallyPrecedes(end))
        } ?? false
    }

    /// From the end, block by block; a line that lies across a border is read with the earlier block.
    private func last(_ descriptor: Int32) -> JSONValue? {
        var end = Int(lseek(descriptor, 0, SEEK_END))
        while end > 0 {
            let start = max(0, end - blockBytes)
            let block = Self.text(descriptor, at: start, count: end - start)
            // The file is another one now.
            guard block.count == end - start else { return nil }
            let first = start == 0 ? 0 : block.firstIndex(of: 0x0a).map { $0 + 1 } ?? block.count
            // No line of ours is that long.
            if first == block.count { return nil }
            if mark.isIn(block) {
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

/// A text that is looked for in long ones, most of which is passed over: Horspool's way.
private struct BytePattern: Sendable {
    private let bytes: Bytes
    /// How far to go on, by the byte below the pattern's end.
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
