// Lines of output as bytes. Keys and values may contain any bytes and are printed unchanged.

import Primitives

struct OutputBuffer {
    private(set) var bytes: Bytes = []

    /// Appends a line. Bytes of arguments that were not valid UTF-8 are restored (see `ArgumentBytesCodec`).
    mutating func line(_ text: String = "") {
        bytes.append(contentsOf: ArgumentBytesCodec.bytes(of: text))
        bytes.append(0x0a)
    }

    mutating func line(_ text: Bytes) {
        bytes.append(contentsOf: text)
        bytes.append(0x0a)
    }

    mutating func text(_ text: String) { bytes.append(contentsOf: ArgumentBytesCodec.bytes(of: text)) }
    mutating func raw(_ more: Bytes) { bytes.append(contentsOf: more) }
}

extension UInt64 {
    /// Lower-case hexadecimal.
    package var hex: String { String(self, radix: 16) }
    /// Hexadecimal, padded with spaces to sixteen characters.
    var paddedHex: String { padded(hex, with: " ") }
    /// Hexadecimal, padded with zeros to sixteen digits.
    package var fullHex: String { padded(hex, with: "0") }

    private func padded(_ text: String, with filler: Character) -> String {
        String(repeating: filler, count: Swift.max(0, 16 - text.count)) + text
    }
}

extension Int64 {
    /// Signed hexadecimal, the format of lease IDs in etcd's tools.
    package var hex: String { String(self, radix: 16) }
    /// Signed hexadecimal, padded with zeros to sixteen characters.
    package var fullHex: String { self < 0 ? "-" + magnitude.fullHex.dropFirst() : magnitude.fullHex }
}
