// Finds what would keep a new member from starting, before another one is removed for it.

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

extension AgentPB.DescribeRequest {
    /// Asks whether the host can run its member of this inventory.
    package init(_ host: Inventory.Host, of inventory: Inventory) {
        let listeners = ListenAddresses(of: host, in: inventory).listeners
        self.init(
            cluster: inventory.name, ports: (listeners.map(\.port) + [host.metricsPort]).map { UInt64($0) },
            address: listeners[0].address, dataDirectory: inventory.dataDirectory,
            portAddresses: listeners.map(\.address) + ["127.0.0.1"], triesStart: true)
    }
}

extension Coordinator {
    /// For an agent's replacement, which the operators' wider check of all connections must not hold up.
    func checkCanJoin(_ name: String, members: [String]) async throws(OperationError) {
        guard let new = inventory.hosts.first(where: { $0.name == name }) else { return }
        let prober = ConnectivityProber(agents, inventory)
        let messages = await prober.confirm(prober.probe(new, joining: inventory.hosts.filter { members.contains($0.name) })).messages
        guard !messages.isEmpty else { return }
        throw OperationError(.refused, text: "HOSTS: \(messages.joined(separator: "; ")). For advice, run: \(Remedy.show(.preflight))")
    }

    /// Checks the routes to and from the new addresses of members, while they still work at their old ones.
    func checkCanMove(_ moving: [String], _ inventory: Inventory, _ view: ClusterView) async throws(OperationError) {
        let prober = ConnectivityProber(agents, inventory)
        let results = await prober.probePorts(inventory.voters.filter { view.agents[$0.name] != nil }).filter {
            $0.target.role == ConnectivityProber.portRole && (moving.contains($0.from) || moving.contains($0.target.host))
        }
        let messages = await prober.confirm(results).messages
        guard !messages.isEmpty else { return }
        throw OperationError(
            .refused, text: "HOSTS: \(messages.joined(separator: "; ")).\nFor advice, run: \(Remedy.show(.preflight).command(file: file))")
    }

    /// A recovery must work on hosts in a poor state, so it checks only where the server will listen.
    func checkCanStartMembers(on names: [String], _ inventory: Inventory, onlyAddresses: Bool = false) async throws(OperationError) {
        let failures = try await inventory.hosts.filter { names.contains($0.name) }.concurrently {
            [agents] host -> [(String, AgentPB.Check)] in
            let request = AgentPB.DescribeRequest(host, of: inventory)
            let response: AgentPB.DescribeResponse = try await agents.call(host.name, RPC.Agent.describe, request, seconds: 60)
            return response.checks.filter { $0.verdict == .fail || $0.name == "server.settings" }.map { (host.name, $0) }
        }.joined()
        // A server that cannot bind would be restarted until the other process ends, and then take its port.
        let ports = failures.filter { $1.name.hasPrefix("port.") }.map { host, check in
            "\(host) cannot listen on port \(check.name.dropFirst(5)) of \(check.evidence)".reported
        }
        let obstacles = [
            "listen.address", "releases.exec", "data.link", "data.access", "data.sandbox", "data.log", "server.settings",
            "unit.start",
            HealthProblem.missingMount.rawValue,
        ]
        let others = failures.filter { onlyAddresses ? $1.name == "listen.address" : obstacles.contains($1.name) }
        var lines = others.map { "HOSTS: \($0): \($1.evidence.reported)." }
        if !others.isEmpty { lines.append("For advice, run: \(Remedy.show(.preflight).command(file: file))") }
        if !ports.isEmpty {
            lines.append("PORTS: \(ports.joined(separator: "; ")).")
            lines.append(
                "Find the other process there (ss -ltnp), or choose other ports. To manage a running etcd cluster, use \(Remedy.adopt).")
        }
        if !lines.isEmpty { throw OperationError(.refused, text: lines.joined(separator: "\n")) }
        if !onlyAddresses { try await checkInstalledEtcdFits(on: names, inventory, areNew: true) }
    }

    /// A package upgrade changes the etcd that a host starts next. One that skips a minor version can crash all other members.
    func checkInstalledEtcdFits(on names: [String], _ inventory: Inventory, areNew: Bool = false) async throws(OperationError) {
        guard let binary = inventory.installedBinary, !names.isEmpty, reader.record?.activeMembership != nil else { return }
        let running = await reader.probeMembers().members.compactMapValues { $0.facts?.version }
        let cluster = await agents.clusterVersion(running.keys.sorted())
        for name in names {
            let request = AgentPB.DescribeRequest(binary: binary, triesStart: areNew)
            let response: AgentPB.DescribeResponse = try await agents.call(name, RPC.Agent.describe, request)
            let installed = response.sanitized.engineVersion
            // Otherwise the checks of the host explain a missing binary.
            if areNew, installed.isEmpty, reader.record?.inventory.inventory.adoptedUnit(of: name) != nil {
                throw OperationError(
                    .refused, text: "ENGINE: \(binary) on \(name) is not a working etcd. Install it there, or correct spec.server.binary")
            }
            if let conflict = EngineMigrationCheck.conflict(of: [name: installed], with: Array(running.values), cluster: cluster) {
                throw OperationError(.refused, text: "ENGINE: \(conflict)")
            }
        }
    }
}

extension OpenOperation {
    /// A host that has its certificates can show that the members will accept it, whatever happens to its packets on the way.
    func checkIsAccepted(_ name: String, ignoring ignored: [String]) async throws(OperationError) {
        guard !overrides.checks.contains(SafetyCheck.certificates.rawValue) else { return }
        let view = await probeMembers()
        let members = inventory.hosts.filter { !ignored.contains($0.name) && view.members[$0.name]?.isHealthy == true }
        let problems = await ConnectivityProber(agents, inventory).peerProblems(from: [name], to: members)
        guard !problems.isEmpty else { return }
        throw OperationError(.stopped, text: "\(name) could not join, so no member was removed for it: \(problems.joined(separator: "; "))")
    }
}
