// Members accept a connection only from an address in its certificate, so a member connects from the one that it advertises. etcd does
// that only with the feature gate SetMemberLocalAddr, and not for a name. Switching the gate off lets the kernel choose.

import Linux

enum PeerSourceAddress {
    static func choose(_ configuration: ServerConfiguration) -> SourceAddress? {
        let gate = "SetMemberLocalAddr"
        guard configuration.gates[gate] || !configuration.gates.isExplicitlySet(gate) else { return nil }
        let hosts = configuration.advertisePeerURLs.filter { !$0.isUnix }.map(\.host).filter { host in
            host != "localhost" && SocketAddress.literal(host: host, port: "0")?.isHostLocal != true
        }
        // Of several networks, only the kernel knows the one that leads to a peer.
        guard Set(hosts).count == 1 || configuration.gates[gate] else { return nil }
        return hosts.first.map(SourceAddress.init)
    }
}
