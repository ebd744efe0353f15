// Measures the duration of each main loop iteration, because every client waits that long. It uses no atomics or locks. Only work that
// takes milliseconds is also recorded by name.

import Primitives
import Telemetry

package struct LoopIterationTimes {
    /// Work that takes less time than this is not recorded by name.
    static let partDurationMin: UInt64 = 2_000_000
    private static let partsMax = 8

    private static let bounds = CoveyMetrics.loopIterationBounds.map { UInt64(($0 * 1e9).rounded()) }

    /// The number of iterations in each histogram bucket. The last bucket is unbounded.
    package private(set) var counts = [UInt64](repeating: 0, count: bounds.count + 1)
    package private(set) var sum: UInt64 = 0
    private(set) var longest: UInt64 = 0
    /// The slow parts of the current iteration.
    private var parts: [(what: String, took: UInt64)] = []

    @inline(__always)
    package mutating func note(_ what: @autoclosure () -> String, _ took: UInt64) {
        if took >= LoopIterationTimes.partDurationMin { add(what(), took) }
    }

    private mutating func add(_ what: String, _ took: UInt64) {
        parts.append((what, took))
        if parts.count > LoopIterationTimes.partsMax { parts = parts.sorted { $0.took > $1.took }.dropLast() }
    }

    /// Records an iteration's duration, and returns its slow parts, longest first.
    mutating func end(_ took: UInt64) -> [(what: String, took: UInt64)] {
        counts[took <= 1_000_000 ? 0 : Self.bounds.prefixCount { $0 < took }] += 1
        sum &+= took
        longest = max(longest, took)
        if parts.isEmpty { return [] }
        let longestFirst = parts.sorted { $0.took > $1.took }
        parts = []
        return longestFirst
    }
}

/// Rate-limits the logging of slow loop iterations, so that a busy machine does not flood the log.
struct SlowIterationLogLimiter {
    static let threshold: UInt64 = 10_000_000
    /// An iteration this long delays heartbeats, so it is logged as a warning.
    static let warningThreshold: UInt64 = 100_000_000

    private var lastLogged: (at: UInt64, took: UInt64) = (0, 0)
    private var suppressed = 0

    /// Logs one iteration per ten seconds, plus any that is twice as long as the last logged one or longer than a second. Returns the
    /// number suppressed before this one, or nil to suppress it.
    mutating func note(_ took: UInt64, now: UInt64) -> Int? {
        guard took > SlowIterationLogLimiter.threshold else { return nil }
        guard took > min(2 * lastLogged.took, 1_000_000_000) || now &- lastLogged.at > 10_000_000_000 else {
            suppressed += 1
            return nil
        }
        defer { (lastLogged, suppressed) = ((now, took), 0) }
        return suppressed
    }
}
