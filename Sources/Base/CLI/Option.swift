// The definition of one command-line option: its name, value type and description. Parsers, help, manual pages, completion and environment
// variables all use the same definition.

package struct Option: Sendable {
    package enum Kind: Sendable {
        case bool, text
        case integer(bits: Int)
        case unsigned(bits: Int)
        case float
        case duration
        /// A comma-separated list with CSV quoting. Repeated flags are joined, like pflag's string slices.
        case list
    }

    package var name: String
    package var shorthand: Character?
    package var kind: Kind
    /// The default value, written as on a command line. If empty, the default is the type's zero value.
    package var defaultText: String
    package var summary: String
    /// How help shows the default if it is not `defaultText`, for example `${name}.etcd`.
    package var shownDefault: String?
    /// The heading under which the server's help and manual page list the option.
    package var group: String
    /// Validates a value and returns the reason if it is invalid. The reason follows the flag's name in the error message.
    package var check: (@Sendable (String) -> String?)?
    /// The words that shell completion offers.
    package var choices: [String]
    /// The flag is accepted, but help does not show it.
    package var hidden: Bool
    /// Parsing fails without this flag, with cobra's "required flag(s)" error.
    package var required: Bool

    package init(
        _ name: String, _ kind: Kind = .text, default defaultText: String = "", shorthand: Character? = nil,
        _ summary: String = "", shownDefault: String? = nil, group: String = "", choices: [String] = [],
        hidden: Bool = false, required: Bool = false, check: (@Sendable (String) -> String?)? = nil
    ) {
        self.name = name
        self.shorthand = shorthand
        self.kind = kind
        self.defaultText = defaultText
        self.summary = summary
        self.shownDefault = shownDefault
        self.group = group
        self.check = check
        self.choices = choices
        self.hidden = hidden
        self.required = required
    }

    /// A text option without a default.
    package init(_ name: String, _ summary: String, shownDefault: String? = nil, group: String) {
        self.init(name, .text, summary, shownDefault: shownDefault, group: group)
    }

    package var isBool: Bool { if case .bool = kind { true } else { false } }

    /// The environment variable for this option: `PREFIX_NAME` in upper case, with underscores instead of dashes.
    package func variable(prefix: String) -> String {
        prefix + "_" + String(name.map { $0 == "-" ? "_" : $0 }).uppercased()
    }
}

/// A parsed value.
package enum OptionValue: Equatable, Sendable {
    case bool(Bool)
    case text(String)
    case integer(Int64)
    case unsigned(UInt64)
    case float(Double)
    case duration(Int64)
    case list([String])
}

/// Why a string is not a valid value for an option, in the wording of each of Go's two flag packages.
package struct OptionValueError: Error, Equatable, Sendable {
    /// The wording of Go's flag package: `parse error`.
    package var short: String
    /// The wording of pflag: `strconv.ParseInt: parsing "x": invalid syntax`.
    package var long: String
}

extension Option {
    package func parse(_ text: String) throws(OptionValueError) -> OptionValue {
        if let reason = check?(text) { throw OptionValueError(short: reason, long: reason) }
        switch kind {
        case .text: return .text(text)
        case .list: return .list(try CSVRecordParser.parse(text))
        case .bool:
            do { return .bool(try GoStrconv.parseBool(text)) } catch { throw numberError("ParseBool", text, error) }
        case .integer(let bits):
            do {
                return .integer(try GoStrconv.parseInt(text, base: 0, bits: bits))
            } catch { throw numberError("ParseInt", text, error) }
        case .unsigned(let bits):
            do {
                return .unsigned(try GoStrconv.parseUInt(text, base: 0, bits: bits))
            } catch { throw numberError("ParseUint", text, error) }
        case .float:
            guard let value = Double(text) else { throw numberError("ParseFloat", text, .syntax) }
            return .float(value)
        case .duration:
            do {
                return .duration(try GoDuration.parse(text))
            } catch { throw OptionValueError(short: "parse error", long: error.description) }
        }
    }

    /// The option's value if the user did not set it. A default that cannot be parsed is a programming error.
    package var defaultValue: OptionValue {
        if defaultText.isEmpty { return zeroValue }
        do { return try parse(defaultText) } catch { return zeroValue }
    }

    private var zeroValue: OptionValue {
        switch kind {
        case .bool: .bool(false)
        case .text: .text("")
        case .integer: .integer(0)
        case .unsigned: .unsigned(0)
        case .float: .float(0)
        case .duration: .duration(0)
        case .list: .list([])
        }
    }

    private func numberError(_ function: String, _ text: String, _ error: GoStrconv.NumberError) -> OptionValueError {
        OptionValueError(short: error.short, long: "strconv.\(function): parsing \(GoStrconv.quote(text)): \(error.long)")
    }
}

/// Parses one CSV record, the value of a list option. A field may be quoted; a quote inside it is doubled.
package enum CSVRecordParser {
    package static func parse(_ text: String) throws(OptionValueError) -> [String] {
        if text.isEmpty { return [] }
        var fields: [String] = []
        let bytes = Array(text.utf8)
        var i = 0
        while true {
            var field: [UInt8] = []
            if i < bytes.count && bytes[i] == UInt8(ascii: "\"") {
                i = try quoted(bytes, from: i + 1, into: &field)
            } else {
                while i < bytes.count && bytes[i] != UInt8(ascii: ",") {
                    if bytes[i] == UInt8(ascii: "\"") { throw bare(column: fields.isEmpty && i > 0 ? 1 : i + 1) }
                    field.append(bytes[i])
                    i += 1
                }
            }
            fields.append(String(decoding: field, as: UTF8.self))
            if i >= bytes.count { return fields }
            i += 1
        }
    }

    private static func quoted(_ bytes: [UInt8], from start: Int, into field: inout [UInt8]) throws(OptionValueError) -> Int {
        var i = start
        while i < bytes.count {
            if bytes[i] != UInt8(ascii: "\"") {
                field.append(bytes[i])
                i += 1
            } else if i + 1 < bytes.count && bytes[i + 1] == UInt8(ascii: "\"") {
                field.append(bytes[i])
                i += 2
            } else if i + 1 == bytes.count || bytes[i + 1] == UInt8(ascii: ",") {
                return i + 1
            } else {
                break
            }
        }
        let reason = "parse error on line 1, column \(i + 1): extraneous or missing \" in quoted-field"
        throw OptionValueError(short: reason, long: reason)
    }

    private static func bare(column: Int) -> OptionValueError {
        let reason = "parse error on line 1, column \(column): bare \" in non-quoted-field"
        return OptionValueError(short: reason, long: reason)
    }
}
