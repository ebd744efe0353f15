// Tracks whether new connections from this host reach a port of the other members. A member's own agent cannot tell, because its
// connection passes no firewall. Neither can its peers, because a stateful firewall leaves their old connections open.

import Advice
import AgentProtocol
import Inventory

package struct PortMonitor: Sendable {
    package let role: CARole
    /// By host, how many attempts in a row have failed.
    private var failures: [String: Int] = [:]
    private var nextAttempt: UInt64 = 0

    package init(_ role: CARole) { self.role = role }

    /// In nanoseconds. A closed peer port harms nothing until a member restarts.
    private var interval: UInt64 { role == .client ? 10_000_000_000 : 30_000_000_000 }

    /// One failure proves nothing, because the member may have stopped since it was observed.
    package var unreachable: [String] { failures.filter { $0.value > 1 }.keys.sorted() }
    /// Whether the members should be observed anew before the next attempt.
    package var isConfirming: Bool { failures.values.contains(1) }

    /// The members that `host` should be able to connect to. A failure must have no known explanation on either side.
    package func targets(of host: String, in report: ClusterReport) -> [Inventory.Host] {
        let explanations = report.symptoms.filter { $0.code.role == .hostFault || [.clock, .differs, .evicted].contains($0.code) }
        let suspects = explanations.compactMap(\.host)
        let serving = report.rows.filter { $0.isServingVoter && !suspects.contains($0.host.name) }
        // An operation may be changing ports or certificates.
        guard report.runningOperation == nil, let own = serving.first(where: { $0.host.name == host }) else { return [] }
        return serving.filter { own.isWitness(of: $0, role) }.map(\.host)
    }

    /// It is also due while any host reports a failure, because the cause follows from comparing the hosts' results.
    package func isDue(at now: UInt64, _ view: ClusterView) -> Bool {
        now >= nextAttempt || !failures.isEmpty || view.agents.values.contains { !$0.unreachablePorts(role).isEmpty }
    }

    /// `failed` has the hosts whose members serve, but were not reached.
    package mutating func record(failed: [String], at now: UInt64) {
        failures = Dictionary(failed.map { ($0, failures[$0, default: 0] + 1) }, uniquingKeysWith: max)
        nextAttempt = now + interval
    }

    /// Judges what all hosts have found. They stand in for the applications, and for members that restart.
    static func symptoms(_ role: CARole, _ rows: [ClusterReport.Row], _ view: ClusterView) -> [Symptom] {
        let serving = rows.filter(\.isServingVoter)
        func witnesses(_ row: ClusterReport.Row, _ role: CARole) -> [String] {
            serving.filter { $0.isWitness(of: row, role) }.map(\.host.name)
                .filter { view.agents[$0]?.unreachablePorts(role).contains(row.host.name) == true }
        }
        let blocked = serving.filter { !witnesses($0, role).isEmpty && view.agents[$0.host.name]?.needsMove != true }
        let reachable = serving.count - blocked.count
        let remedies = [Remedy.show(.connections)]
        let names = rows.map(\.host).nameAdvice
        guard !blocked.isEmpty else { return [] }

        // An unattended renewal checks only its own host's bundle, and the members keep their old connections.
        let bundles = VoterBundles(role, view).digests.mapValues(Set.init)
        let distrust = blocked.flatMap { row in witnesses(row, role).map { [$0, row.host.name].sorted() } }
            .first { pair in Set(pair.compactMap { bundles[$0] }).count > 1 }
        if let distrust {
            let text =
                "\(distrust.joined(separator: " and ")) trust different \(role.rawValue) CAs, and new connections between them fail. "
                + "Give all hosts the same CA bundle before a member restarts"
            return [Symptom(.portBlocked, .atRisk, text, remedies)]
        }
        let sources = Set(blocked.flatMap { witnesses($0, role) })
        if let source = sources.first, sources.count == 1, blocked.count > 1, reachable == 1 {
            let text =
                "new connections from \(source) to the \(role.rawValue) ports of all other members fail. No other host reports that, "
                + "so check the firewall\(names)\(role == .peer ? ", the source address" : "") and the MTU of \(source) first"
            return [Symptom(.portBlocked, on: source, .degraded, text, remedies)]
        }
        if reachable == 0, role == .peer {
            let text =
                "new connections to the peer port of every member fail, so a member that restarts cannot rejoin. "
                + "Check the firewalls\(names) and the MTU"
            return [Symptom(.portBlocked, .atRisk, text, remedies)]
        }

        let found = blocked.map { row in
            let host = row.host
            let others = witnesses(row, role).joined(separator: ", ")
            // Such a member lasts only as long as its old connections, and an operator's machine already counts it as lost.
            let isCutOff = [CARole.client, .peer].allSatisfy { !witnesses(row, $0).isEmpty }
            let hasMargin = reachable > (isCutOff ? rows.count(where: \.isVoter) / 2 + 1 : 1)
            let text =
                "\(host.name) serves, but new connections to its \(role.rawValue) port \(host.port(role)) fail from \(others). "
                + "Check its firewall\(names), its MTU and its server's log"
            return Symptom(.portBlocked, on: host.name, hasMargin ? .degraded : .atRisk, text, remedies)
        }
        guard reachable == 0 else { return found }
        let text = "new connections from other hosts to the client port of every member fail, so applications may be unable to connect"
        return [Symptom(.allPortsBlocked, .unknown, text, remedies)] + found
    }
}

extension ClusterReport.Row {
    fileprivate var isServingVoter: Bool { isVoter && view?.isHealthy == true }

    /// Members that have no connection to each other are reported by another rule.
    fileprivate func isWitness(of other: Self, _ role: CARole) -> Bool {
        guard host.name != other.host.name else { return false }
        guard role == .peer else { return true }
        return other.view?.facts.map { view?.peers?.contains($0.memberID) == true } ?? false
    }
}

extension AgentPB.ObserveResponse {
    fileprivate func unreachablePorts(_ role: CARole) -> [String] { role == .client ? unreachableClientPorts : unreachablePeerPorts }
}

extension Inventory.Host {
    package func address(_ role: CARole) -> String { role == .client ? address : peerAddress }
    package func port(_ role: CARole) -> Int { role == .client ? clientPort : peerPort }
}

extension [Inventory.Host] {
    /// An item for a list of things to check when connections fail.
    var nameAdvice: String { flatMap { [$0.address, $0.peerAddress] }.allSatisfy(AddressText.isIP) ? "" : ", name resolution" }
}
