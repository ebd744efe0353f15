// Samples the members' metrics: every twenty seconds for the plots, and more often while the status page is open.

import IO
import Inventory
import Linux
import Operations
import Rules

package struct MetricsSampler: Sendable {
    private let directory: ConsoleHistoryDirectory
    private var live = RateTracker()
    private var slow = RateTracker()
    private var lastPoint: UInt64 = 0

    package init(_ directory: ConsoleHistoryDirectory) { self.directory = directory }

    /// Unreachable members are missing from the result.
    package static func scrape(_ hosts: [Inventory.Host], _ memberHTTP: MemberHTTPClient) async -> [String: MemberCounters] {
        let counts = await hosts.concurrentMap { host -> (String, MemberCounters?) in
            guard case .success(let page) = await memberHTTP.send(host.address, host.clientPort, "/metrics"), page.status == 200 else {
                return (host.name, nil)
            }
            return (host.name, MemberCounters(page.body))
        }
        return Dictionary(counts.compactMap { name, counts in counts.map { (name, $0) } }, uniquingKeysWith: { first, _ in first })
    }

    /// Whether the plots need another point.
    package func isDue(at now: UInt64) -> Bool { lastPoint == 0 || now &- lastPoint >= UInt64(PlotHistoryFile.interval) * 1_000_000_000 }

    /// Records a scrape and returns the new rates. `now`: monotonic nanoseconds; `time`: seconds since 1970. `points` is empty
    /// unless a plot point is due.
    package mutating func record(
        _ counts: [String: MemberCounters], at now: UInt64, time: Int64
    ) -> (rates: [String: MemberRates], points: [String: ClusterRates]) {
        let rates = live.record(counts, at: now)
        guard isDue(at: now), !counts.isEmpty else { return (rates, [:]) }
        lastPoint = now
        var points: [String: ClusterRates] = [:]
        for (member, rates) in slow.record(counts, at: now) { points[member] = ClusterRates([member: rates], time: time) }
        directory.add(points)
        return (rates, points)
    }
}
