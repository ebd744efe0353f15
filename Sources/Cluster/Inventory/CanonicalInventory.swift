// The canonical form of an inventory: JSON without the settings that have their defaults, with hosts sorted by name, sizes in bytes and
// durations in nanoseconds. Two files with the same meaning therefore have the same digest, also in a release that has more settings. The
// digest excludes the uid and the generation, which only identify the cluster and the version, and the hooks and SSH settings, which belong
// to one operator's file.

import Digest
import Formats
import JSON
import Primitives

package enum CanonicalInventory {
    private static let excluded: Set<[String]> = [["metadata", "uid"], ["metadata", "generation"], ["spec", "hooks"], ["spec", "ssh"]]

    package static func digest(_ resolved: ResolvedSetting) -> InventoryDigest {
        let text = node(resolved, at: []).text()
        return InventoryDigest(hex: Hexadecimal.encode(SHA256Digest.hash(Array(text.utf8))))
    }

    /// The value of each setting in the canonical form, by its path.
    package static func settings(_ resolved: ResolvedSetting) -> [String: String] {
        var found: [String: String] = [:]
        func visit(_ value: JSONValue, _ path: String) {
            guard let members = value.members else { return found[path] = value.text() }
            for member in members { visit(member.value, "\(path)/\(member.name)") }
        }
        visit(node(resolved, at: []), "")
        return found
    }

    private static func node(_ resolved: ResolvedSetting, at path: [String]) -> JSONValue {
        switch resolved.content {
        case .absent: .null
        case .text(let text): .string(text)
        case .flag(let value): .bool(value)
        case .integer(let value), .size(let value), .duration(let value): .number(value)
        case .fraction(let value): .number(String(value))
        case .list(let values): .array(values.map { node($0, at: path) })
        case .table(let members): .object(members.map { JSONValue.Member($0.name, node($0.value, at: path + [$0.name])) })
        case .record(let members):
            .object(
                members.filter { !$0.value.isDefault && !excluded.contains(path + [$0.name]) }.sorted { $0.name < $1.name }
                    .map { JSONValue.Member($0.name, node($0.value, at: path + [$0.name])) }
                    .filter { $0.value.members?.isEmpty != true })
        }
    }
}
