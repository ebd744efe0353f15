// Opens connections on threads that may wait.

import CLinux
import Glibc

extension Socket {
    /// Returns a connected, non-blocking socket.
    package static func open(_ host: String, _ port: Int, timeout: UInt64, from source: SourceAddress? = nil) throws(SystemError) -> Int32 {
        if let router = ConnectionRouting.router(for: host) { return try router.connect(host, port, timeout: timeout) }
        return try openDirectly([host], port, timeout: timeout, from: source)
    }

    /// Tries these hosts in turn. Lookups do not count toward the timeout.
    package static func openDirectly(_ hosts: [String], _ port: Int, timeout: UInt64, from source: SourceAddress? = nil) throws(SystemError)
        -> Int32
    {
        var failure = SystemError("connect", hosts.last ?? "", code: EADDRNOTAVAIL)
        for (position, host) in hosts.enumerated() {
            do throws(SystemError) {
                let addresses = try SocketAddress.resolve(host: host, port: String(port))
                return try race(addresses, timeout: timeout / UInt64(hosts.count), from: source)
            } catch {
                if position == 0 || failure.code != ECONNREFUSED && error.call != SocketAddress.lookupCall { failure = error }
            }
        }
        throw failure
    }

    /// Whether a connection is refused with an ICMP message, which only a firewall sends. A closed port responds with a reset.
    package static func isRejectedByFirewall(_ address: SocketAddress) throws(SystemError) -> Bool {
        let descriptor = try make(address)
        defer { close(descriptor) }
        set(descriptor, Int32(IPPROTO_IP), IP_RECVERR, 1)
        set(descriptor, Int32(IPPROTO_IPV6), IPV6_RECVERR, 1)
        _ = unsafe address.withSockaddr { unsafe covey_connect(descriptor, $0, $1) }
        var entry = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
        // The kernel sends one such message a second.
        _ = unsafe poll(&entry, 1, 1_500)
        return recv(descriptor, nil, 0, Int32(MSG_ERRQUEUE | MSG_DONTWAIT)) >= 0
    }

    /// How long an address is tried before the next one is tried as well, in nanoseconds (RFC 8305).
    private static let headStart: UInt64 = 250_000_000

    /// Returns the first connection that any of the addresses accepts, so that one that drops packets delays the others only briefly.
    /// A refusal is reported in preference to other errors, because it shows that there is a route.
    static func race(_ addresses: [SocketAddress], timeout: UInt64, from source: SourceAddress?) throws(SystemError) -> Int32 {
        let end = Clock.monotonic() + timeout
        var waiting = (source?.ordered(addresses) ?? addresses)[...]
        var running: [(descriptor: Int32, address: SocketAddress)] = []
        defer { for attempt in running { close(attempt.descriptor) } }
        var failure = SystemError("connect", code: EADDRNOTAVAIL)
        func note(_ error: SystemError) { if failure.code != ECONNREFUSED { failure = error } }
        while !waiting.isEmpty || !running.isEmpty {
            if let address = waiting.popFirst() {
                do throws(SystemError) { running.append((try connect(address, from: source), address)) } catch {
                    note(error)
                    continue
                }
            }
            let left = end - min(end, Clock.monotonic())
            var entries = running.map { pollfd(fd: $0.descriptor, events: Int16(POLLOUT), revents: 0) }
            let wait = waiting.isEmpty ? left : min(left, headStart)
            guard unsafe poll(&entries, nfds_t(entries.count), Int32(clamping: wait / 1_000_000 + 1)) >= 0 || errno == EINTR else {
                throw SystemError("poll")
            }
            for index in entries.indices.reversed() where entries[index].revents != 0 {
                let attempt = running.remove(at: index)
                let code = pendingError(attempt.descriptor)
                guard code != 0 else { return attempt.descriptor }
                close(attempt.descriptor)
                note(SystemError("connect", attempt.address.description, code: code))
            }
            guard Clock.monotonic() >= end, waiting.isEmpty, let slow = running.first else { continue }
            note(SystemError("connect", slow.address.description, code: ETIMEDOUT))
            break
        }
        throw failure
    }
}
