// A socket address: IP address and port, or a Unix socket path. Name resolution blocks, so servers resolve once at startup and clients
// resolve on a separate thread.

import CLinux
import Glibc

package struct SocketAddress: Sendable, Equatable, CustomStringConvertible {
    /// The address in the kernel's format.
    fileprivate var storage: [UInt8]
    package var description: String
    /// Set if a `ConnectionRouter` has already tried to connect. Such an address can only be passed to `Socket.connect`.
    private(set) var prepared: PreparedConnection?

    package var family: Int32 { Int32(storage[0]) | Int32(storage[1]) << 8 }
    package var isUnix: Bool { family == AF_UNIX }

    package static func unix(_ path: String) -> SocketAddress? {
        var address = sockaddr_un()
        let bytes = Array(path.utf8)
        guard !bytes.isEmpty, bytes.count < MemoryLayout.size(ofValue: address.sun_path) else { return nil }
        address.sun_family = sa_family_t(AF_UNIX)
        var storage = unsafe withUnsafeBytes(of: &address) { unsafe Array($0) }
        storage.replaceSubrange(2..<2 + bytes.count, with: bytes)
        return SocketAddress(storage: storage, description: path)
    }

    /// Returns all addresses of a host name or literal address, in the resolver's order.
    package static func resolve(host: String, port: String, passive: Bool = false) throws(SystemError)
        -> [SocketAddress]
    {
        guard !passive, !host.isEmpty, let number = UInt16(port), literal(host: host, port: port) == nil else {
            return try resolve(host: host, port: port, flags: passive ? AI_PASSIVE : 0)
        }
        let found = addresses.value(for: host) { Result { () throws(SystemError) in try resolve(host: host, port: "0", flags: 0) } }
        return try found.get().map { address in
            var address = address
            address.storage[2...3] = [UInt8(number >> 8), UInt8(number & 0xff)]
            address.description = address.describe()
            return address
        }
    }

    private static let addresses = LookupCache<Result<[SocketAddress], SystemError>>()
    private static let names = LookupCache<String?>()

    /// The addresses to listen on. As in Go, each wildcard address stands for all addresses of both families.
    package static func listening(host: String, port: String) throws(SystemError) -> [SocketAddress] {
        let isWildcard = ["", "0.0.0.0", "::"].contains(host)
        let found = try resolve(host: !isWildcard ? host : Socket.hasIPv6 ? "::" : "0.0.0.0", port: port, passive: true)
        // `localhost` resolves to ::1 also where IPv6 is switched off.
        let own = found.filter { $0.family == AF_INET || Socket.isLocalAddress($0.host) }
        let usable = own.isEmpty ? found : own
        return usable.enumerated().filter { !usable[..<$0.offset].contains($0.element) }.map(\.element)
    }

    /// Parses a literal IP address; nil for a host name. Never blocks.
    package static func literal(host: String, port: String) -> SocketAddress? {
        // A failure means that the host is a name or is invalid. The caller's DNS lookup distinguishes the two.
        (try? resolve(host: host, port: port, flags: AI_NUMERICHOST))?.first
    }

    /// The `call` of the error for a failed lookup.
    package static let lookupCall = "resolve"

    private static func resolve(host: String, port: String, flags: Int32) throws(SystemError) -> [SocketAddress] {
        var hints = unsafe addrinfo()
        unsafe hints.ai_socktype = Int32(SOCK_STREAM.rawValue)
        unsafe hints.ai_flags = flags
        var list: UnsafeMutablePointer<addrinfo>?
        let result = unsafe getaddrinfo(host.isEmpty ? nil : host, port, &hints, &list)
        guard result == 0 else {
            // A name server that is down must not look like a name that does not exist.
            let reason = result == EAI_NONAME ? "no such host" : unsafe String(cString: gai_strerror(result))
            throw SystemError(lookupCall, host, code: EADDRNOTAVAIL, detail: reason)
        }
        defer { unsafe freeaddrinfo(list) }
        var addresses: [SocketAddress] = []
        var entry = unsafe list
        while let info = unsafe entry?.pointee {
            let bytes = unsafe UnsafeRawBufferPointer(start: info.ai_addr, count: Int(info.ai_addrlen))
            addresses.append(unsafe SocketAddress(kernel: bytes))
            unsafe entry = info.ai_next
        }
        return addresses
    }

    fileprivate init(kernel bytes: UnsafeRawBufferPointer) {
        storage = unsafe Array(bytes)
        description = ""
        // A socket that listens on both families shows IPv4 addresses as ::ffff:a.b.c.d.
        if storage.count >= 24, family == AF_INET6, storage[8..<20].elementsEqual([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff]) {
            storage = [UInt8(AF_INET), 0] + Array(storage[2..<4]) + Array(storage[20..<24]) + [UInt8](repeating: 0, count: 8)
        }
        description = describe()
    }

    init(_ prepared: PreparedConnection, host: String, port: Int) {
        self.prepared = prepared
        storage = [UInt8(AF_UNSPEC), 0, UInt8(truncatingIfNeeded: port >> 8), UInt8(truncatingIfNeeded: port)]
        description = host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)"
    }

    private init(storage: [UInt8], description: String) {
        self.storage = storage
        self.description = description
    }

    package func withSockaddr<R>(_ body: (UnsafeRawPointer, UInt32) -> R) -> R {
        unsafe storage.withUnsafeBytes { bytes in
            unsafe body(bytes.baseAddress!, UInt32(bytes.count))
        }
    }

    /// Whether this is a loopback, unspecified or unix address, from which no other host can be reached.
    package var isHostLocal: Bool {
        switch family {
        case AF_INET: storage[4] == 127 || storage[4] == 0
        case AF_INET6: storage[8..<23].allSatisfy { $0 == 0 } && storage[23] <= 1
        default: true
        }
    }

    /// Does a reverse DNS lookup; nil if the address has no name. Blocks.
    package func reverseName() -> String? { Self.names.value(for: host) { lookUpName() } }

    private func lookUpName() -> String? {
        var host = [CChar](repeating: 0, count: 1025)
        let result = unsafe withSockaddr { address, length in unsafe covey_host_name(address, length, &host, 1025) }
        guard result == 0 else { return nil }
        return String(decoding: host.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    /// The host without its port; empty for a path.
    package var host: String {
        guard !isUnix, let colon = description.lastIndex(of: ":") else { return "" }
        let host = description[..<colon]
        return host.hasPrefix("[") ? String(host.dropFirst().dropLast()) : String(host)
    }

    package var port: Int { isUnix ? 0 : Int(storage[2]) << 8 | Int(storage[3]) }

    private func describe() -> String {
        if storage.count < 2 || isUnix {
            return String(decoding: storage.dropFirst(2).prefix { $0 != 0 }, as: UTF8.self)
        }
        var host = [CChar](repeating: 0, count: 128)
        _ = unsafe withSockaddr { address, length in
            unsafe covey_numeric_host(address, length, &host, 128)
        }
        let name = String(decoding: host.prefix { $0 != 0 }.map { UInt8(bitPattern: $0) }, as: UTF8.self)
        return family == AF_INET6 ? "[\(name)]:\(port)" : "\(name):\(port)"
    }
}

extension Socket {
    package static func peer(_ descriptor: Int32) -> SocketAddress? { name(of: descriptor, peer: true) }
    package static func local(_ descriptor: Int32) -> SocketAddress? { name(of: descriptor, peer: false) }

    private static func name(of descriptor: Int32, peer: Bool) -> SocketAddress? {
        var storage = [UInt8](repeating: 0, count: MemoryLayout<sockaddr_storage>.size)
        var length = UInt32(storage.count)
        let result = unsafe storage.withUnsafeMutableBytes { bytes in
            unsafe covey_socket_name(descriptor, peer ? 1 : 0, bytes.baseAddress!, &length)
        }
        guard result == 0 else { return nil }
        return unsafe storage.withUnsafeBytes { bytes in
            unsafe SocketAddress(kernel: UnsafeRawBufferPointer(rebasing: bytes[..<Int(length)]))
        }
    }
}
