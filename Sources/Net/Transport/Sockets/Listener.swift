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
        loop.assertOwner()
        guard let registration else { return }
        loop.change(registration, readable: true, writable: false)
    }

    package func stop() {
        loop.assertOwner()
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
                if accept(connection) { continue }
                let peer = Socket.peer(connection)
                if !refused.contains(peer?.host ?? ""), freeDescriptor(peer) {
                    if accept(connection) { continue }
                    refused = []
                    return awaitDescriptor(for: connection, attempts: 1_000)
                }
                // Keep accepting, because connections from other hosts may be queued behind this one.
                refused.insert(peer?.host ?? "")
                close(connection)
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

    /// Passes the connection on, with a descriptor below the limit. Returns false, and leaves it open, if there is none.
    private func accept(_ connection: Int32) -> Bool {
        let lower = connection < descriptorLimit ? connection : fcntl(connection, F_DUPFD_CLOEXEC, 0)
        guard lower >= 0 && lower < descriptorLimit else {
            if lower >= 0 { close(lower) }
            return false
        }
        if lower != connection { close(connection) }
        accepted(lower)
        return true
    }

    /// Holds one connection, and accepts no others, until an I/O thread has closed the connections that were evicted for it. It tries
    /// once per millisecond.
    private func awaitDescriptor(for connection: Int32, attempts: Int) {
        if let registration { loop.change(registration, readable: false, writable: false) }
        loop.schedule(after: 1_000_000) { [self] in
            if registration != nil, accept(connection) { return resume() }
            if registration != nil, attempts > 1 { return awaitDescriptor(for: connection, attempts: attempts - 1) }
            close(connection)
            if registration != nil { pauseAccepting() }
        }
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
        loop.schedule(after: 100_000_000) { [weak self] in self?.resume() }
    }
}
