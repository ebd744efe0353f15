// Exponential backoff for restarting a member that exited. It resets after the member has run for a while.

package struct RestartPolicy: Sendable, Equatable {
    package static let firstDelay: UInt64 = 500_000_000
    package static let longestDelay: UInt64 = 30_000_000_000
    /// After a run of this length, earlier failures no longer count.
    package static let stableRunNanoseconds: UInt64 = 60_000_000_000

    package private(set) var failures = 0

    package init(failures: Int = 0) {
        self.failures = failures
    }

    /// The pause before the next start, in nanoseconds, after a run of this length.
    package mutating func delay(afterRun length: UInt64) -> UInt64 {
        if length >= Self.stableRunNanoseconds { failures = 0 }
        let delay = Self.firstDelay << UInt64(min(failures, 6))
        failures += 1
        return min(delay, Self.longestDelay)
    }
}
