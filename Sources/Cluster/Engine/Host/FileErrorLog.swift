// File errors that the agent has no caller to return to: those of its periodic tasks, and those that must not fail a whole observation.
// Each is logged, and those of an observation become the finding `file.unreadable`.

import Operations

package final class FileErrorLog {
    /// How long the same error is not logged again, in nanoseconds. Tasks retry every few seconds.
    private static let repeatInterval: UInt64 = 600_000_000_000

    private var loggedAt: [String: UInt64] = [:]
    /// The errors since `beginObservation`.
    private(set) var recent: Set<String> = []
    private let runtime: any Runtime
    private let events: any EventLog

    init(_ runtime: any Runtime, _ events: any EventLog) { (self.runtime, self.events) = (runtime, events) }

    /// Returns the result of `body`. If it throws, reports the error and returns `fallback`.
    package func reporting<Value>(else fallback: Value, _ body: () throws -> Value) -> Value {
        do { return try body() } catch {
            record("\(error)")
            return fallback
        }
    }

    package func reporting(_ body: () throws -> Void) { reporting(else: (), body) }

    func beginObservation() { recent = [] }

    private func record(_ text: String) {
        recent.insert(text)
        let now = runtime.monotonic
        loggedAt = loggedAt.filter { now - $0.value < Self.repeatInterval }
        guard loggedAt[text] == nil else { return }
        loggedAt[text] = now
        events.warn(text)
    }
}
