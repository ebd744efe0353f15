// Detects a crash loop. The supervisor counts all restarts; only recent ones matter here.

package struct CrashLoopDetector: Sendable {
    /// The length of the window in seconds, and how many restarts within it mean that the server keeps failing.
    package static let window: Int64 = 120
    package static let threshold = 3
    private static let recoverySeconds: Int64 = 30

    private var last: (restarts: UInt32, at: Int64)?
    private var times: [Int64] = []

    package init() {}

    /// `restarts`: the supervisor's count, which a manual start resets.
    package mutating func record(_ restarts: UInt32, at now: Int64) {
        defer { last = (restarts, now) }
        times.removeAll { now - $0 > Self.window }
        // After a longer gap, it is unknown whether the restarts were recent.
        guard let last, now - last.at <= Self.window else { return }
        guard restarts >= last.restarts else { return times = [] }
        times += Array(repeating: now, count: min(Int(restarts - last.restarts), Self.threshold * 10))
    }

    /// The number of restarts in the last two minutes.
    package var count: Int { times.count }

    /// The loop has ended when the server has run for longer than it took, and for at least `recoverySeconds`.
    package var isCrashLooping: Bool {
        guard times.count >= Self.threshold, let now = last?.at, let first = times.first, let latest = times.last else { return false }
        return now - latest <= max(Self.recoverySeconds, latest - first)
    }
}
