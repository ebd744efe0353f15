// Creates sockets for event loops: non-blocking, close-on-exec, and with TCP_NODELAY. They are plain descriptors, which the caller must
// close.

import CLinux
import Glibc

package enum Socket {
    package struct ListenOptions: Sendable {
        package var reusePort = false
        package var reuseAddress = true
        package var backlog: Int32 = 4096

        package init() {}
    }

    package static func listen(_ address: SocketAddress, _ options: ListenOptions = ListenOptions()) throws(SystemError)
        -> Int32
    {
        let descriptor = try make(address)
        if options.reuseAddress { set(descriptor, SOL_SOCKET, SO_REUSEADDR, 1) }
        if options.reusePort { set(descriptor, SOL_SOCKET, SO_REUSEPORT, 1) }
        if address.family == AF_INET6 { set(descriptor, Int32(IPPROTO_IPV6), IPV6_V6ONLY, 0) }
        if address.isUnix { removeStale(address) }
        let bound = unsafe address.withSockaddr { unsafe covey_bind(descriptor, $0, $1) }
        guard bound == 0, Glibc.listen(descriptor, options.backlog) == 0 else {
            let error = SystemError("listen", address.description)
            close(descriptor)
            throw error
        }
        return descriptor
    }

    /// Starts a non-blocking connect. When the socket becomes writable, `pendingError` returns the result.
    package static func connect(_ address: SocketAddress, from source: SourceAddress? = nil) throws(SystemError) -> Int32 {
        if let prepared = address.prepared { return try prepared.take() }
        let descriptor = try make(address)
        if !address.isUnix { prepare(descriptor) }
        // Behind NAT, the host does not have the address that it advertises.
        if let own = source?.address(toward: address), isLocalAddress(own.host) {
            // Leaves the choice of the port to `connect`, so that the same port can serve connections to different members.
            set(descriptor, Int32(IPPROTO_IP), IP_BIND_ADDRESS_NO_PORT, 1)
            guard unsafe own.withSockaddr({ unsafe covey_bind(descriptor, $0, $1) }) == 0 else {
                let error = SystemError("connect from \(own.host)", address.description)
                close(descriptor)
                throw error
            }
        }
        let result = unsafe address.withSockaddr { unsafe covey_connect(descriptor, $0, $1) }
        if result != 0 && errno != EINPROGRESS && errno != EAGAIN {
            let error = SystemError("connect", address.description)
            close(descriptor)
            throw error
        }
        return descriptor
    }

    /// The result of a non-blocking connect: zero, or an errno value.
    package static func pendingError(_ descriptor: Int32) -> Int32 {
        var value: Int32 = 0
        var length = socklen_t(MemoryLayout<Int32>.size)
        let result = unsafe getsockopt(descriptor, SOL_SOCKET, SO_ERROR, &value, &length)
        return result == 0 ? value : errno
    }

    /// Whether the connection was reset or is closed in both directions, so that nothing can be sent any more.
    package static func hasHungUp(_ descriptor: Int32) -> Bool {
        var entry = pollfd(fd: descriptor, events: 0, revents: 0)
        return unsafe poll(&entry, 1, 0) > 0
    }

    /// Disables Nagle's algorithm, and enables TCP keepalive so that dead peers are detected within about a minute.
    package static func prepare(_ descriptor: Int32) {
        set(descriptor, Int32(IPPROTO_TCP), TCP_NODELAY, 1)
        set(descriptor, SOL_SOCKET, SO_KEEPALIVE, 1)
        set(descriptor, Int32(IPPROTO_TCP), TCP_KEEPIDLE, 30)
        set(descriptor, Int32(IPPROTO_TCP), TCP_KEEPINTVL, 10)
        set(descriptor, Int32(IPPROTO_TCP), TCP_KEEPCNT, 3)
    }

    /// Makes a prepared connection fail when its peer has been silent for this long, also with data in flight.
    package static func limitSilence(_ descriptor: Int32, seconds: Int32) {
        set(descriptor, Int32(IPPROTO_TCP), TCP_KEEPIDLE, 2)
        set(descriptor, Int32(IPPROTO_TCP), TCP_KEEPINTVL, 1)
        set(descriptor, Int32(IPPROTO_TCP), TCP_USER_TIMEOUT, seconds * 1_000)
    }

    package static func set(_ descriptor: Int32, _ level: Int32, _ option: Int32, _ value: Int32) {
        var value = value
        _ = unsafe setsockopt(descriptor, level, option, &value, socklen_t(MemoryLayout<Int32>.size))
    }

    /// Whether the IP address is local to this host. Nothing is sent.
    package static func isLocalAddress(_ host: String) -> Bool {
        guard let address = SocketAddress.literal(host: host, port: "0") else { return false }
        let descriptor = socket(address.family, Int32(SOCK_DGRAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        guard descriptor >= 0 else { return false }
        defer { close(descriptor) }
        guard unsafe address.withSockaddr({ unsafe covey_bind(descriptor, $0, $1) }) == 0 else { return false }
        // With net.ipv4.ip_nonlocal_bind, any address can be bound, but no route starts at a foreign one.
        return unsafe address.family != AF_INET || address.withSockaddr { unsafe covey_connect(descriptor, $0, $1) } == 0
    }

    /// The address from which the default route starts, preferring IPv4; nil without such a route. Nothing is sent.
    package static func defaultHost() -> String? {
        // These addresses are reserved for documentation, so they have no routes of their own.
        ["203.0.113.1", "2001:db8::1"].lazy.compactMap { SocketAddress.literal(host: $0, port: "9") }.compactMap { address in
            let descriptor = socket(address.family, Int32(SOCK_DGRAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
            guard descriptor >= 0 else { return nil }
            defer { close(descriptor) }
            return unsafe address.withSockaddr { unsafe covey_connect(descriptor, $0, $1) } == 0 ? local(descriptor)?.host : nil
        }.first
    }

    /// False if the kernel was started without it.
    static let hasIPv6: Bool = {
        let descriptor = socket(AF_INET6, Int32(SOCK_STREAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        return descriptor >= 0 && close(descriptor) == 0
    }()

    static func make(_ address: SocketAddress) throws(SystemError) -> Int32 {
        let kind = Int32(SOCK_STREAM.rawValue) | Int32(SOCK_NONBLOCK.rawValue) | Int32(SOCK_CLOEXEC.rawValue)
        let descriptor = socket(address.family, kind, 0)
        guard descriptor >= 0 else { throw SystemError("socket", address.description) }
        return descriptor
    }

    /// Removes a stale unix socket file, which would make `bind` fail. A socket that still accepts connections is kept.
    private static func removeStale(_ address: SocketAddress) {
        let probe = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        guard probe >= 0 else { return }
        defer { close(probe) }
        let result = unsafe address.withSockaddr { unsafe covey_connect(probe, $0, $1) }
        if result != 0 && errno == ECONNREFUSED { unsafe unlink(address.description) }
    }
}
