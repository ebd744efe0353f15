// Whether a host's clock agrees with those of the other hosts. The agent writes this down for the backup worker, whose timestamps decide
// what a restore to a point in time contains.

package struct ClockVerdict: Equatable, Sendable {
    package static let fileName = "clock"

    /// The wall clock less the monotonic one, in seconds. It changes when the clock is set or the host restarts, which voids the verdict.
    package var origin: Int64
    package var isRight: Bool

    package init(origin: Int64, isRight: Bool) {
        self.origin = origin
        self.isRight = isRight
    }

    package static func origin(wall: UInt64, monotonic: UInt64) -> Int64 { Int64(wall / 1_000_000_000) - Int64(monotonic / 1_000_000_000) }

    package var bytes: [UInt8] { Array("\(origin) \(isRight ? "right" : "wrong")".utf8) }

    package init?(_ bytes: [UInt8]) {
        let words = String(decoding: bytes, as: UTF8.self).split(separator: " ")
        guard words.count == 2, let origin = Int64(words[0]) else { return nil }
        self.init(origin: origin, isRight: words[1] == "right")
    }

    package func applies(to origin: Int64, withinSeconds seconds: Int64) -> Bool {
        (origin - seconds...origin + seconds).contains(self.origin)
    }
}

/// Decides whether the worker may use its clock.
package struct ClockTrust: Sendable {
    /// Nil until the agent has written one.
    package var verdict: ClockVerdict?
    /// The monotonic time since which the verdict has not applied.
    private var unjudgedSince: UInt64?
    /// Backups must go on without the agent.
    private static let waitNanoseconds: UInt64 = 120_000_000_000

    package init() {}

    package mutating func isTrusted(wall: UInt64, monotonic: UInt64) -> Bool {
        guard let verdict, !verdict.applies(to: ClockVerdict.origin(wall: wall, monotonic: monotonic), withinSeconds: 4) else {
            unjudgedSince = nil
            return verdict?.isRight != false
        }
        let since = unjudgedSince ?? monotonic
        unjudgedSince = since
        return monotonic >= since + Self.waitNanoseconds
    }
}
