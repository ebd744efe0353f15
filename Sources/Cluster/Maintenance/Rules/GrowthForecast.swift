// Predicts when a store reaches its quota. Compaction makes the size a sawtooth, so only its low points count.

package struct GrowthForecast: Sendable {
    private static let windows: [Duration] = [.seconds(1_800), .seconds(6 * 3_600), .seconds(48 * 3_600)]
    /// A trend is extrapolated this many times as far as it was observed.
    private static let horizon = 4

    private var samples: [(time: Duration, bytes: Int64)] = []

    package init() {}

    package mutating func record(_ bytes: Int64, at time: Duration) {
        guard samples.last.map({ time - $0.time >= .seconds(60) }) ?? true else { return }
        samples.append((time, bytes))
        samples.removeAll { time - $0.time > Self.windows[2] + .seconds(600) }
    }

    /// Nil unless the quota will be reached soon.
    package func timeLeft(quota: Int64) -> Duration? {
        guard let first = samples.first, let last = samples.last else { return nil }
        return Self.windows.filter { last.time - first.time >= $0 }.compactMap { window -> Duration? in
            let third = window / 3
            let lows = (0..<3).compactMap { age in
                samples.lazy.filter { (third * age..<third * (age + 1)).contains(last.time - $0.time) }.map(\.bytes).min()
            }
            guard lows.count == 3, case let growth = min(lows[0] - lows[1], lows[1] - lows[2]), growth > 0 else { return nil }
            let thirds = Double(max(0, quota - last.bytes)) / Double(growth)
            return thirds < Double(3 * Self.horizon) ? third * thirds : nil
        }.min()
    }
}
