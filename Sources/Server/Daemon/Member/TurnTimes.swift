// Measures how long the member's thread works without a break, because everybody waits that long. The time is counted for each
// turn, without an atomic or a lock. Only work that takes milliseconds is also recorded by name.

import Primitives
import Telemetry

struct TurnTimes {
    /// Shorter parts are not worth reporting.
    static let partLeast: UInt64 = 2_000_000
    private static let partsMax = 8

    private static let bounds = OwnFamilies.turnBounds.map { UInt64(($0 * 1e9).rounded()) }

    /// The number of turns in each bucket of the metric. The last one has no bound.
    private(set) var counts = [UInt64](repeating: 0, count: bounds.count + 1)
    private(set) var sum: UInt64 = 0
    private(set) var longest: UInt64 = 0
    /// The parts of the present turn.
    private var parts: [(what: String, took: UInt64)] = []

    @inline(__always)
    mutating func note(_ what: @autoclosure () -> String, _ took: UInt64) {
        if took >= TurnTimes.partLeast { add(what(), took) }
    }

    private mutating func add(_ what: String, _ took: UInt64) {
        parts.append((what, took))
        if parts.count > TurnTimes.partsMax { parts = parts.sorted { $0.took > $1.took }.dropLast() }
    }

    /// Returns what took long in the turn, longest first.
    mutating func end(_ took: UInt64) -> [(what: String, took: UInt64)] {
        counts[took <= 1_000_000 ? 0 : Self.bounds.prefixCount { $0 < took }] += 1
        sum &+= took
        longest = max(longest, took)
        if parts.isEmpty { return [] }
        let said = parts.sorted { $0.took > $1.took }
        parts = []
        return said
    }
}

/// Decides which long turns are told, so that a busy machine does not fill the log.
struct LongTurns {
    static let least: UInt64 = 10_000_000
    /// From here on heartbeats are late, which is worth a warning.
    static let alarming: UInt64 = 100_000_000

    private var told: (at: UInt64, took: UInt64) = (0, 0)
    private var untold = 0

    /// One in ten seconds is told, each that is twice as long as that one, and each of more than a second. Returns how many were left
    /// out before it; nil when this one is not to be told.
    mutating func note(_ took: UInt64, now: UInt64) -> Int? {
        guard took > LongTurns.least else { return nil }
        guard took > min(2 * told.took, 1_000_000_000) || now &- told.at > 10_000_000_000 else {
            untold += 1
            return nil
        }
        defer { (told, untold) = ((now, took), 0) }
        return untold
    }
}
