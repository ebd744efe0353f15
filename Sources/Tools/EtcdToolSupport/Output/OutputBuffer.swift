// Lines of output as bytes. Keys and values may contain any bytes and are printed unchanged.

import Primitives

struct OutputBuffer {
    private(set) var bytes: Bytes = []

    /// Arguments are written with exactly the bytes that were typed.
    mutating func line(_ text: String = "") {
        bytes.append(contentsOf: ArgumentText.bytes(of: text))
        bytes.append(0x0a)
    }

    mutating func line(_ text: Bytes) {
        bytes.append(contentsOf: text)
        bytes.append(0x0a)
    }

    mutating func text(_ text: String) { bytes.append(contentsOf: ArgumentText.bytes(of: text)) }
    mutating func raw(_ more: Bytes) { bytes.append(contentsOf: more) }
}

extension UInt64 {
    /// Lower-case hexadecimal.
    package var hex: String { String(self, radix: 16) }
    /// Sixteen columns, padded with blanks.
    var paddedHex: String { padded(hex, with: " ") }
    /// Sixteen digits, padded with zeros.
    package var fullHex: String { padded(hex, with: "0") }

    private func padded(_ text: String, with filler: Character) -> String {
        String(repeating: filler, count: Swift.max(0, 16 - text.count)) + text
    }
}

extension Int64 {
    /// Hexadecimal with a sign, in which other tools print and read lease ids.
    package var hex: String { String(self, radix: 16) }
    /// Sixteen columns, padded with zeros.
    package var fullHex: String { self < 0 ? "-" + magnitude.fullHex.dropFirst() : magnitude.fullHex }
}
