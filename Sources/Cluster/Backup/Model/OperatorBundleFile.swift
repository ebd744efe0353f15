// Packs a few small files into one `tar` file (ustar), so that people can unpack it without Covey:
// age -d -i KEY FILE | zstd -d | tar x

package struct OperatorBundleFile: Equatable, Sendable {
    /// A relative path without `..`: `inventory.yaml`, `ca/peer.key`.
    package var name: String
    package var mode: Int
    package var bytes: [UInt8]

    /// Keys, certificates and inventories are small, so a larger archive is rejected.
    package static let bytesMax = 16 << 20

    package init(_ name: String, mode: Int = 0o600, _ bytes: [UInt8]) {
        self.name = name
        self.mode = mode
        self.bytes = bytes
    }

    /// A nested archive with the CAs, encrypted separately so that the cluster's hosts cannot read it.
    package static let encryptedCAs = "ca-keys.tar.age"
    /// The directory inside the encrypted CA archive. File names below it match those on the operator's machine.
    package static let caDirectory = "ca/"
    package static let inventory = "cluster.yaml"
    package static let ledger = "ledger.json"
    /// The signed cluster record.
    package static let record = "record"
    /// The cluster's UID, as text.
    package static let uid = "uid"

    /// File names must not be longer than 100 bytes.
    package static func write(_ files: [OperatorBundleFile], at moment: BackupTimestamp) -> [UInt8] {
        var archive: [UInt8] = []
        for file in files {
            var head = [UInt8](repeating: 0, count: 512)
            func put(_ text: String, at start: Int) { for (i, byte) in text.utf8.enumerated() { head[start + i] = byte } }
            put(file.name, at: 0)
            put(octal(file.mode, 7), at: 100)
            for start in [108, 116] { put(octal(0, 7), at: start) }
            put(octal(file.bytes.count, 11), at: 124)
            put(octal(Int(moment.seconds), 11), at: 136)
            put(String(repeating: " ", count: 8), at: 148)
            put("0", at: 156)
            put("ustar\0" + "00", at: 257)
            put(octal(head.reduce(0) { $0 + Int($1) }, 6) + "\0 ", at: 148)
            archive += head + file.bytes + [UInt8](repeating: 0, count: (512 - file.bytes.count % 512) % 512)
        }
        return archive + [UInt8](repeating: 0, count: 1024)
    }

    /// Parses a tar archive. Returns nil if it contains anything but regular files with safe names.
    package static func read(_ archive: [UInt8]) -> [OperatorBundleFile]? {
        var files: [OperatorBundleFile] = []
        var at = 0
        while at + 512 <= archive.count {
            let head = archive[at..<at + 512]
            if head.allSatisfy({ $0 == 0 }) { return files }
            let name = String(decoding: head[at..<at + 100].prefix { $0 != 0 }, as: UTF8.self)
            // The checksum is computed as if its own field held blanks.
            let found = head.reduce(0) { $0 + Int($1) } - head[at + 148..<at + 156].reduce(0) { $0 + Int($1) } + 8 * 32
            guard let mode = number(head[at + 100..<at + 108]), let count = number(head[at + 124..<at + 136]),
                number(head[at + 148..<at + 156]) == found, [0, 0x30].contains(head[at + 156]), isHarmless(name),
                at + 512 + count <= archive.count
            else { return nil }
            files.append(OperatorBundleFile(name, mode: mode & 0o777, Array(archive[at + 512..<at + 512 + count])))
            at += 512 + (count + 511) / 512 * 512
        }
        return nil
    }

    package static func isHarmless(_ name: String) -> Bool {
        name.utf8.count <= 100 && isRelative(name)
    }

    package static func isRelative(_ name: String) -> Bool {
        name.split(separator: "/", omittingEmptySubsequences: false).allSatisfy { !$0.isEmpty && $0 != "." && $0 != ".." }
    }

    private static func octal(_ number: Int, _ width: Int) -> String {
        let digits = String(number, radix: 8)
        return String(repeating: "0", count: max(0, width - digits.count)) + digits
    }

    private static func number(_ field: ArraySlice<UInt8>) -> Int? {
        let digits = field.prefix { $0 != 0 && $0 != 0x20 }
        return digits.isEmpty ? 0 : Int(String(decoding: digits, as: UTF8.self), radix: 8).flatMap { $0 >= 0 ? $0 : nil }
    }
}
