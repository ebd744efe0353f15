// Tracks requests in flight.

import Linux

/// The requests without a response yet, so that a command can report what it is waiting for.
package final class PendingRequests: Sendable {
    private struct Entry {
        var text: String
        var since: UInt64
    }
    private let all = Mutex<(next: Int, open: [Int: Entry])>((0, [:]))

    package init() {}

    package func begin(_ text: String) -> Int {
        all.withLock { all in
            all.next += 1
            all.open[all.next] = Entry(text: text, since: Clock.monotonic())
            return all.next
        }
    }

    package func end(_ number: Int) { all.withLock { $0.open[number] = nil } }

    /// The overdue requests, together with those sent just after them, because hosts are called in parallel.
    package func overdue(at now: UInt64) -> [String] {
        all.withLock { all in
            guard let first = all.open.values.map(\.since).min(), now > first + Self.overdueAfter else { return [] }
            return Set(all.open.values.filter { now > $0.since + Self.overdueAfter - Self.groupingWindow }.map(\.text)).sorted()
        }
    }

    /// Longer than an agent needs to probe a member that does not respond.
    package static let overdueAfter: UInt64 = 3_500_000_000
    private static let groupingWindow: UInt64 = 1_000_000_000
}
