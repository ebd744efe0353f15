// Where a host listens, from its own settings and the cluster's (ADR 53).

package struct ListenAddresses: Sendable {
    package let client: [String]
    package let peer: [String]
    /// Where the member listens for clients and peers.
    package let listeners: [(address: String, port: Int)]
    /// Where the host would listen if it were behind NAT; nil if no setting says so.
    package let behindNAT: String?

    package init(of host: Inventory.Host, in inventory: Inventory) {
        func addresses(_ own: [String], advertising address: String) -> [String] {
            own.isEmpty ? [inventory.listenAddress ?? AddressText.listening(for: address)] : own
        }
        client = addresses(host.clientListen, advertising: host.address)
        peer = addresses(host.peerListen, advertising: host.peerAddress)
        listeners = client.map { ($0, host.clientPort) } + peer.map { ($0, host.peerPort) }
        if host.clientListen.isEmpty {
            behindNAT = inventory.listenAddress
        } else {
            behindNAT = host.clientListen.contains(host.address) ? nil : host.clientListen.first { !AddressText.isLoopback($0) }
        }
    }
}
