// Samples the duration of an operation that is too frequent to read the clock every time. The first occurrence is measured, then one in
// sixteen, weighted to represent the skipped ones. The histogram keeps the right shape, and its count is at most fifteen too low.

import Linux

package struct DurationSampler {
    package static let defaultPeriod = 16

    private let period: Int
    private var unmeasured = 0
    private var weight = 1

    package init(every period: Int = defaultPeriod) { self.period = period }

    /// Returns the start time if this occurrence is sampled. The caller must then call `end`.
    @inline(__always)
    package mutating func begin() -> UInt64? {
        if unmeasured > 0 {
            unmeasured -= 1
            return nil
        }
        return Clock.monotonic()
    }

    /// Returns the duration in seconds, and the number of occurrences that this sample represents.
    package mutating func end(_ start: UInt64) -> (seconds: Double, weight: Int) {
        defer { (unmeasured, weight) = (period - 1, period) }
        return (Double(Clock.monotonic() &- start) / 1e9, weight)
    }
}
