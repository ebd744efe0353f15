// Accepts connections for a server, leaving enough file descriptors for the WAL, the store and peers (`FileDescriptorLimit`). Above that
// limit it has the server close an idle connection. If there is none, the new connection is dropped so that the client can try another
// member, and the listener pauses briefly instead of spinning. It logs this at most every ten seconds.

import CLinux
import Glibc
import Linux
import Primitives

package final class Listener: EventHandler {
    /// The maximum number of accepts per loop iteration, so that a burst of new connections does not delay existing clients.
    package static let acceptedMax = 16

    package let address: SocketAddress
    private let loop: EventLoop
    private let descriptor: Int32
    private let accepted: (Int32) -> Void
    private let report: (String) -> Void
    /// Closes other connections to free a descriptor for a new one from this address. Returns false if none can be closed.
    private let freeDescriptor: (SocketAddress?) -> Bool
    /// New connections are refused if their file descriptor is at least this number.
    private let descriptorLimit: Int32
    private var registration: EventLoop.Registration?
    private var lastReport: UInt64 = 0

    /// `accepted` takes ownership of each new descriptor. With `paused`, connections wait in the kernel's backlog until `resume`.
    package init(
        _ address: SocketAddress, loop: EventLoop, options: Socket.ListenOptions = Socket.ListenOptions(),
        paused: Bool = false, share: FileDescriptorLimit.ConnectionKind = .clients,
        freeDescriptor: @escaping (SocketAddress?) -> Bool = { _ in false },
        report: @escaping (String) -> Void = { _ in }, accepted: @escaping (Int32) -> Void
    ) throws(SystemError) {
        self.loop = loop
        self.accepted = accepted
        self.report = report
        self.freeDescriptor = freeDescriptor
        descriptorLimit = FileDescriptorLimit.threshold(share)
        descriptor = try Socket.listen(address, options)
        self.address = Socket.local(descriptor) ?? address
        registration = try loop.register(descriptor, self)
        if paused, let registration { loop.change(registration, readable: false, writable: false) }
    }

    package func resume() {
        guard let registration else { return }
        loop.change(registration, readable: true, writable: false)
    }

    package func stop() {
        guard let registration else { return }
        loop.deregister(registration)
        self.registration = nil
        close(descriptor)
        if address.isUnix { FileSystem.removeBestEffort(address.description) }
    }

    package func ready(readable: Bool, writable: Bool) {
        var refused: Set<String> = []
        defer { if !refused.isEmpty { pauseAccepting() } }
        for _ in 0..<Self.acceptedMax {
            let connection = covey_accept(descriptor)
            if connection >= 0 {
                // Keep accepting even if this connection is refused, because others may be queued behind it.
                if let kept = keepBelowLimit(connection, &refused) { accepted(kept) }
                continue
            }
            switch errno {
            // The process or the machine is out of descriptors. Evict a connection, so that the next accept can succeed.
            case EMFILE, ENFILE, ENOBUFS, ENOMEM:
                _ = freeDescriptor(nil)
                return pauseAccepting()
            case EINTR, ECONNABORTED: continue
            default: return
            }
        }
    }

    /// Returns a descriptor below the limit for the connection. If there is none, closes the connection and returns nil.
    private func keepBelowLimit(_ connection: Int32, _ refused: inout Set<String>) -> Int32? {
        if connection < descriptorLimit { return connection }
        defer { close(connection) }
        let peer = Socket.peer(connection)
        let host = peer?.host ?? ""
        if !refused.contains(host) && freeDescriptor(peer) {
            let lower = fcntl(connection, F_DUPFD_CLOEXEC, 0)
            if lower >= 0 && lower < descriptorLimit { return lower }
            if lower >= 0 { close(lower) }
        }
        refused.insert(host)
        return nil
    }

    private func pauseAccepting() {
        if lastReport == 0 || loop.now > lastReport + 10_000_000_000 {
            lastReport = loop.now
            report(
                "refusing connections to \(address): all \(descriptorLimit) file descriptors available for connections are in use; "
                    + "raise the limit (LimitNOFILE=), or find the client that holds so many connections")
        }
        guard let registration else { return }
        loop.change(registration, readable: false, writable: false)
        loop.schedule(after: 100_000_000) { [weak self] in
            guard let self, let registration = self.registration else { return }
            loop.change(registration, readable: true, writable: false)
        }
    }
}
