// A local override: a server setting for one host that is not in the inventory. Users put these in /etc/covey/NAME/server.d/*.yaml, in the
// format of the server's configuration file. Covey never overwrites them.

import Compatibility

package struct LocalOverride: Sendable, Equatable {
    /// The name of the file with the setting.
    package var file: String
    /// The section, such as `peer-transport-security`; empty at the top level.
    package var section: String
    package var key: String
    /// The setting's value as YAML, for the rendered configuration file.
    package var yaml: String

    package var flag: String { ConfigurationKeys.flag(at: section.isEmpty ? key : "\(section).\(key)") ?? key }

    /// The files with the keys of JSON Web Tokens, if this is `auth-token`.
    package var tokenKeyFiles: [String] {
        guard flag == "auth-token" else { return [] }
        let options = yaml.split { $0 == "," || $0 == "\"" }.map { $0.split(separator: "=", maxSplits: 1) }
        return options.filter { $0.count == 2 && ["priv-key", "pub-key"].contains($0[0]) }.map { String($0[1]) }
    }

    /// Flags that decide who has access. A member must not lose one unnoticed, or lack one that the others have.
    package static let accessFlags = [
        "auth-token", "cipher-suites", "client-cert-allowed-cn", "client-cert-allowed-hostname", "cors", "host-whitelist",
        "peer-cert-allowed-cn", "peer-cert-allowed-hostname", "tls-min-version",
    ]

    package struct Refusal: Error, Equatable, CustomStringConvertible {
        package var description: String
        package init(description: String) { self.description = description }
    }

    /// Reads the settings of one parsed file. `name` is the file's name, for error messages.
    package static func read(_ name: String, _ root: ParsedInventoryNode?) throws(Refusal) -> [LocalOverride] {
        guard let root else { return [] }
        guard case .mapping(let entries) = root.content else {
            throw Refusal(description: "\(name):\(root.place.line): settings are written as NAME: VALUE, each on a line")
        }
        var found: [LocalOverride] = []
        for entry in entries {
            guard case .scalar(let key, _) = entry.key.content else { continue }
            if case .mapping(let inside) = entry.value.content {
                for entry in inside {
                    guard case .scalar(let inner, _) = entry.key.content else { continue }
                    found.append(try one(name, key, inner, entry.value))
                }
            } else {
                found.append(try one(name, "", key, entry.value))
            }
        }
        return found
    }

    /// Merges the settings of several files. The last value counts.
    package static func merge(_ all: [LocalOverride]) -> [LocalOverride] {
        var merged: [LocalOverride] = []
        for setting in all {
            merged.removeAll { $0.section == setting.section && $0.key == setting.key }
            merged.append(setting)
        }
        return merged
    }

    private static func one(_ file: String, _ section: String, _ key: String, _ value: ParsedInventoryNode) throws(Refusal) -> LocalOverride
    {
        let name = section.isEmpty ? key : "\(section).\(key)"
        // A flag's name is moved to its section, because a server would ignore it at the top level.
        let flag = ConfigurationKeys.flag(at: name) ?? key
        if flag.hasSuffix("crl-file") {
            throw Refusal(description: "\(file):\(value.place.line): \(name) would replace Covey's own revocation list; delete it")
        }
        if isReservedForInventory(flag) {
            throw Refusal(
                description: "\(file):\(value.place.line): \(name) affects the member's identity or addresses, which come from the "
                    + "inventory; delete it")
        }
        let path = ConfigurationKeys.path(of: flag)
        let (usual, last) = path.firstIndex(of: ".").map { (path[..<$0], path[$0...].dropFirst()) } ?? ("", path[...])
        return LocalOverride(file: file, section: String(usual), key: String(last), yaml: try yaml(file, name, value))
    }

    /// Settings on which the agent, the other members or certificates depend. Only the inventory may set them.
    package static func isReservedForInventory(_ flag: String) -> Bool {
        let tls = ["cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls"].flatMap { [$0, "peer-" + $0] }
        return (tls + ["name", "data-dir", "wal-dir", "force-new-cluster", "client-admission-file"]).contains(flag)
            || flag.hasPrefix("initial-") && flag != "initial-election-tick-advance"
            || flag.hasSuffix("-urls") || flag.hasPrefix("discovery")
    }

    private static func yaml(_ file: String, _ name: String, _ value: ParsedInventoryNode) throws(Refusal) -> String {
        switch value.content {
        case .scalar(let text, let isPlain): return isPlain ? text : ServerSettings.quoted(text)
        case .sequence(let items):
            var texts: [String] = []
            for item in items { texts.append(try yaml(file, name, item)) }
            return "[" + texts.joined(separator: ", ") + "]"
        case .mapping:
            throw Refusal(description: "\(file):\(value.place.line): \(name) is nested too deeply; the server has no such setting")
        }
    }
}
