// Splits interactive input into words: "a\tb" with Go's escapes, 'taken literally', and plain words.

import CLI
import EtcdToolSupport
import Primitives

/// Consumes a line token by token. It reads scalars, because a quote and a combining mark after it would be one character.
struct LineScanner {
    private(set) var rest: ArraySlice<Unicode.Scalar>

    init(_ text: some StringProtocol) { rest = ArraySlice(text.unicodeScalars) }

    /// Only ASCII has blanks, as in Go's regular expressions.
    static func isBlank(_ scalar: Unicode.Scalar) -> Bool { " \t\n\r\u{c}".unicodeScalars.contains(scalar) }

    mutating func skipBlanks() { rest = rest.drop(while: Self.isBlank) }

    mutating func consume(_ scalar: Unicode.Scalar) -> Bool {
        guard rest.first == scalar else { return false }
        rest = rest.dropFirst()
        return true
    }

    mutating func word() -> String {
        let word = rest.prefix { !Self.isBlank($0) }
        rest = rest.dropFirst(word.count)
        return String(String.UnicodeScalarView(word))
    }

    /// Reads a string in double quotes or backquotes; nil when there is none or it is malformed.
    mutating func quoted() -> Bytes? {
        if let literal = enclosed(in: "`") { return ArgumentBytesCodec.bytes(of: literal) }
        return enclosed(in: "\"").flatMap(Self.unescaped)
    }

    /// Reads the text between two quotes. Only a double quote can be escaped.
    mutating func enclosed(in quote: Unicode.Scalar) -> String? {
        guard rest.first == quote else { return nil }
        var end = rest.startIndex + 1
        while end < rest.endIndex, rest[end] != quote { end += quote == "\"" && rest[end] == "\\" ? 2 : 1 }
        guard end < rest.endIndex else { return nil }
        defer { rest = rest[(end + 1)...] }
        return String(String.UnicodeScalarView(rest[(rest.startIndex + 1)..<end]))
    }

    /// Handles Go's escapes: \a \b \f \n \r \t \v \\ \" \ooo \xhh \uhhhh \Uhhhhhhhh.
    static func unescaped(_ text: String) -> Bytes? {
        var bytes: Bytes = []
        var scalars = ArraySlice(Array(text.unicodeScalars))
        while let scalar = scalars.popFirst() {
            guard scalar == "\\" else {
                bytes.append(contentsOf: ArgumentBytesCodec.bytes(of: String(scalar)))
                continue
            }
            guard let kind = scalars.popFirst() else { return nil }
            if let plain = plainEscapes[kind] {
                bytes.append(plain)
                continue
            }
            let (digits, radix): (Int, Int) =
                switch kind {
                case "x": (2, 16)
                case "u": (4, 16)
                case "U": (8, 16)
                case "0"..."7": (3, 8)
                default: (0, 0)
                }
            guard digits > 0 else { return nil }
            if radix == 8 { scalars = [kind] + scalars }
            let number = String(String.UnicodeScalarView(scalars.prefix(digits)))
            guard number.unicodeScalars.count == digits, let value = UInt32(number, radix: radix) else { return nil }
            scalars = scalars.dropFirst(digits)
            if digits >= 4 {
                guard let scalar = Unicode.Scalar(value) else { return nil }
                bytes.append(contentsOf: UTF8.encode(scalar)!)
            } else {
                guard let byte = UInt8(exactly: value) else { return nil }
                bytes.append(byte)
            }
        }
        return bytes
    }

    private static let plainEscapes: [Unicode.Scalar: UInt8] = [
        "a": 7, "b": 8, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "\\": 0x5c, "\"": 0x22,
    ]
}

/// A line split into words. `put "a b" 'c d' e` gives put, a b, c d, e.
enum ShellWords {
    static func split(_ line: String) throws(ToolError) -> [String] {
        var words: [String] = []
        var text = LineScanner(line)
        while true {
            text.skipBlanks()
            guard let first = text.rest.first else { return words }
            if let inner = text.enclosed(in: "\"") {
                guard let bytes = LineScanner.unescaped(inner) else { throw ToolError(.badInput, "bad quoted string: \(line)") }
                words.append(ArgumentBytesCodec.text(of: bytes))
            } else if let literal = text.enclosed(in: "'") {
                words.append(literal)
            } else if first == "\"" || first == "'" {
                // A quote without an end is skipped.
                _ = text.consume(first)
            } else {
                words.append(text.word())
            }
        }
    }
}
