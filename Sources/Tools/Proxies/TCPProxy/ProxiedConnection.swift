// Copies bytes between two sockets. Each direction has one buffer, which is refilled only after it has been written out, so a slow reader
// applies backpressure and memory is bounded. An EOF is forwarded as a half-close after the last bytes.

import CLinux
import Glibc
import Linux

/// Waits for a non-blocking connect to complete, and reports its result once.
final class PendingConnect: EventHandler {
    private let loop: EventLoop
    private let descriptor: Int32
    private var registration: EventLoop.Registration?
    private var timer: TimerID?
    private let done: (SystemError?) -> Void

    static func wait(_ loop: EventLoop, _ descriptor: Int32, timeout: UInt64, _ done: @escaping (SystemError?) -> Void) throws(SystemError)
    {
        let it = PendingConnect(loop, descriptor, done)
        it.registration = try loop.register(descriptor, readable: false, writable: true, it)
        it.timer = loop.schedule(after: timeout) { it.finish(ETIMEDOUT) }
    }

    private init(_ loop: EventLoop, _ descriptor: Int32, _ done: @escaping (SystemError?) -> Void) {
        self.loop = loop
        self.descriptor = descriptor
        self.done = done
    }

    func ready(readable: Bool, writable: Bool) {
        if let timer { loop.cancel(timer) }
        finish(Socket.pendingError(descriptor))
    }

    private func finish(_ code: Int32) {
        guard let registration = registration.take() else { return }
        loop.deregister(registration)
        done(code == 0 ? nil : SystemError("connect", code: code))
    }
}

final class ProxiedConnection {
    /// One of the two sockets, and the bytes that wait to be written to it.
    private final class SocketEnd: EventHandler {
        let descriptor: Int32
        var registration: EventLoop.Registration?
        var waiting: [UInt8] = []
        var written = 0
        var hasEnded = false
        var isShut = false
        /// The connection that this side belongs to. The loop retains the sides, and so the connection, until it closes.
        var pair: ProxiedConnection?

        init(_ descriptor: Int32) { self.descriptor = descriptor }

        func ready(readable: Bool, writable: Bool) { pair?.move() }
    }

    private static let chunkBytes = 65536
    private let loop: EventLoop
    private let sides: (SocketEnd, SocketEnd)
    var closed: () -> Void = {}

    static func start(_ loop: EventLoop, _ client: Int32, _ member: Int32) throws(SystemError) -> ProxiedConnection {
        let it = ProxiedConnection(loop, client, member)
        it.sides.0.registration = try loop.register(client, it.sides.0)
        do throws(SystemError) { it.sides.1.registration = try loop.register(member, it.sides.1) } catch {
            if let registration = it.sides.0.registration { loop.deregister(registration) }
            throw error
        }
        it.sides.0.pair = it
        it.sides.1.pair = it
        return it
    }

    private init(_ loop: EventLoop, _ client: Int32, _ member: Int32) {
        self.loop = loop
        sides = (SocketEnd(client), SocketEnd(member))
    }

    private func move() {
        guard pass(from: sides.0, to: sides.1), pass(from: sides.1, to: sides.0) else { return close() }
        if sides.0.isShut && sides.1.isShut { return close() }
        watch(sides.0, feeds: sides.1)
        watch(sides.1, feeds: sides.0)
    }

    private func watch(_ side: SocketEnd, feeds target: SocketEnd) {
        guard let registration = side.registration else { return }
        loop.change(registration, readable: !side.hasEnded && target.waiting.isEmpty, writable: !side.waiting.isEmpty)
    }

    /// Copies available bytes from one side to the other. Returns false if the connection is broken.
    private func pass(from source: SocketEnd, to target: SocketEnd) -> Bool {
        // Moves only a few chunks at a time, so that one busy connection does not hold up the others.
        for _ in 0..<4 {
            guard flush(target) else { return false }
            guard target.waiting.isEmpty, !source.hasEnded else { break }
            guard let more = fill(target, from: source) else { return false }
            if !more { break }
        }
        guard flush(target) else { return false }
        if source.hasEnded && target.waiting.isEmpty && !target.isShut {
            target.isShut = true
            shutdown(target.descriptor, Int32(SHUT_WR))
        }
        return true
    }

    /// Reads from `source` into the buffer of `target`. Returns whether any bytes arrived; nil if the connection is broken.
    private func fill(_ target: SocketEnd, from source: SocketEnd) -> Bool? {
        var got = 0
        target.waiting = unsafe [UInt8](unsafeUninitializedCapacity: Self.chunkBytes) { buffer, count in
            got = unsafe recv(source.descriptor, buffer.baseAddress, buffer.count, 0)
            count = max(0, got)
        }
        target.written = 0
        if got > 0 { return true }
        if got == 0 {
            source.hasEnded = true
            return false
        }
        return errno == EAGAIN || errno == EINTR ? false : nil
    }

    private func flush(_ target: SocketEnd) -> Bool {
        while target.written < target.waiting.count {
            let sent = unsafe target.waiting.withUnsafeBytes { bytes in
                unsafe send(
                    target.descriptor, bytes.baseAddress! + target.written, bytes.count - target.written,
                    Int32(MSG_NOSIGNAL))
            }
            if sent < 0 { return errno == EAGAIN || errno == EINTR }
            target.written += sent
        }
        target.waiting = []
        target.written = 0
        return true
    }

    func close() {
        for side in [sides.0, sides.1] {
            guard let registration = side.registration else { continue }
            side.registration = nil
            loop.deregister(registration)
            Glibc.close(side.descriptor)
            side.pair = nil
        }
        closed()
    }
}
