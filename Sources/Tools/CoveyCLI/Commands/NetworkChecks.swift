// The part of `covey doctor` that compares what the hosts reach with what this machine reaches.

import Advice
import AgentProtocol
import Inventory
import Operations
import Rules

struct NetworkChecks {
    let hosts: [String]
    let view: ClusterView
    /// From the hosts whose agents respond to all others.
    let probes: [ConnectivityProber.Result]

    static func run(_ session: OperatorSession, _ view: ClusterView) async -> [(host: String, check: AgentPB.Check)] {
        let hosts = (view.record?.hosts ?? session.inventory.hosts).filter { !session.agents.excluded.contains($0.name) }
        let targets = hosts.flatMap { host in
            let roles = [ConnectivityProber.portRole] + (view.agents[host.name] == nil ? [ConnectivityProber.agentRole] : [])
            return roles.map {
                AgentPB.ProbeTarget(host: host.name, address: host.address, port: UInt64(view.instance.agentPort), role: $0)
            }
                + ConnectivityProber.routes(to: host)
        }
        let (prober, names) = (ConnectivityProber(session.agents, session.inventory), hosts.map(\.name).sorted())
        let probes = await names.filter { view.agents[$0] != nil }.concurrentMap { name in
            await prober.probe(from: name, targets.filter { $0.host != name })
        }
        return NetworkChecks(hosts: names, view: view, probes: probes.flatMap { $0 }).checks
    }

    private var witnesses: [String] { hosts.filter { view.agents[$0] != nil } }

    var checks: [(host: String, check: AgentPB.Check)] {
        var found = hosts.filter { view.agents[$0] == nil }.map { (host: $0, check: unreachable($0)) }
        for one in witnesses {
            for other in witnesses where one < other { found.append((one, link(one, other))) }
        }
        return found
    }

    /// Whether the member on `from` has a Raft connection to that on `to`; nil if it did not say.
    private func isConnected(from: String, to: String) -> Bool? {
        view.ledger?.member(named: to).flatMap { view.members[from]?.peers?.contains($0.memberID) }
    }

    private func link(_ one: String, _ other: String) -> AgentPB.Check {
        let (name, directions) = ("network.link", [(one, other), (other, one)])
        let failures = directions.compactMap { from, to -> String? in
            let failed = probes.filter { $0.from == from && $0.target.host == to && !$0.handshake.failure.isEmpty }
            let ports = failed.map { String($0.target.port) }.joined(separator: ", ")
            return failed.first.map { "\(from) cannot reach \(to) on port \(ports) (\($0.handshake.failure))" }
        }
        let lacksName = probes.contains { probe in
            probe.handshake.cause == .unknownName && directions.contains { $0 == probe.from && $1 == probe.target.host }
        }
        let advice = lacksName ? ClusterPreflight.nameAdvice : "check the firewalls and routes between \(one) and \(other)"
        let remedy = "\(advice), then: \(Remedy.show(.connections))"
        if !failures.isEmpty {
            let evidence = "the link between \(one) and \(other) is broken: \(failures.joined(separator: "; "))"
            return AgentPB.Check(name: name, verdict: .fail, evidence: evidence, remedy: remedy)
        }
        // A firewall that rejects connections looks like an unused port. This is a warning because a member may have just started.
        if directions.contains(where: { view.members[$1]?.facts != nil && isConnected(from: $0, to: $1) == false }) {
            let evidence = "the members on \(one) and \(other) run, but are not connected to each other"
            return AgentPB.Check(name: name, verdict: .warn, evidence: evidence, remedy: remedy)
        }
        return AgentPB.Check(name: name, evidence: "\(one) and \(other) reach each other")
    }

    private func unreachable(_ host: String) -> AgentPB.Check {
        func check(_ name: String, _ evidence: String, _ sources: [String], _ remedy: String) -> AgentPB.Check {
            let source = sources.isEmpty ? "" : " (seen from \(Set(sources).sorted().joined(separator: ", ")))"
            return AgentPB.Check(name: "network." + name, verdict: .fail, evidence: evidence + source, remedy: remedy)
        }
        let here =
            "check this machine's route to port \(view.instance.agentPort) of \(host), and its certificate: \(Remedy.show(.certificates))"
        let there = "on \(host): systemctl status \(view.instance.unit), and check its firewall"
        guard !witnesses.isEmpty else {
            return check("unknown", "no agent responds, so \(host) may be down or only unreachable from here", [], here)
        }
        let succeeded = probes.filter { $0.target.host == host && $0.handshake.failure.isEmpty }
        if case let agents = succeeded.filter({ $0.target.role == ConnectivityProber.agentRole }), !agents.isEmpty {
            return check("here", "\(host) is unreachable from here, but its agent is running", agents.map(\.from), here)
        }
        if case let peers = witnesses.filter({ isConnected(from: $0, to: host) == true }), !peers.isEmpty {
            return check("agent", "no host reaches the agent on \(host), but its member is running", peers, there)
        }
        guard succeeded.isEmpty else {
            return check("agent", "no host reaches the agent on \(host), but its address responds", succeeded.map(\.from), there)
        }
        return check("down", "\(host) is down, or cut off from the other hosts too", witnesses, "check the power and network of \(host)")
    }
}
