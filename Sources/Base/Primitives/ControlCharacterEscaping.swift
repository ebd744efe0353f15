// Escapes control characters in text from other machines, such as a name in a request or another host's error. Otherwise such text could
// control the terminal, or forge a line that suggests a command to the user.

package enum ControlCharacterEscaping {
    /// For multi-line text. Line breaks are kept; other control characters are escaped like `\u001b`.
    package static func of(_ text: String) -> String { escaped(text, keepsLines: true) }

    /// For single-line text. Line breaks are escaped as well.
    package static func line(_ text: String) -> String { escaped(text, keepsLines: false) }

    private static func escaped(_ text: String, keepsLines: Bool) -> String {
        func needsEscaping(_ scalar: Unicode.Scalar) -> Bool {
            switch scalar.value {
            case 0x09: false
            case 0x0a: !keepsLines
            // Control characters, line separators, and characters that change the direction of writing.
            case 0..<0x20, 0x7f..<0xa0, 0x2028...0x202e, 0x200e...0x200f, 0x2066...0x2069: true
            default: false
            }
        }
        guard text.unicodeScalars.contains(where: needsEscaping) else { return text }
        var out = String.UnicodeScalarView()
        for scalar in text.unicodeScalars {
            if needsEscaping(scalar) {
                // JSON escapes are used, so that escaped JSON output stays valid.
                let digits = String(scalar.value, radix: 16)
                out.append(contentsOf: ("\\u" + String(repeating: "0", count: 4 - digits.count) + digits).unicodeScalars)
            } else {
                out.append(scalar)
            }
        }
        return String(out)
    }
}
