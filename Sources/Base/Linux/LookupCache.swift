// Keeps a slow name server from delaying every connection. If the first server in resolv.conf is down, each lookup takes five seconds,
// which is longer than members and agents wait for each other.
//
// Every call looks the name up again, so changes are seen at once. Only a call whose lookup is slow gets the previous result.

package final class LookupCache<Value: Sendable>: Sendable {
    private struct Entry {
        var value: Value
        /// When the oldest unfinished lookup began.
        var pendingSince: UInt64?
    }

    private let timeout: UInt64
    private let entriesMax = 1024
    private let entries = Mutex<[String: Entry]>([:])

    /// `timeout` is how long a call waits for a fresh result, in nanoseconds.
    package init(timeout: UInt64 = 250_000_000) { self.timeout = timeout }

    /// The first call for a key blocks as long as `lookUp` does.
    package func value(for key: String, _ lookUp: @escaping @Sendable () -> Value) -> Value {
        let now = Clock.monotonic()
        let previous = entries.withLock { entries in
            let entry = entries[key]
            entries[key]?.pendingSince = entry?.pendingSince ?? now
            return entry
        }
        guard let previous else { return store(lookUp(), for: key) }
        if let began = previous.pendingSince, now >= began + timeout { return previous.value }
        let results = BlockingQueue<Value>()
        BackgroundThread.detach(name: "lookup") { [self] in results.push(store(lookUp(), for: key)) }
        return results.takeAll(atMost: timeout)?.first ?? previous.value
    }

    private func store(_ value: Value, for key: String) -> Value {
        entries.withLock { entries in
            if entries[key] == nil, entries.count >= entriesMax { entries = [:] }
            entries[key] = Entry(value: value)
        }
        return value
    }
}
