// Compares output that other tools parse with golden files. REWRITE_GOLDEN=1 rewrites the files, for review as a diff.

import Glibc

package enum Golden {
    /// Nil when the file has this text.
    package static func difference(_ path: String, _ text: String) -> String? {
        if ExternalTools.environment("REWRITE_GOLDEN") == "1" { return write(text, to: path) ? nil : "\(path) cannot be written" }
        return read(path) == text ? nil : "\(path) differs; run the tests with REWRITE_GOLDEN=1 and review the diff"
    }

    private static func write(_ text: String, to path: String) -> Bool {
        _ = mkdir(String(path[..<path.lastIndex(of: "/")!]), 0o755)
        guard let file = unsafe fopen(path, "w") else { return false }
        let bytes = Array(text.utf8)
        let count = unsafe fwrite(bytes, 1, bytes.count, file)
        return unsafe fclose(file) == 0 && count == bytes.count
    }

    private static func read(_ path: String) -> String? {
        guard let file = unsafe fopen(path, "r") else { return nil }
        defer { unsafe fclose(file) }
        var bytes: [UInt8] = []
        var chunk = [UInt8](repeating: 0, count: 65_536)
        while case let count = unsafe fread(&chunk, 1, chunk.count, file), count > 0 { bytes += chunk[..<count] }
        return String(decoding: bytes, as: UTF8.self)
    }
}
