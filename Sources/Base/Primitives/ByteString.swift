// A Go-style string: usually UTF-8, but arbitrary bytes are preserved. etcd's user names, role names and passwords are such strings, so a
// role created with a Latin-1 name can be looked up by the same bytes. For display, each invalid byte becomes U+FFFD, as in Go.

package struct ByteString: Hashable, Sendable, ExpressibleByStringLiteral, CustomStringConvertible {
    package var bytes: Bytes

    package init(_ bytes: Bytes) { self.bytes = bytes }
    package init(_ text: String) { bytes = Bytes(text.utf8) }
    package init(stringLiteral text: String) { self.init(text) }

    package var isEmpty: Bool { bytes.isEmpty }
    /// The text for display. Do not compare it, because different bytes may give the same text.
    package var description: String { String(repairing: bytes.rawSpan) }
}

extension String {
    /// Decodes UTF-8 without failing: each invalid byte becomes U+FFFD.
    package init(repairing bytes: RawSpan) {
        let valid = unsafe bytes.withUnsafeBytes { unsafe String(validating: $0, as: UTF8.self) }
        if let valid {
            self = valid
            return
        }
        var scalars = String.UnicodeScalarView()
        UTF8Scanner.forEach(bytes) { scalars.append($0 ?? "\u{FFFD}") }
        self = String(scalars)
    }
}

package enum UTF8Scanner {
    /// Calls `body` with each Unicode scalar, and with nil for each byte that is not valid UTF-8.
    package static func forEach(_ bytes: RawSpan, _ body: (Unicode.Scalar?) -> Void) {
        var i = 0
        while i < bytes.byteCount {
            let (scalar, length) = next(bytes, at: i)
            body(scalar)
            i += length
        }
    }

    private static func next(_ bytes: RawSpan, at start: Int) -> (scalar: Unicode.Scalar?, length: Int) {
        let first = UInt32(bytes[byte: start])
        let length: Int, lowest: UInt32
        var value: UInt32
        switch first {
        case 0..<0x80: return (Unicode.Scalar(first), 1)
        case 0xc2...0xdf: (length, lowest, value) = (2, 0x80, first & 0x1f)
        case 0xe0...0xef: (length, lowest, value) = (3, 0x800, first & 0x0f)
        case 0xf0...0xf4: (length, lowest, value) = (4, 0x10000, first & 0x07)
        default: return (nil, 1)
        }
        guard start + length <= bytes.byteCount else { return (nil, 1) }
        for i in 1..<length {
            let byte = UInt32(bytes[byte: start + i])
            guard byte & 0xc0 == 0x80 else { return (nil, 1) }
            value = value << 6 | byte & 0x3f
        }
        // Reject overlong encodings, surrogates, and values above U+10FFFF.
        guard value >= lowest, let scalar = Unicode.Scalar(value) else { return (nil, 1) }
        return (scalar, length)
    }
}
