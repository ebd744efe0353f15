// Limits how many large messages one connection sends concurrently.
//
// A client may start any number of calls, and every message is buffered until it is complete. A message that fits its stream's window (256
// KiB) is always admitted. A longer message stalls after one window, until the messages in flight leave enough budget. So a hundred
// concurrent puts of a megabyte all succeed, and a client that never finishes them uses little memory.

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
