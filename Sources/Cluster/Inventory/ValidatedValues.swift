// Values that are safe in YAML, in unit files and on a command line. They use the inventory's own rules, for text that comes from
// elsewhere, such as a member list.

package protocol TextRule {
    static var rule: StringValidationRule { get }
}

package struct ValidatedText<Rule: TextRule>: Sendable, Hashable, CustomStringConvertible {
    package let description: String

    package init?(_ text: String) {
        guard Rule.rule.accepts(text) else { return nil }
        description = text
    }

    package static var allowed: String { Rule.rule.allowed }
    package var yaml: String { QuotedScalar.text(description) }
}

package enum TextRules {
    package enum Name: TextRule { package static var rule: StringValidationRule { .name } }
    package enum Address: TextRule { package static var rule: StringValidationRule { .address } }
    package enum Path: TextRule { package static var rule: StringValidationRule { .path } }
    package enum Unit: TextRule { package static var rule: StringValidationRule { InventorySchema.service } }
}

package typealias ValidatedName = ValidatedText<TextRules.Name>
package typealias ValidatedAddress = ValidatedText<TextRules.Address>
package typealias ValidatedPath = ValidatedText<TextRules.Path>
package typealias ValidatedUnit = ValidatedText<TextRules.Unit>

package enum QuotedScalar {
    /// A double-quoted string on one line that means `text` in both YAML and JSON.
    package static func text(_ text: String) -> String {
        // Work on scalars: a quote followed by a combining mark is one Character, and is not equal to a quote.
        "\"" + printable(text.unicodeScalars.map { $0 == "\"" || $0 == "\\" ? "\\\($0)" : String($0) }.joined()) + "\""
    }

    /// Escapes control characters and line separators, so that untrusted text can be shown on a terminal.
    package static func printable(_ text: String) -> String {
        text.unicodeScalars.map { scalar -> String in
            switch scalar.value {
            case 0..<0x20, 0x7f...0x9f, 0x2028...0x202e, 0xfeff, 0xfffe, 0xffff:
                let digits = String(scalar.value, radix: 16)
                return "\\u" + String(repeating: "0", count: 4 - digits.count) + digits
            default: return String(scalar)
            }
        }.joined()
    }
}
