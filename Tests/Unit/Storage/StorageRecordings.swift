// Reads recorded files, which are stored with the tests of their formats.

import Glibc
import Primitives
import Testing

enum StorageRecordings {
    static let versions = ["3.4.23", "3.5.1"]

    static func file(_ name: String) throws -> [UInt8] {
        let directory = #filePath.split(separator: "/").dropLast().joined(separator: "/")
        let file = try #require(fopen("/" + directory + "/../Formats/Data/" + name, "r"), "\(name)")
        defer { fclose(file) }
        var all: [UInt8] = []
        var chunk = [UInt8](repeating: 0, count: 1 << 16)
        while true {
            let count = fread(&chunk, 1, chunk.count, file)
            if count == 0 { return all }
            all += chunk[..<count]
        }
    }

    /// Lines without comments, split at spaces.
    static func table(_ name: String) throws -> [[String]] {
        let text = String(decoding: try file(name), as: UTF8.self)
        return text.split(separator: "\n").filter { !$0.hasPrefix("#") }
            .map { $0.split(separator: " ").map(String.init) }
    }
}
