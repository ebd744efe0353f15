// Detects a crash loop. The supervisor counts all restarts; only recent ones matter here.

package struct CrashLoopDetector: Sendable, Equatable {
    /// The length of the window in seconds, and how many restarts within it mean that the server keeps failing.
    package static let window: Int64 = 120
    package static let threshold = 3

    private var last: UInt32?
    private var times: [Int64] = []

    package init() {}

    /// `restarts`: the supervisor's count, which a manual start resets.
    package mutating func record(_ restarts: UInt32, at now: Int64) {
        defer { last = restarts }
        times.removeAll { now - $0 > Self.window }
        guard let last else { return }
        guard restarts >= last else { return times = [] }
        times += Array(repeating: now, count: min(Int(restarts - last), Self.threshold * 10))
    }

    /// The number of restarts in the last two minutes.
    package var count: Int { times.count }
    package var isCrashLooping: Bool { times.count >= Self.threshold }
}
