// Makes text from other machines safe to print: a name in a request, or an error from another host. Terminals obey control
// characters, and people trust a line by its position, so such text could otherwise fake a command for them to type.

package enum PrintableText {
    /// For whole texts. Line breaks are kept; everything else that a terminal would obey is written as `\u001b`.
    package static func of(_ text: String) -> String { escaped(text, keepsLines: true) }

    /// For text within a line. Line breaks are replaced as well.
    package static func line(_ text: String) -> String { escaped(text, keepsLines: false) }

    private static func escaped(_ text: String, keepsLines: Bool) -> String {
        func isObeyed(_ scalar: Unicode.Scalar) -> Bool {
            switch scalar.value {
            case 0x09: false
            case 0x0a: !keepsLines
            // Control characters, line separators, and characters that change the direction of writing.
            case 0..<0x20, 0x7f..<0xa0, 0x2028...0x202e, 0x200e...0x200f, 0x2066...0x2069: true
            default: false
            }
        }
        guard text.unicodeScalars.contains(where: isObeyed) else { return text }
        var out = String.UnicodeScalarView()
        for scalar in text.unicodeScalars {
            if isObeyed(scalar) {
                // The escapes are those of JSON, because JSON is printed in the same way.
                let digits = String(scalar.value, radix: 16)
                out.append(contentsOf: ("\\u" + String(repeating: "0", count: 4 - digits.count) + digits).unicodeScalars)
            } else {
                out.append(scalar)
            }
        }
        return String(out)
    }
}
