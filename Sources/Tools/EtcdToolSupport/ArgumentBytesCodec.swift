// Passes arguments that are not valid UTF-8 through the parser, which works on text. Such bytes are mapped to private-use
// characters and back, so that any key can be named on a command line.

import Primitives

extension ByteString {
    /// An argument with exactly the bytes that were typed.
    package static func word(_ text: String) -> ByteString { ByteString(ArgumentBytesCodec.bytes(of: text)) }
}

package enum ArgumentBytesCodec {
    /// An invalid UTF-8 byte is mapped to U+10FF00 plus its value, in a private-use range that real input does not contain.
    private static let base: UInt32 = 0x10FF00

    package static func text(of bytes: some Collection<UInt8>) -> String {
        if let text = String(validating: Bytes(bytes), as: UTF8.self) { return text }
        var text = String.UnicodeScalarView()
        var rest = Bytes(bytes)[...]
        while let first = rest.first {
            let length = first < 0x80 ? 1 : first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4
            if length <= rest.count, let scalar = String(validating: Bytes(rest.prefix(length)), as: UTF8.self) {
                text.append(contentsOf: scalar.unicodeScalars)
                rest = rest.dropFirst(length)
            } else {
                text.append(Unicode.Scalar(base + UInt32(first))!)
                rest = rest.dropFirst()
            }
        }
        return String(text)
    }

    package static func bytes(of text: String) -> Bytes {
        var bytes: Bytes = []
        for scalar in text.unicodeScalars {
            if scalar.value >= base, scalar.value < base + 0x100 {
                bytes.append(UInt8(scalar.value - base))
            } else {
                bytes.append(contentsOf: UTF8.encode(scalar)!)
            }
        }
        return bytes
    }
}
