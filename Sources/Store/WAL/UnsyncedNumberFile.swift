// A small file of numbers that change often and may be slightly out of date. It is overwritten in place, without a sync. After a process
// crash it has the latest content. After a machine crash it may have older content, or be unreadable.
//
//     1f 8e9e05c52164694d 2a 0 ...        numbers in hexadecimal, one line per record
//     crc 0a1b2c3d                        of the lines before

import Glibc
import Linux
import Primitives

package final class UnsyncedNumberFile {
    package let path: String
    private var file: DiskFile?

    package init(_ path: String) { self.path = path }

    /// Reads the lines of the file; empty when there are none or the file is not intact.
    package func read() throws(SystemError) -> [[UInt64]] {
        // A missing file counts as empty.
        guard let bytes = try FileSystem.readIfExists(path) else { return [] }
        let text = String(decoding: bytes, as: UTF8.self)
        guard let end = text.range(of: Self.checksumWord) else { return [] }
        let body = text[..<end.lower]
        guard UInt32(text[end.upper...].prefix { $0 != "\n" }, radix: 16) == Self.checksum(Array(body.utf8)) else { return [] }
        return body.split(separator: "\n").map { $0.split(separator: " ").compactMap { UInt64($0, radix: 16) } }
    }

    package func write(_ notes: [[UInt64]]) throws(SystemError) {
        if file == nil { file = try DiskFile(opening: path, O_RDWR | O_CREAT) }
        var body: [UInt8] = []
        for note in notes {
            for (place, number) in note.enumerated() { body += (place == 0 ? "" : " ").utf8 + Array(String(number, radix: 16).utf8) }
            body.append(0x0a)
        }
        let bytes = body + Array("\(Self.checksumWord)\(String(Self.checksum(body), radix: 16))\n".utf8)
        // The tail of longer previous content may remain in the file. Reading ignores it.
        try file?.write(bytes, bytes.indices, at: 0)
    }

    private static let checksumWord = "crc "

    private static func checksum(_ bytes: [UInt8]) -> UInt32 {
        var crc = CRC32C()
        crc.update(bytes.rawSpan)
        return crc.value
    }
}

extension String {
    /// Finds the first occurrence of a word, because Foundation is not available here.
    fileprivate func range(of word: String) -> (lower: Index, upper: Index)? {
        indices.first { self[$0...].hasPrefix(word) }.map { ($0, index($0, offsetBy: word.count)) }
    }
}
