// Tracks whether new connections from this host reach the client ports of the other members. A member's own agent cannot tell, because
// its connection is an old one, and passes no firewall.

import Inventory

package struct ClientPortMonitor: Sendable {
    /// In nanoseconds.
    private static let interval: UInt64 = 10_000_000_000

    /// By host, how many attempts in a row have failed.
    private var failures: [String: Int] = [:]
    private var nextAttempt: UInt64 = 0

    package init() {}

    /// One failure proves nothing, because the member may have stopped since it was observed.
    package var unreachable: [String] { failures.filter { $0.value > 1 }.keys.sorted() }
    /// Whether the members should be observed anew before the next attempt.
    package var isConfirming: Bool { failures.values.contains(1) }

    /// The members that `host` should be able to connect to. A failure must have no known explanation on either side.
    package static func targets(of host: String, in report: ClusterReport) -> [Inventory.Host] {
        let explanations = report.symptoms.filter { $0.code.role == .hostFault || [.clock, .differs, .evicted].contains($0.code) }
        let suspects = explanations.compactMap(\.host)
        let serving = report.rows.filter { $0.isVoter && $0.view?.isHealthy == true && !suspects.contains($0.host.name) }.map(\.host)
        // An operation may be changing ports or certificates.
        guard report.runningOperation == nil, serving.contains(where: { $0.name == host }) else { return [] }
        return serving.filter { $0.name != host }
    }

    package func isDue(at now: UInt64) -> Bool { now >= nextAttempt || !failures.isEmpty }

    /// `failed` has the hosts whose members serve, but were not reached.
    package mutating func record(failed: [String], at now: UInt64) {
        failures = Dictionary(failed.map { ($0, failures[$0, default: 0] + 1) }, uniquingKeysWith: max)
        nextAttempt = now + Self.interval
    }
}
