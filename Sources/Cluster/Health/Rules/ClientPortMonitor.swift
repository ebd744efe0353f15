// Tracks whether new connections from this host reach the client ports of the other members. A member's own agent cannot tell, because
// its connection is an old one, and passes no firewall.

import Advice
import AgentProtocol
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

    /// Judges what all hosts have found. They stand in for the applications.
    static func symptoms(_ rows: [ClusterReport.Row], _ view: ClusterView) -> [Symptom] {
        let serving = rows.filter { $0.isVoter && $0.view?.isHealthy == true }.map(\.host)
        func witnesses(_ host: Inventory.Host) -> [String] {
            serving.map(\.name).filter { $0 != host.name && view.agents[$0]?.unreachableClientPorts.contains(host.name) == true }
        }
        let blocked = serving.filter { !witnesses($0).isEmpty && view.agents[$0.name]?.needsMove != true }
        let reachable = serving.count - blocked.count

        let found = blocked.map { host in
            let others = witnesses(host).joined(separator: ", ")
            let text =
                "\(host.name) serves, but new connections to its client port \(host.clientPort) fail from \(others). "
                + "Check its firewall and its server's log"
            return Symptom(.portBlocked, on: host.name, reachable > 1 ? .degraded : .atRisk, text, [.show(.connections)])
        }
        guard reachable == 0, !found.isEmpty else { return found }
        let text = "new connections from other hosts to the client port of every member fail, so applications may be unable to connect"
        return [Symptom(.allPortsBlocked, .atRisk, text, [.show(.connections)])] + found
    }
}
