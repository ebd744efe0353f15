// The local address from which a member connects. Its peers compare that with its certificate, and the kernel may prefer another one,
// such as a virtual IP.

import Glibc

package final class SourceAddress: Sendable {
    private static let refreshInterval: UInt64 = 10_000_000_000
    /// How long a slow DNS server may delay the first connection.
    private static let firstLookupWait: UInt64 = 1_000_000_000

    private static let hiddenAddresses = LookupCache<[SocketAddress]>()

    private let host: String
    /// `expires` is `.max` for an IP address, and during a lookup.
    private let state: Mutex<(addresses: [SocketAddress], expires: UInt64)>

    /// `host` is the name or the IP address that this host advertises.
    package init(_ host: String) {
        self.host = host
        let literal = SocketAddress.literal(host: host, port: "0")
        state = Mutex(([literal].compactMap(\.self), .max))
        if literal == nil { _ = refresh().takeAll(atMost: Self.firstLookupWait) }
    }

    /// Nil lets the kernel choose. Never blocks.
    func address(toward destination: SocketAddress) -> SocketAddress? {
        let (known, isExpired) = state.withLock { state in
            let isExpired = state.expires < Clock.monotonic()
            if isExpired { state.expires = .max }
            return (state.addresses, isExpired)
        }
        if isExpired { _ = refresh() }
        let usable = known.filter { $0.family == destination.family && (destination.isHostLocal || !$0.isHostLocal) }
        // Of several networks, only the kernel knows the one that leads to the destination.
        return usable.count == 1 || destination.isHostLocal ? usable.first : nil
    }

    /// Puts first the destinations that this host can reach from an address that it advertises.
    func ordered(_ destinations: [SocketAddress]) -> [SocketAddress] {
        let families = state.withLock { $0.addresses.filter { !$0.isHostLocal }.map(\.family) }
        return destinations.filter { families.contains($0.family) } + destinations.filter { !families.contains($0.family) }
    }

    /// The returned queue is closed when the lookup has ended.
    private func refresh() -> BlockingQueue<Void> {
        let done = BlockingQueue<Void>()
        BackgroundThread.detach(name: "source-address") { [self] in
            let found = Self.addresses(of: host).filter { Socket.isLocalAddress($0.host) }
            state.withLock { $0 = (found.isEmpty ? $0.addresses : found, Clock.monotonic() + Self.refreshInterval) }
            done.close()
        }
        return done
    }

    /// What a host's own name means here and to other hosts. Empty if that is unknown. Blocks.
    package static func addresses(of name: String) -> [SocketAddress] {
        var found = (try? SocketAddress.resolve(host: name, port: "0")) ?? []
        // Debian's /etc/hosts hides the address in DNS behind 127.0.1.1.
        if !found.isEmpty, found.allSatisfy(\.isHostLocal), name != "localhost", SocketAddress.literal(host: name, port: "0") == nil {
            found += hiddenAddresses.value(for: name) { DNSQuery.addresses(of: name) }
        }
        return found.enumerated().filter { !found[..<$0.offset].contains($0.element) }.map(\.element)
    }
}
