// Keeps pairs in order in an unnamed file, because they are needed twice and may not fit into memory.
//
//     key length u32 | value length u32 | key | value

import Glibc
import Linux
import Primitives

final class SpooledKeyValues {
    private let descriptor: Int32
    private let path: String
    private var pending: [UInt8] = []
    private var written = 0
    private static let chunkBytes = 1 << 20

    /// `path`: where to create the temporary file, which is unlinked immediately.
    init(near path: String) throws(ArchiveError) {
        self.path = path + ".changes"
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(self.path, O_RDWR | O_CREAT | O_TRUNC) } catch {
            throw .disk(error)
        }
        FileSystem.removeBestEffort(self.path)
    }

    deinit { close(descriptor) }

    var bytes: Int { written + pending.count }

    func append(_ key: [UInt8], _ value: [UInt8]) throws(ArchiveError) {
        pending.appendLittle(UInt32(key.count))
        pending.appendLittle(UInt32(value.count))
        pending += key
        pending += value
        if pending.count >= Self.chunkBytes { try flush() }
    }

    private func flush() throws(ArchiveError) {
        var done = 0
        while done < pending.count {
            let count = unsafe pending.withUnsafeBytes {
                unsafe pwrite(descriptor, $0.baseAddress! + done, $0.count - done, off_t(written + done))
            }
            if count < 0 && errno == EINTR { continue }
            guard count > 0 else { throw .disk(SystemError("write", path)) }
            done += count
        }
        written += done
        pending.removeAll(keepingCapacity: true)
    }

    func forEach(_ body: (_ key: RawSpan, _ value: RawSpan) throws(ArchiveError) -> Void) throws(ArchiveError) {
        try flush()
        try visit(upTo: written, body)
    }

    /// Needs no further space, because the remaining pairs are written over what has been read already.
    func removeAll(where isRemoved: (_ key: RawSpan, _ value: RawSpan) -> Bool) throws(ArchiveError) {
        try flush()
        try visit(upTo: exchange(&written, with: 0)) { (key, value) throws(ArchiveError) in
            if !isRemoved(key, value) { try append([UInt8](key), [UInt8](value)) }
        }
        try flush()
        guard ftruncate(descriptor, off_t(written)) == 0 else { throw .disk(SystemError("truncate", path)) }
    }

    private func visit(upTo end: Int, _ body: (_ key: RawSpan, _ value: RawSpan) throws(ArchiveError) -> Void) throws(ArchiveError) {
        var buffer: [UInt8] = []
        var (start, offset) = (0, 0)
        while true {
            if let (key, value) = Self.pair(buffer, start) {
                try body(buffer.rawSpan.extracting(key), buffer.rawSpan.extracting(value))
                start = value.upperBound
                continue
            }
            buffer.removeSubrange(..<start)
            start = 0
            if offset == end { break }
            let chunk = try read(offset, count: min(Self.chunkBytes, end - offset))
            offset += chunk.count
            buffer += chunk
        }
        invariant(buffer.isEmpty, "\(buffer.count) trailing bytes in a file of complete records")
    }

    private static func pair(_ buffer: [UInt8], _ start: Int) -> (key: Range<Int>, value: Range<Int>)? {
        guard buffer.count - start >= 8 else { return nil }
        let (key, value) = (buffer.little(at: start), buffer.little(at: start + 4))
        guard buffer.count - start - 8 >= key + value else { return nil }
        let begin = start + 8
        return (begin..<begin + key, begin + key..<begin + key + value)
    }

    private func read(_ offset: Int, count: Int) throws(ArchiveError) -> [UInt8] {
        var buffer = [UInt8](repeating: 0, count: count)
        while true {
            let count = unsafe buffer.withUnsafeMutableBytes { unsafe pread(descriptor, $0.baseAddress, $0.count, off_t(offset)) }
            if count < 0 && errno == EINTR { continue }
            guard count > 0 else { throw .disk(SystemError("read", path)) }
            buffer.removeLast(buffer.count - count)
            return buffer
        }
    }
}

extension [UInt8] {
    fileprivate mutating func appendLittle(_ number: UInt32) {
        for shift: UInt32 in [0, 8, 16, 24] { append(UInt8(truncatingIfNeeded: number >> shift)) }
    }

    fileprivate func little(at start: Int) -> Int { (0..<4).reduce(0) { $0 | Int(self[start + $1]) << (8 * $1) } }
}
