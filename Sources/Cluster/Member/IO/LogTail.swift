// Finds out why a member exited: the last error in its log since its start.

import Glibc
import JSON
import Linux
import Primitives

package enum LogTail {
    private static let bytesMax = 64 << 10
    private static let errorLevels: Set<String> = ["error", "dpanic", "panic", "fatal"]

    /// Nil when the server reported no error.
    package static func lastError(_ path: String, from offset: Int64) -> String? {
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try tail(path, from: offset) } catch { return "its log cannot be read: \(error)" }
        let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n")
        for line in lines.reversed() {
            // A line that is not JSON was written by something below the server, such as a crash handler or the loader.
            guard let json = try? JSONValue(parsing: String(line)) else { return String(line.prefix(300)) }
            guard let level = json["level"]?.string, errorLevels.contains(level) else { continue }
            let reason = json["error"]?.string.map { ": \($0)" } ?? ""
            return (json["msg"]?.string ?? "") + reason
        }
        return nil
    }

    /// The last complete lines.
    package static func lines(_ path: String) throws(SystemError) -> [String] {
        let bytes = try tail(path, from: 0)
        return bytes.split(separator: 0x0a).dropFirst(bytes.count < bytesMax ? 0 : 1).map { String(decoding: $0, as: UTF8.self) }
    }

    /// Zero if unknown, so that the log is searched from its start.
    package static func size(_ path: String) -> Int64 {
        bestEffort { Int64(try FileSystem.status(path).size) } ?? 0
    }

    /// Renames a log that has become long. Only one old log is kept.
    package static func rotate(_ path: String, atBytes: Int64) {
        if size(path) > atBytes { bestEffort { try FileSystem.rename(path, to: path + ".1") } }
    }

    private static func tail(_ path: String, from offset: Int64) throws(SystemError) -> [UInt8] {
        try FileSystem.ifExists { () throws(SystemError) in
            let file = try DiskFile(opening: path, O_RDONLY)
            let start = max(Int(offset), try file.size() - bytesMax)
            return try file.readAvailable(start..<start + bytesMax)
        } ?? []
    }
}
