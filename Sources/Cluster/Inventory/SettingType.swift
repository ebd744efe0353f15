// Which values a setting can take. Validation, defaults, the JSON Schema and the explanation of a key all use this definition.

import CLI

package indirect enum SettingType: Sendable {
    case text(StringValidationRule)
    case choice([String])
    case flag
    case integer(ClosedRange<Int64>)
    /// A size in bytes.
    case size(ClosedRange<Int64>)
    /// A duration in nanoseconds.
    case duration(ClosedRange<Int64>)
    case fraction(ClosedRange<Double>)
    case list(SettingType, countMax: Int)
    /// A mapping whose keys the user chooses, such as the hosts by name.
    case table(key: StringValidationRule, SettingType, count: ClosedRange<Int>)
    case record([SettingDefinition])
    /// A record that may be written as just the value of one of its settings: `kv1: 10.0.0.11`.
    case shorthand(String, [SettingDefinition])

    /// The allowed values, for messages and explanations: `1 to 65535`, `one of: a, b`.
    package var allowed: String {
        switch self {
        case .text(let rule): rule.allowed
        case .choice(let words): words.count == 1 ? words[0] : "one of: " + words.joined(separator: ", ")
        case .flag: "true or false"
        case .integer(let range): "\(range.lowerBound) to \(range.upperBound)"
        case .size(let range): "\(SizeLiteral.format(range.lowerBound)) to \(SizeLiteral.format(range.upperBound))"
        case .duration(let range):
            "\(DurationText.format(range.lowerBound)) to \(DurationText.format(range.upperBound))"
        case .fraction(let range): "\(range.lowerBound) to \(range.upperBound)"
        case .list(let element, let countMax): "a list of at most \(countMax), each: \(element.allowed)"
        case .table(let key, let value, _): "a group; keys: \(key.allowed); values: \(value.allowed)"
        case .record(let settings): "a group with the keys " + settings.map(\.name).sorted().joined(separator: ", ")
        case .shorthand(let key, let settings):
            "\(settings.first { $0.name == key }?.shape.allowed ?? key), or a group with the keys "
                + settings.map(\.name).sorted().joined(separator: ", ")
        }
    }

    var settings: [SettingDefinition]? {
        switch self {
        case .record(let settings), .shorthand(_, let settings): settings
        default: nil
        }
    }
}

/// One key: the values it takes, its default, and what it does.
package struct SettingDefinition: Sendable {
    package var name: String
    package var shape: SettingType
    /// The default as a person would write it; nil when there is none.
    package var defaultText: String?
    /// The key whose value is the default, if the default depends on another key.
    package var follows: String?
    package var isRequired: Bool
    package var summary: String
    /// What the setting turns into, such as a flag of the server or a directive of a unit. Shown in its explanation.
    package var becomes: String

    package init(
        _ name: String, _ shape: SettingType, default defaultText: String? = nil, follows: String? = nil,
        required isRequired: Bool = false, becomes: String = "", _ summary: String
    ) {
        self.name = name
        self.shape = shape
        self.defaultText = defaultText
        self.follows = follows
        self.isRequired = isRequired
        self.becomes = becomes
        self.summary = summary
    }
}

/// A validation rule for string values: its name, and what it accepts, both as a function and as a JSON Schema pattern.
package struct StringValidationRule: Sendable {
    package var name: String
    package var allowed: String
    package var pattern: String?
    package var accepts: @Sendable (String) -> Bool

    package init(_ name: String, allowed: String, pattern: String? = nil, accepts: @escaping @Sendable (String) -> Bool) {
        self.name = name
        self.allowed = allowed
        self.pattern = pattern
        self.accepts = accepts
    }

    static let any = StringValidationRule("text", allowed: "text of at most 1024 characters") { $0.utf8.count <= 1024 }

    /// For the names of clusters, hosts and zones, which become parts of file names, unit names and certificate names.
    static let name = StringValidationRule(
        "name", allowed: "lower-case letters, digits and dashes, a letter first, at most 40 characters",
        pattern: "^[a-z][a-z0-9-]{0,38}[a-z0-9]$|^[a-z]$"
    ) { text in
        let bytes = Array(text.utf8)
        guard let first = bytes.first, let last = bytes.last, bytes.count <= 40 else { return false }
        return isLower(first) && last != 0x2d && bytes.allSatisfy { isLower($0) || isDigit($0) || $0 == 0x2d }
    }

    /// An IP address or a DNS name, without a port.
    static let address = StringValidationRule("address", allowed: "an IP address, or a DNS name without underscores, a final dot or a port")
    {
        AddressText.isIP($0) || AddressText.isDNSName($0)
    }

    static let path = StringValidationRule(
        "path", allowed: "an absolute path below / of letters, digits and ._-+@:=,~ without . and .. parts", pattern: "^/[^/].*"
    ) { text in
        // Paths are written unquoted into unit files and tmpfiles.d, which interpret quotes, specifiers and globs. Split bytes, because
        // a slash followed by a combining mark is a different Character.
        let parts = text.utf8.dropFirst().split(separator: 0x2f, omittingEmptySubsequences: false)
        return text.utf8.first == 0x2f && text.utf8.count <= 512
            && parts.allSatisfy { part in part.count > 2 || part.contains { $0 != 0x2e } }
            && text.unicodeScalars.allSatisfy {
                $0.properties.isAlphabetic || ("0"..."9").contains($0) || "/._-+@:=,~".unicodeScalars.contains($0)
            }
    }

    private static func isLower(_ byte: UInt8) -> Bool { (0x61...0x7a).contains(byte) }
    private static func isDigit(_ byte: UInt8) -> Bool { (0x30...0x39).contains(byte) }
}

/// Checks addresses by their syntax alone, because this module does no I/O.
package enum AddressText {
    package static func isIP(_ text: String) -> Bool { isIPv4(text) || isIPv6(text) }

    package static func isLoopback(_ text: String) -> Bool {
        text == "localhost" || text == "::1" || (isIPv4(text) && text.hasPrefix("127."))
    }

    /// A server can listen on this address to accept connections on every address, but nobody can connect to it.
    package static func isWildcard(_ text: String) -> Bool { text == "0.0.0.0" || text == "::" }

    /// Where a host listens by default. A name means something only to those who connect, so its host listens on all addresses, and
    /// relies on TLS and the firewall.
    package static func listening(for advertised: String) -> String {
        isIP(advertised) ? advertised : advertised == "localhost" ? "127.0.0.1" : "0.0.0.0"
    }

    /// Where a host connects to its own listener.
    package static func reaching(_ listener: String) -> String { isWildcard(listener) ? "127.0.0.1" : listener }

    static func isIPv4(_ text: String) -> Bool {
        let parts = text.split(separator: ".", omittingEmptySubsequences: false)
        return parts.count == 4
            && parts.allSatisfy { part in
                part.count <= 3 && part.utf8.allSatisfy { (0x30...0x39).contains($0) } && UInt8(part) != nil
                    && (part.count == 1 || part.first != "0")
            }
    }

    static func isIPv6(_ text: String) -> Bool {
        guard text.contains(":"), text.utf8.count <= 45 else { return false }
        var groups = 0
        let halves = split(text, by: "::")
        guard halves.count <= 2 else { return false }
        for (i, half) in halves.enumerated() where !half.isEmpty {
            let parts = half.split(separator: ":", omittingEmptySubsequences: false)
            for (j, part) in parts.enumerated() {
                let isLast = i == halves.count - 1 && j == parts.count - 1
                if isLast && isIPv4(String(part)) {
                    groups += 2
                } else if !part.isEmpty, part.count <= 4, UInt16(part, radix: 16) != nil, part.first != "+", part.first != "-" {
                    groups += 1
                } else {
                    return false
                }
            }
        }
        return halves.count == 2 ? groups < 8 : groups == 8
    }

    private static func split(_ text: String, by separator: String) -> [Substring] {
        var found: [Substring] = []
        var rest = text[...]
        while true {
            var at = rest.startIndex
            while at < rest.endIndex, !rest[at...].hasPrefix(separator) { at = rest.index(after: at) }
            found.append(rest[..<at])
            if at == rest.endIndex { return found }
            rest = rest[rest.index(at, offsetBy: separator.count)...]
        }
    }

    static func isDNSName(_ text: String) -> Bool {
        let labels = text.split(separator: ".", omittingEmptySubsequences: false)
        guard !text.isEmpty, text.utf8.count <= 253 else { return false }
        // Text made only of digits and dots is a malformed IP address, not a host name.
        if text.utf8.allSatisfy({ (0x30...0x39).contains($0) || $0 == 0x2e }) { return false }
        return labels.allSatisfy { label in
            (1...63).contains(label.utf8.count) && label.first != "-" && label.last != "-"
                && label.utf8.allSatisfy { byte in
                    switch byte {
                    case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d: true
                    default: false
                    }
                }
        }
    }

    /// Adds brackets to an IPv6 address, as URLs need them.
    package static func inURL(_ address: String) -> String { isIPv6(address) ? "[\(address)]" : address }
}
