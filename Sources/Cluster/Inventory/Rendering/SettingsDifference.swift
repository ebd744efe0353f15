// Compares a file on a host with what it should contain, setting by setting, for a plan to show. Comments and the order of lines do
// not matter. It understands the files that this module renders: a server's YAML and a unit's drop-in.
//
//     - quota-backend-bytes: 1073741824
//     + quota-backend-bytes: 8589934592

package enum SettingsDifference {
    /// All settings, each with its group: `peer-transport-security.cert-file: "..."`, `[Service] LimitNOFILE=65536`.
    package static func settings(_ text: String) -> [String] {
        var group = ""
        var found: [String] = []
        for line in text.split(separator: "\n") {
            let plain = trimmed(line)
            guard let first = plain.first, first != "#", first != ";" else { continue }
            if first == "[" && plain.last == "]" {
                group = plain + " "
            } else if plain.last == ":" && line.first != " " {
                group = plain.dropLast() + "."
            } else {
                if line.first != " " && group.last == "." { group = "" }
                found.append(group + plain)
            }
        }
        return found
    }

    /// The diff: `-` marks a current setting and `+` a desired one, so a changed setting has both lines. Empty if nothing differs.
    package static func lines(there: String, wanted: String) -> [String] {
        if there == wanted { return [] }
        var extra = settings(there)
        var missing: [String] = []
        for setting in settings(wanted) {
            if let index = extra.firstIndex(of: setting) { extra.remove(at: index) } else { missing.append(setting) }
        }
        var lines: [String] = []
        for setting in extra {
            lines.append("- " + setting)
            guard let index = missing.firstIndex(where: { key($0) == key(setting) }) else { continue }
            lines.append("+ " + missing.remove(at: index))
        }
        return lines + missing.map { "+ " + $0 }
    }

    private static func key(_ setting: String) -> Substring {
        setting.prefix { $0 != ":" && $0 != "=" }
    }

    private static func trimmed(_ line: Substring) -> String {
        var text = line.drop { $0 == " " || $0 == "\t" }
        while text.last == " " || text.last == "\t" || text.last == "\r" { text.removeLast() }
        return String(text)
    }
}
