// Small shared helpers: a host's name and address, validation of names used in paths, and the hash of an inventory's text.

import Digest
import Formats
import JSON
import Primitives

/// The name and address of this host, written when it joined.
package struct HostRecord: Sendable, Equatable {
    package var name: String
    package var address: String
    package var port: Int
    /// The name and the UID of the one cluster that the host belongs to.
    package var cluster: String
    package var uid: String
    /// Nil unless the host is behind NAT, and so does not have `address`.
    package var listenAddress: String?

    package init(name: String, address: String, port: Int, cluster: String, uid: String) {
        self.name = name
        self.address = address
        self.port = port
        self.cluster = cluster
        self.uid = uid
    }

    package init?(_ json: JSONValue) {
        guard let name = json["name"]?.string, let address = json["address"]?.string, let port = json["port"]?.int64,
            let cluster = json["cluster"]?.string, isPlainName(cluster), let uid = json["uid"]?.string, !uid.isEmpty
        else {
            return nil
        }
        self.init(name: name, address: address, port: Int(port), cluster: cluster, uid: uid)
        listenAddress = json["listen"]?.string
    }

    package var json: JSONValue {
        let members: [JSONValue.Member] = [
            .init("name", .string(name)), .init("address", .string(address)), .init("port", .number(port)),
            .init("cluster", .string(cluster)), .init("uid", .string(uid)),
        ]
        return .object(members + (listenAddress.map { [.init("listen", .string($0))] } ?? []))
    }
}

/// Whether a name is safe to use as a path component.
package func isPlainName(_ name: String) -> Bool {
    !name.isEmpty && name.utf8.count <= 63 && !name.hasPrefix(".") && !name.hasPrefix("-") && name != "agent"
        && name.utf8.allSatisfy { byte in
            switch byte {
            case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d, 0x2e, 0x5f: true
            default: false
            }
        }
}

package enum InventoryHash {
    package static func of(_ text: String) -> String { Hexadecimal.encode(SHA256Digest.hash(Array(text.utf8))) }
}
