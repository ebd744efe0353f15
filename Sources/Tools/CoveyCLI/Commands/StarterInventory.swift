// `covey init`: writes a first inventory, which is short because every key has a default.

import Inventory
import JSON

struct StarterInventory {
    let name: String
    /// Empty for three members and a spare on this machine.
    let addresses: [String]
    let uid: String
    /// The keys and values of `spec.ssh`.
    var ssh: [(key: String, value: String)] = []

    private typealias Entries = [(key: String, value: JSONValue)]

    /// A laptop's disk is shared and slow, and nobody wants to wait between the steps of a tutorial.
    private static let localSettings: [(group: String, key: String, value: String)] = [
        ("storage", "maxFsyncP99", "1s"), ("policy", "quietTime", "1s"),
    ]

    private static func localHost(_ number: Int) -> Entries {
        let ports = [("client", 2379), ("peer", 2380), ("metrics", 2381)].map { ($0, JSONValue.number(localPortBase(number) + $1)) }
        return [("address", .string("127.0.0.1\(number)"))] + ports + (number == 4 ? [("role", .string("spare"))] : [])
    }

    /// The kernel gives ports from 32768 up to outgoing connections.
    private static func localPortBase(_ number: Int) -> Int { number == 4 ? 20_010 : number * 10_000 }

    /// A line below `spec`, or nothing.
    var sshLine: String {
        ssh.isEmpty ? "" : "  ssh: {\(ssh.map { "\($0.key): \(Self.quoted($0.value))" }.joined(separator: ", "))}\n"
    }

    var text: String {
        var out = "# `covey inventory schema` prints all keys; `covey inventory plan --explain KEY` describes one.\n"
        out += "metadata: {name: \(Self.quoted(name)), uid: '\(uid)'}\nspec:\n"
        guard addresses.isEmpty else {
            return out + sshLine + "  hosts:\n" + addresses.enumerated().map { "    kv\($0 + 1): \(Self.quoted($1))\n" }.joined()
        }
        out += "  supervisor: processes\n  hosts:\n"
        for number in 1...4 {
            let entries = Self.localHost(number).map { "\($0.key): \($0.value.string ?? $0.value.text())" }
            out += "    m\(number): {\(entries.joined(separator: ", "))}\n"
        }
        return out + Self.localSettings.map { "  \($0.group): {\($0.key): \($0.value)}\n" }.joined()
    }

    /// The same inventory: JSON is YAML, too.
    var json: JSONValue {
        func object(_ entries: Entries) -> JSONValue { .object(entries.map { .init($0.key, $0.value) }) }
        var spec: Entries = [("hosts", object(addresses.enumerated().map { ("kv\($0 + 1)", .string($1)) }))]
        if !ssh.isEmpty {
            spec.append(("ssh", object(ssh.map { ($0.key, $0.key == "port" ? .number(Int($0.value) ?? 0) : .string($0.value)) })))
        }
        if addresses.isEmpty {
            spec = [("supervisor", .string("processes")), ("hosts", object((1...4).map { ("m\($0)", object(Self.localHost($0))) }))]
            spec += Self.localSettings.map { ($0.group, object([($0.key, .string($0.value))])) }
        }
        return object([("metadata", object([("name", .string(name)), ("uid", .string(uid))])), ("spec", object(spec))])
    }

    /// Quotes what a person typed, because YAML might read it as a number or a boolean.
    private static func quoted(_ text: String) -> String {
        let isPlain = text.utf8.allSatisfy { byte in
            switch byte {
            case 0x2d, 0x2e, 0x30...0x39, 0x41...0x5a, 0x61...0x7a: true
            default: false
            }
        }
        if isPlain && !text.isEmpty && !text.hasPrefix("-") { return text }
        return "'" + text.split(separator: "'", omittingEmptySubsequences: false).joined(separator: "''") + "'"
    }
}
