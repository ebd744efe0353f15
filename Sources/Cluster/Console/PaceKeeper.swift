// Samples the members' metrics: every twenty seconds for the plots, and more often while the status page is open.

import Inventory
import Linux
import Operations
import Planner

package struct PaceKeeper: Sendable {
    private let file: PaceFile?
    private var live = PaceWatch()
    private var slow = PaceWatch()
    private var lastPoint: UInt64 = 0

    /// `file`: nil to save nothing.
    package init(_ file: PaceFile?) { self.file = file }

    /// Unreachable members are missing from the result.
    package static func ask(_ hosts: [Inventory.Host], _ gateway: Gateway) async -> [String: MemberCounts] {
        let counts = await hosts.sideBySide { host -> (String, MemberCounts?) in
            guard case .success(let page) = await gateway.ask(host.address, host.clientPort, "/metrics"), page.status == 200 else {
                return (host.name, nil)
            }
            return (host.name, MemberCounts(page.body))
        }
        return Dictionary(counts.compactMap { name, counts in counts.map { (name, $0) } }, uniquingKeysWith: { first, _ in first })
    }

    /// Whether the plots need another point.
    package func isDue(at now: UInt64) -> Bool { lastPoint == 0 || now &- lastPoint >= UInt64(PaceFile.interval) * 1_000_000_000 }

    /// `now`: monotonic nanoseconds; `time`: seconds since 1970. `point` is nil when no point is due.
    package mutating func saw(
        _ counts: [String: MemberCounts], at now: UInt64, time: Int64
    ) -> (paces: [String: MemberPace], point: ClusterPace?) {
        let paces = live.saw(counts, at: now)
        guard isDue(at: now), !counts.isEmpty else { return (paces, nil) }
        lastPoint = now
        let point = ClusterPace(slow.saw(counts, at: now), time: time)
        if let point { file?.add(point) }
        return (paces, point)
    }
}
