// Compares a canary member on the new release with the members on the old one, about once a second. The caller supplies the time.
//
// The canary is rolled back immediately if it has crashed twice, its data hash differs, or it raised an alarm. It is rolled back after a
// minute without serving requests or its metrics (two minutes at startup), or when its p99 latency has been 1.5 times that of the others
// for five minutes. The soak period does not end while one of these conditions is building up.

package struct CanaryMonitor: Sendable {
    package static let exitsMax: UInt32 = 2
    /// Times in seconds.
    package static let slowMax: Int64 = 300
    package static let downMax: Int64 = 60
    package static let startMax: Int64 = 120
    private static let window: Int64 = 60
    /// The minimum number of samples for a meaningful 99th percentile.
    private static let samplesMin = 50
    /// Latency differences below this many nanoseconds are ignored. At very low latencies, noise alone would exceed the factor of 1.5.
    private static let noise: UInt64 = 2_000_000
    private static let failuresMin: UInt64 = 10

    /// One member's state since the previous sample.
    package struct Sample: Sendable, Equatable {
        package var isHealthy: Bool
        /// How often its server has exited since the canary was started.
        package var exits: UInt32
        /// The calls served since the member started, and how many of them failed with a server-side error.
        package var calls: UInt64
        package var failures: UInt64
        /// False if these two could not be read from its metrics.
        package var hasCounts = true
        /// How long the test requests took, in nanoseconds.
        package var delays: [UInt64]
        /// Test requests that failed. The server's own metrics miss requests that it never responded to.
        package var lost = 0
        package var alarms: Set<String>

        package init(
            isHealthy: Bool = true, ends: UInt32 = 0, calls: UInt64 = 0, failures: UInt64 = 0, delays: [UInt64] = [],
            lost: Int = 0, alarms: Set<String> = []
        ) {
            (self.isHealthy, self.exits, self.calls, self.failures) = (isHealthy, ends, calls, failures)
            (self.delays, self.lost, self.alarms) = (delays, lost, alarms)
        }
    }

    package enum Verdict: Sendable, Equatable {
        /// The soak period continues. The text gives the reason, if there is one besides the remaining time.
        case shouldContinue(String?)
        /// The canary passed; the text summarizes the measurements.
        case passed(String)
        /// The canary must be rolled back, for this reason.
        case rollBack(String)
    }

    private let canary: String
    private let soak: Int64
    /// When the canary first served. The soak period begins then.
    private var began: Int64?
    private var samples: [(at: Int64, members: [String: Sample])] = []
    private var alarmsBefore: Set<String>?
    private var slowSince: Int64?
    private var downSince: Int64?
    private var hashesSeen = 0

    /// `soak`: the length of the soak period in seconds.
    package init(_ canary: String, soak: Int64) {
        self.canary = canary
        self.soak = soak
    }

    /// Records one sample per member and returns the verdict. `hashes`: each member's data hash at the same revision, if they were
    /// requested.
    package mutating func record(_ members: [String: Sample], hashes: [String: String] = [:], at now: Int64) -> Verdict {
        samples.append((now, members))
        samples.removeAll { $0.at <= now - Self.window }
        guard let own = members[canary] else { return .shouldContinue("no sample from \(canary)") }
        if let reason = immediateRollbackReason(own, members, hashes) { return .rollBack(reason) }
        downSince = own.isHealthy && own.hasCounts ? nil : downSince ?? now
        began = began ?? (own.isHealthy ? now : nil)
        let what = own.isHealthy ? " its metrics" : ""
        if let downSince, now - downSince >= (began == nil ? Self.startMax : Self.downMax) {
            return .rollBack("\(canary) has not served\(what) for \(now - downSince) s")
        }
        let slow = slowness()
        slowSince = slow.isSlow ? slowSince ?? now : nil
        if let slowSince, now - slowSince >= Self.slowMax {
            return .rollBack("\(slow.text) for \(now - slowSince) s, at least 1.5 times the latency of the other members")
        }
        // A canary that is down and slow in turn reaches neither limit, and must not be observed forever.
        if downSince != nil || slowSince != nil, let began, now - began - Self.slowMax - Self.downMax >= soak {
            return .rollBack("\(canary) is still down or slow after \(now - began) s")
        }
        if downSince != nil { return .shouldContinue("\(canary) is not serving\(what)") }
        if slowSince != nil { return .shouldContinue(slow.text) }
        guard let began, now - began >= soak else { return .shouldContinue(nil) }
        return .passed(slow.text + (hashesSeen > 0 ? ", hashes equal \(hashesSeen) times" : ""))
    }

    private mutating func immediateRollbackReason(_ own: Sample, _ members: [String: Sample], _ hashes: [String: String]) -> String? {
        if own.exits >= Self.exitsMax { return "the server of \(canary) exited \(own.exits) times" }
        if let hash = hashes[canary], let other = hashes.sorted(by: { $0.key < $1.key }).first(where: { $0.value != hash }) {
            return "data hash mismatch: \(canary) has \(hash), \(other.key) has \(other.value)"
        }
        if hashes.count > 1 { hashesSeen += 1 }
        let new = own.alarms.subtracting(alarmsBefore ?? own.alarms)
        alarmsBefore = alarmsBefore ?? own.alarms
        if let alarm = new.sorted().first { return "\(canary) raised the alarm \(alarm)" }
        let neighbours = members.keys.filter { $0 != canary }
        return tooMany("calls", failures(canary), neighbours.map(failures))
            ?? tooMany("test requests", lostRequests(canary), neighbours.map(lostRequests))
    }

    private typealias Failures = (count: UInt64, share: Double)

    private func tooMany(_ what: String, _ own: Failures, _ neighbours: [Failures]) -> String? {
        let others = neighbours.map(\.share).max() ?? 0
        guard own.count >= Self.failuresMin, own.share > 0.01, own.share > 3 * others else { return nil }
        return "\(own.count) \(what) to \(canary) failed in the last minute, \(Self.percent(own.share)) of all; on the other members "
            + "\(Self.percent(others))"
    }

    private func lostRequests(_ member: String) -> Failures {
        let own = samples.compactMap { $0.members[member] }
        let lost = own.reduce(0) { $0 + $1.lost }
        return lost == 0 ? (0, 0) : (UInt64(lost), Double(lost) / Double(own.reduce(lost) { $0 + $1.delays.count }))
    }

    /// The failed calls within the window.
    private func failures(_ member: String) -> Failures {
        let own = samples.compactMap { $0.members[member] }.filter { $0.isHealthy && $0.hasCounts }
        guard let first = own.first, let last = own.last, last.calls > first.calls, last.failures >= first.failures else { return (0, 0) }
        let count = last.failures - first.failures
        return (count, min(1, Double(count) / Double(last.calls - first.calls)))
    }

    private func slowness() -> (isSlow: Bool, text: String) {
        let others = samples.last?.members.keys.filter { $0 != canary } ?? []
        let all = others.compactMap(slowest).sorted()
        guard let own = slowest(canary) else { return (false, "\(canary): too few requests to measure latency") }
        // The baseline is the slowest of the other members, because its latency has been acceptable so far.
        guard let neighbour = all.last else { return (false, "p99 \(Self.milliseconds(own))") }
        let isSlow = own > neighbour + neighbour / 2 && own > neighbour + Self.noise
        return (isSlow, "p99 \(Self.milliseconds(own)) on \(canary), \(Self.milliseconds(neighbour)) on the other members")
    }

    /// The 99th percentile of the request times in the window; nil when there are too few samples.
    private func slowest(_ member: String) -> UInt64? {
        let delays = samples.flatMap { $0.members[member]?.delays ?? [] }.sorted()
        guard delays.count >= Self.samplesMin else { return nil }
        return delays[(delays.count * 99 + 99) / 100 - 1]
    }

    private static func milliseconds(_ nanoseconds: UInt64) -> String {
        "\(nanoseconds / 1_000_000).\(nanoseconds / 100_000 % 10) ms"
    }

    private static func percent(_ share: Double) -> String {
        "\(Int((share * 1000).rounded()) / 10).\(Int((share * 1000).rounded()) % 10) %"
    }
}
