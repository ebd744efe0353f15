// `covey init`: writes a first inventory, which is short because every key has a default.

import Inventory
import JSON

struct StarterInventory {
    let name: String
    /// Empty for three members on this machine.
    let addresses: [String]
    /// Left out for a local cluster, which has no agents.
    let uid: String

    var text: String {
        var out = "# covey schema prints all keys; covey plan FILE --explain KEY describes one.\n"
        out += "metadata: {name: \(Self.quoted(name))\(addresses.isEmpty ? "" : ", uid: '\(uid)'")}\nspec:\n"
        if addresses.isEmpty {
            out += "  supervisor: processes\n  hosts:\n"
            for i in 1...3 {
                out += "    m\(i): {address: 127.0.0.1, client: \(i)2379, peer: \(i)2380, metrics: \(i)2381}\n"
            }
            return out
        }
        out += "  hosts:\n"
        for (i, address) in addresses.enumerated() { out += "    kv\(i + 1): \(Self.quoted(address))\n" }
        return out
    }

    /// The same inventory: JSON is YAML, too.
    var json: JSONValue {
        var hosts = addresses.enumerated().map { JSONValue.Member("kv\($0 + 1)", .string($1)) }
        var spec: [JSONValue.Member] = []
        if addresses.isEmpty {
            spec = [.init("supervisor", .string("processes"))]
            hosts = (1...3).map { i in
                let ports = ["client": 2379, "peer": 2380, "metrics": 2381] as KeyValuePairs
                return .init(
                    "m\(i)",
                    .object([.init("address", .string("127.0.0.1"))] + ports.map { .init($0.key, .number(i * 10_000 + $0.value)) }))
            }
        }
        let metadata: [JSONValue.Member] = [.init("name", .string(name))] + (addresses.isEmpty ? [] : [.init("uid", .string(uid))])
        return .object([
            .init("metadata", .object(metadata)), .init("spec", .object(spec + [.init("hosts", .object(hosts))])),
        ])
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
