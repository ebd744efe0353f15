// Bech32 (BIP 173) encodes bytes as text with a prefix and a checksum that detects typos. `age` uses it for keys.

package enum Bech32 {
    private static let alphabet = Array("qpzry9x8gf2tvdw0s3jn54khce6mua7l".utf8)

    /// Encodes the bytes with the prefix `name`, which must be in lower case.
    package static func encode(_ name: String, _ bytes: [UInt8]) -> String {
        let values = regroup(bytes, from: 8, to: 5, pads: true) ?? []
        let sum = polymod(expanded(name) + values + [0, 0, 0, 0, 0, 0]) ^ 1
        let check = (0..<6).map { UInt8(sum >> UInt32(5 * (5 - $0)) & 31) }
        return name + "1" + String(decoding: (values + check).map { alphabet[Int($0)] }, as: UTF8.self)
    }

    /// Decodes the text; nil if it is malformed or its checksum is wrong. `name` is the prefix, in lower case.
    package static func decode(_ text: String) -> (name: String, bytes: [UInt8])? {
        let lower = text.lowercased()
        // A text must be all upper case or all lower case.
        guard text.utf8.count <= 1024, text == lower || text == text.uppercased(), text.utf8.allSatisfy({ (33...126).contains($0) }),
            let one = lower.lastIndex(of: "1"), one > lower.startIndex
        else { return nil }
        let name = String(lower[..<one])
        let digits = lower[lower.index(after: one)...].utf8
        let values = digits.compactMap { digit in alphabet.firstIndex(of: digit).map { UInt8($0) } }
        guard values.count == digits.count, values.count >= 6, polymod(expanded(name) + values) == 1,
            let bytes = regroup(Array(values.dropLast(6)), from: 5, to: 8, pads: false)
        else { return nil }
        return (name, bytes)
    }

    private static func expanded(_ name: String) -> [UInt8] { name.utf8.map { $0 >> 5 } + [0] + name.utf8.map { $0 & 31 } }

    private static func polymod(_ values: [UInt8]) -> UInt32 {
        let generator: [UInt32] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3]
        var sum: UInt32 = 1
        for value in values {
            let top = sum >> 25
            sum = (sum & 0x1ff_ffff) << 5 ^ UInt32(value)
            for (i, term) in generator.enumerated() where top >> UInt32(i) & 1 == 1 { sum ^= term }
        }
        return sum
    }

    private static func regroup(_ values: [UInt8], from: UInt32, to: UInt32, pads: Bool) -> [UInt8]? {
        var (gathered, bits): (UInt32, UInt32) = (0, 0)
        var found: [UInt8] = []
        for value in values {
            gathered = gathered << from | UInt32(value)
            bits += from
            while bits >= to {
                bits -= to
                found.append(UInt8(truncatingIfNeeded: gathered >> bits & (1 << to - 1)))
            }
            gathered &= 1 << bits - 1
        }
        if pads {
            if bits > 0 { found.append(UInt8(truncatingIfNeeded: gathered << (to - bits))) }
        } else if bits >= from || gathered != 0 {
            return nil
        }
        return found
    }
}

/// The text form of an age public key (a recipient), to which files are encrypted.
package enum AgeRecipientEncoding {
    /// The 32 bytes of an `age1...` key; nil for anything else.
    package static func key(_ text: String) -> [UInt8]? {
        guard let (name, bytes) = Bech32.decode(text), name == "age", bytes.count == 32, text == text.lowercased() else { return nil }
        return bytes
    }

    package static func text(_ key: [UInt8]) -> String { Bech32.encode("age", key) }
}

/// The text form of an age secret key (an identity): `AGE-SECRET-KEY-1...`.
package enum AgeIdentityEncoding {
    package static func key(_ text: String) -> [UInt8]? {
        guard let (name, bytes) = Bech32.decode(text), name == "age-secret-key-", bytes.count == 32 else { return nil }
        return bytes
    }

    package static func text(_ key: [UInt8]) -> String { Bech32.encode("age-secret-key-", key).uppercased() }

    /// Parses a file written by `age-keygen`: one key per line, with `#` comments. Throws the number of the first invalid line.
    package static func keys(file: String) throws(InvalidLineError) -> [[UInt8]] {
        var found: [[UInt8]] = []
        for (i, line) in file.split(separator: "\n", omittingEmptySubsequences: false).enumerated() {
            let text = line.filter { $0 != "\r" && $0 != " " && $0 != "\t" }
            if text.isEmpty || text.first == "#" { continue }
            guard let key = key(text) else { throw InvalidLineError(number: i + 1) }
            found.append(key)
        }
        return found
    }

    package struct InvalidLineError: Error, Equatable { package var number: Int }
}
