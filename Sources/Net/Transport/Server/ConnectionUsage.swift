// What the main thread knows about the use of each connection, and which ones it closes when it runs out of file descriptors.

import Linux

struct ConnectionUsage: Sendable {
    enum Activity { case unused, idle, calls }

    var activity = Activity.unused
    /// The time of the last read. An unused connection keeps its opening time, even if it sends stray bytes.
    var since: UInt64 = 0
    var calls: UInt64 = 0
    var receivedBytes: UInt64 = 0
    var sentBytes: UInt64 = 0

    /// Returns the indices of the connections to close: unused ones first, then idle ones, least recently active first. If one host has
    /// more than half of all connections, only its connections are closed; for a `newcomer` from another host, even those with open
    /// calls. A sixteenth of all connections is chosen at once, to amortize the cost of the search.
    static func victims(among all: [(host: String, usage: ConnectionUsage)], newcomer: String?) -> [Int] {
        let crowd = Dictionary(grouping: all.indices) { all[$0].host }.first { $0.value.count > all.count / 2 }
        let mayEndCalls = crowd != nil && newcomer != nil && newcomer != crowd?.key
        for activity in [Activity.unused, .idle] + (mayEndCalls ? [.calls] : []) {
            let found = (crowd?.value ?? Array(all.indices)).filter { all[$0].usage.activity == activity }
            if !found.isEmpty { return Array(found.sorted { all[$0].usage.since < all[$1].usage.since }.prefix(max(1, all.count / 16))) }
        }
        return []
    }
}

/// An I/O thread updates this as it serves the connection, so that the main thread never has to ask and wait.
final class PublishedUsage: Sendable {
    let value = Mutex(ConnectionUsage())
}
