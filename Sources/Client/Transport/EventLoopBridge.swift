// Connects tasks, which run on any thread, with the client's loop, which owns connections and calls.

import Linux

/// Submits work to the event loop. After `close` it rejects work, so that no task waits for a loop that has stopped.
final class EventLoopBridge: Sendable {
    private let mailbox: Mutex<EventLoopMailbox?>

    init(_ mailbox: EventLoopMailbox) { self.mailbox = Mutex(mailbox) }

    /// Returns false after `close`; `body` then never runs.
    func post(_ body: @escaping @Sendable () -> Void) -> Bool {
        mailbox.withLock { mailbox in
            mailbox?.post(body)
            return mailbox != nil
        }
    }

    /// Submits `last` as the final work item. Returns false if already closed.
    func close(_ last: @escaping @Sendable () -> Void) -> Bool {
        mailbox.withLock { mailbox in
            defer { mailbox = nil }
            mailbox?.post(last)
            return mailbox != nil
        }
    }
}
