// The times of something that happens too often to read the clock each time. The first one is measured, and after that one in
// sixteen, which counts for all since the one before it. So a histogram of them has the right shape, and a count that is at most
// fifteen too low.

import Linux

package struct SampledTimes {
    package static let usualPeriod = 16

    private let period: Int
    private var unmeasured = 0
    private var weight = 1

    package init(every period: Int = usualPeriod) { self.period = period }

    /// The time now, if this one is to be measured. `end` must follow then.
    @inline(__always)
    package mutating func begin() -> UInt64? {
        if unmeasured > 0 {
            unmeasured -= 1
            return nil
        }
        return Clock.monotonic()
    }

    /// Returns how long it took in seconds, and for how many this one counts.
    package mutating func end(_ start: UInt64) -> (seconds: Double, weight: Int) {
        defer { (unmeasured, weight) = (period - 1, period) }
        return (Double(Clock.monotonic() &- start) / 1e9, weight)
    }
}
