// Lets a process reach some hosts in another way than by connecting to their address, such as through SSH. Every client consults the
// router, through `Socket.open` or `DNSResolver` (ADR 53).

import Glibc

package protocol ConnectionRouter: Sendable {
    /// Must not block.
    func handles(_ host: String) -> Bool
    /// Returns a connected, non-blocking socket. Blocks.
    func connect(_ host: String, _ port: Int, timeout: UInt64) throws(SystemError) -> Int32
}

package enum ConnectionRouting {
    private static let current = Mutex<(any ConnectionRouter)?>(nil)

    package static func use(_ router: any ConnectionRouter) { current.withLock { $0 = router } }

    static func router(for host: String) -> (any ConnectionRouter)? { current.withLock { $0 }.flatMap { $0.handles(host) ? $0 : nil } }
}

/// Leads a host to its own ports, because many NAT devices do not send a connection back to where it came from.
package struct OwnAddressRouter: ConnectionRouter {
    private let address: String
    private let local: String

    package init(_ address: String, to local: String) {
        self.address = address
        self.local = local
    }

    package func handles(_ host: String) -> Bool { host == address }

    package func connect(_ host: String, _ port: Int, timeout: UInt64) throws(SystemError) -> Int32 {
        try Socket.openDirectly([local, address], port, timeout: timeout)
    }
}

/// The outcome of an attempt to connect. The socket is closed unless it is taken.
package final class PreparedConnection: Sendable, Equatable {
    private let outcome: Mutex<Result<Int32, SystemError>>

    package init(_ connect: () throws(SystemError) -> Int32) { outcome = Mutex(Result(catching: connect)) }

    deinit { if case .success(let descriptor) = outcome.withLock({ $0 }) { close(descriptor) } }

    var isConnected: Bool { outcome.withLock { if case .success = $0 { true } else { false } } }

    /// A socket can be taken once.
    package func take() throws(SystemError) -> Int32 {
        let taken = outcome.withLock { outcome in
            defer { if case .success = outcome { outcome = .failure(SystemError("connect", code: EALREADY)) } }
            return outcome
        }
        return try taken.get()
    }

    package static func == (a: PreparedConnection, b: PreparedConnection) -> Bool { a === b }
}
