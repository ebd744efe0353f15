// Limits how many large messages one connection sends concurrently.
//
// A client may start any number of calls, and every message is buffered until it is complete. A message that fits its stream's window (256
// KiB) is always admitted. A longer message stalls after one window, until the messages in flight leave enough budget. So a hundred
// concurrent puts of a megabyte all succeed, and a client that never finishes them uses little memory.

import GRPC
import HTTP2
import Primitives

struct LargeMessageLimiter {
    struct Message {
        var slot: Int
        var serial: UInt64
        var length: Int
    }

    /// The total size of the admitted messages that are still arriving.
    private var bytes = 0
    private var waiting = Deque<Message>()
    /// An upper bound on the entries in `waiting` whose stream has closed. They are removed lazily: at the front, or when there are many.
    private var closedWaiters = 0

    /// Admits a message, or queues it and returns false.
    mutating func admit(_ message: Message, max: Int) -> Bool {
        guard waiting.isEmpty, fits(message.length, max) else {
            waiting.append(message)
            return false
        }
        bytes += message.length
        return true
    }

    /// Releases the budget of an admitted message that has arrived or was abandoned.
    mutating func release(_ length: Int) {
        bytes -= length
        invariant(bytes >= 0, "\(bytes) bytes of large messages")
    }

    /// Admits and returns the next waiting message, if the budget allows it.
    mutating func next(max: Int) -> Message? {
        guard let first = waiting.first, fits(first.length, max) else { return nil }
        bytes += first.length
        return waiting.removeFirst()
    }

    /// Called when the stream of a waiting message has closed. Once many have, removes all entries for which `isWanted` is false.
    mutating func forget(_ isWanted: (Message) -> Bool) {
        closedWaiters += 1
        guard closedWaiters > 32, closedWaiters > waiting.count / 2 else { return }
        closedWaiters = 0
        for _ in 0..<waiting.count {
            let message = waiting.removeFirst()
            if isWanted(message) { waiting.append(message) }
        }
    }

    private func fits(_ length: Int, _ max: Int) -> Bool { bytes == 0 || bytes + length <= max }
}

extension ServerConnection {
    /// Called with the header of a message that is longer than its stream's window. `here`: the bytes received so far.
    func beginLarge(_ slot: Int, _ session: ServerSession, _ length: Int, here: Int) {
        session.holdWindow(slot)
        let message = LargeMessageLimiter.Message(slot: slot, serial: session.withStream(slot) { $0.serial }, length: length)
        if largeMessages.admit(message, max: server.limits.largeMessagesMax) { admitLarge(message, session, rest: length - here) }
    }

    private func admitLarge(_ message: LargeMessageLimiter.Message, _ session: ServerSession, rest: Int) {
        session.withStream(message.slot) { stream in
            stream.reservedBytes = message.length
            // Restart the receive timeout, so that time spent waiting for admission does not count.
            stream.arrivingSince = 0
        }
        session.admitLargeMessage(message.slot, rest: rest)
        server.markDirty(self)
    }

    /// Releases a stream's reservation when its message is complete or the stream ends, and admits waiting messages.
    func endLarge(_ slot: Int, _ session: ServerSession) {
        let (length, isWaiting) = session.withStream(slot) { stream in
            defer { stream.reservedBytes = 0 }
            return (stream.reservedBytes, stream.keepsWindow && stream.reservedBytes == 0)
        }
        if isWaiting { largeMessages.forget { session.isCurrent($0.slot, $0.serial) } }
        guard length > 0 else { return }
        largeMessages.release(length)
        while !isClosed, let next = largeMessages.next(max: server.limits.largeMessagesMax) {
            guard session.isCurrent(next.slot, next.serial), session.withStream(next.slot, { $0.trailers == nil }) else {
                largeMessages.release(next.length)
                continue
            }
            let here = session.withStream(next.slot) { $0.inbound.count } - GRPCFraming.headerSize
            admitLarge(next, session, rest: next.length - here)
        }
    }
}
