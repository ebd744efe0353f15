// Opens connections on threads that may wait.

import Glibc

extension Socket {
    /// Returns a connected, non-blocking socket.
    package static func open(_ host: String, _ port: Int, timeout: UInt64, from source: SourceAddress? = nil) throws(SystemError) -> Int32 {
        if let router = ConnectionRouting.router(for: host) { return try router.connect(host, port, timeout: timeout) }
        return try openDirectly([host], port, timeout: timeout, from: source)
    }

    /// Tries all addresses of these hosts in turn. A refusal is reported in preference to other errors, because it shows that there is
    /// a route.
    package static func openDirectly(_ hosts: [String], _ port: Int, timeout: UInt64, from source: SourceAddress? = nil) throws(SystemError)
        -> Int32
    {
        let end = Clock.monotonic() + timeout
        var failure = SystemError("connect", hosts.last ?? "", code: EADDRNOTAVAIL)
        for (position, host) in hosts.enumerated() {
            var addresses: [SocketAddress] = []
            do throws(SystemError) { addresses = try SocketAddress.resolve(host: host, port: String(port)) } catch {
                if position == 0 { failure = error }
            }
            for (index, address) in addresses.enumerated() {
                let share = (end - min(end, Clock.monotonic())) / UInt64(addresses.count - index + hosts.count - 1 - position)
                do throws(SystemError) { return try open(address, timeout: share, from: source) } catch {
                    if failure.code != ECONNREFUSED { failure = error }
                }
            }
        }
        throw failure
    }

    private static func open(_ address: SocketAddress, timeout: UInt64, from source: SourceAddress?) throws(SystemError) -> Int32 {
        let descriptor = try connect(address, from: source)
        var entry = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
        let isReady = unsafe poll(&entry, 1, Int32(clamping: timeout / 1_000_000 + 1)) == 1
        let code = isReady ? pendingError(descriptor) : ETIMEDOUT
        guard code != 0 else { return descriptor }
        close(descriptor)
        throw SystemError("connect", address.description, code: code)
    }
}
