// The signed description of a release binary. It contains the binary's SHA-256, so the signature can be checked before the upload starts.
//
//     covey-artifact 1
//     engine covey
//     version 0.5.0
//     platform linux/x86_64
//     size 17367128
//     sha256 9b1f...

import Inventory
import Primitives

package struct ArtifactManifest: Sendable, Equatable {
    package static let first = "covey-artifact 1"
    /// The size of the largest binary that is accepted.
    package static let sizeMax: UInt64 = 1 << 30

    /// `covey` or `etcd`.
    package var engine: String
    package var version: String
    package var platform: String
    package var size: UInt64
    package var sha256: String

    package init(engine: String, version: String, platform: String, size: UInt64, sha256: String) {
        self.engine = engine
        self.version = version
        self.platform = platform
        self.size = size
        self.sha256 = sha256
    }

    package var text: String {
        "\(Self.first)\nengine \(engine)\nversion \(version)\nplatform \(platform)\nsize \(size)\nsha256 \(sha256)\n"
    }

    package var bytes: [UInt8] { Array(text.utf8) }

    package func isOlder(than other: ArtifactManifest) -> Bool {
        func numbers(_ version: String) -> [Int] {
            version.prefix { $0.isNumber || $0 == "." }.split(separator: ".").compactMap { Int($0) }
        }
        guard numbers(version) != numbers(other.version) else { return version.contains("-") && !other.version.contains("-") }
        return numbers(version).lexicographicallyPrecedes(numbers(other.version))
    }

    /// Parses a manifest; nil if it is invalid. Only the canonical form is accepted, so that two parsers cannot interpret it differently.
    package init?(_ bytes: [UInt8]) {
        guard bytes.count < 1024 else { return nil }
        let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n", omittingEmptySubsequences: false)
        let names = ["engine", "version", "platform", "size", "sha256"]
        guard lines.count == names.count + 2, lines[0] == Self.first, lines[6].isEmpty else { return nil }
        var values: [String] = []
        for (name, line) in zip(names, lines.dropFirst()) {
            guard line.hasPrefix(name + " ") else { return nil }
            values.append(String(line.dropFirst(name.count + 1)))
        }
        guard let size = UInt64(values[3]), size > 0, size <= Self.sizeMax else { return nil }
        self.init(engine: values[0], version: values[1], platform: values[2], size: size, sha256: values[4])
        guard Array(text.utf8) == bytes, engine == "covey" || engine == "etcd", Self.isVersion(version),
            values[4].utf8.count == 64, Hexadecimal.decode(sha256) != nil, sha256 == sha256.lowercased()
        else { return nil }
    }

    /// Whether the text is a valid version. Versions are used in directory names.
    package static func isVersion(_ text: String) -> Bool {
        guard let first = text.utf8.first, (0x30...0x39).contains(first), text.utf8.count <= 40 else { return false }
        return text.utf8.allSatisfy { byte in
            switch byte {
            case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d, 0x2e, 0x2b, 0x7e: true
            default: false
            }
        }
    }

    /// The name of the directory in which this release is installed on a host.
    package var directoryName: String { "\(version)-\(sha256.prefix(12))" }

    package static func version(ofRelease name: String) -> String { String(name[..<(name.lastIndex(of: "-") ?? name.endIndex)]) }

    /// Parses engine and version from the first line of `BINARY --version`; nil if it is neither Covey nor etcd.
    package static func engine(fromVersionLine line: Substring) -> (engine: String, version: String)? {
        if line.hasPrefix("covey ") {
            let version = String(line.dropFirst(6).prefix { $0 != " " })
            return isVersion(version) ? ("covey", version) : nil
        }
        guard line.hasPrefix("etcd Version: ") else { return nil }
        let version = String(line.dropFirst(14))
        return isVersion(version) ? ("etcd", version) : nil
    }
}
