// Checks which certificates ports show: between all hosts, and after new certificates were installed.

import AgentAPI
import Certificates
import Inventory
import Planner
import Protobuf

package struct ConnectivityProber: FleetComponent {
    package let fleet: Fleet

    package struct ProbeResult: Sendable {
        package var from: String
        package var target: AgentPB.ProbeTarget
        package var handshake: AgentPB.Handshake
    }

    /// Connects from every host to the client and peer ports of all hosts, and from here to the client ports.
    package func probeTLS(_ hosts: [Inventory.Host]) async -> [ProbeResult] {
        let targets = hosts.flatMap { ports(of: $0) }
        let toClients = targets.filter { $0.role == "client" }
        let probe = probe
        let own = await ConnectivityCheck.probeAll(toClients) { _ in probe }
        var all = zip(toClients, own).map { ProbeResult(from: "operator", target: $0, handshake: $1) }
        for host in hosts {
            do throws(OperationError) {
                let response = try await probeTLS(from: host.name, targets)
                all += zip(targets, response).map { ProbeResult(from: host.name, target: $0, handshake: $1) }
            } catch {
                all += targets.map {
                    ProbeResult(from: host.name, target: $0, handshake: AgentPB.Handshake(failure: error.text))
                }
            }
        }
        return all
    }

    /// Connects from every host to the agents of the others, and to the ports that their members use or will use.
    package func probePorts(_ hosts: [Inventory.Host]) async -> [ProbeResult] {
        await withTaskGroup(of: [ProbeResult].self) { group in
            for from in hosts {
                let targets = hosts.filter { $0.name != from.name }.flatMap { host in
                    [
                        (HostRecord.defaultPort, ConnectivityCheck.agent), (host.clientPort, ConnectivityCheck.port),
                        (host.peerPort, ConnectivityCheck.port),
                    ].map {
                        AgentPB.ProbeTarget(host: host.name, address: host.address, port: UInt64($0.0), role: $0.1)
                    }
                }
                group.addTask { [self] in await probeInBatches(from: from.name, targets) }
            }
            return await Self.inOrder(group)
        }
    }

    /// Connects from every host to both ports of the other members, with the certificates that members use.
    package func probeTLS(among hosts: [Inventory.Host]) async -> [ProbeResult] {
        await withTaskGroup(of: [ProbeResult].self) { group in
            for from in hosts {
                let targets = hosts.filter { $0.name != from.name }.flatMap { ports(of: $0) }
                group.addTask { [self] in await probeInBatches(from: from.name, targets) }
            }
            return await Self.inOrder(group)
        }
    }

    /// Those of a member that speak TLS. `dialled`: where it is reached, if that is not its address.
    private func ports(of host: Inventory.Host, dialled: String? = nil) -> [AgentPB.ProbeTarget] {
        CARole.inUse(inventory).map { role in
            AgentPB.ProbeTarget(
                host: host.name, address: dialled ?? host.address, port: UInt64(role == .client ? host.clientPort : host.peerPort),
                role: role.rawValue, name: dialled == nil ? "" : host.address)
        }
    }

    private static func inOrder(_ group: TaskGroup<[ProbeResult]>) async -> [ProbeResult] {
        var all: [ProbeResult] = []
        for await results in group { all += results }
        return all.sorted { ($0.from, $0.target.host, $0.target.port) < ($1.from, $1.target.host, $1.target.port) }
    }

    /// Asks in batches, because an agent tries only so many connections at a time. If the agent does not answer, all of them count
    /// as failed.
    private func probeInBatches(from host: String, _ targets: [AgentPB.ProbeTarget]) async -> [ProbeResult] {
        var results: [ProbeResult] = []
        for start in stride(from: 0, to: targets.count, by: ConnectivityCheck.endpointsMax) {
            let some = Array(targets[start..<min(start + ConnectivityCheck.endpointsMax, targets.count)])
            do throws(OperationError) {
                results += zip(some, try await probeTLS(from: host, some)).map {
                    ProbeResult(from: host, target: $0, handshake: $1)
                }
            } catch {
                results += some.map { ProbeResult(from: host, target: $0, handshake: AgentPB.Handshake(failure: error.text)) }
            }
        }
        return results
    }

    /// Tries every connection between these hosts: to each agent, to the ports that members use or will use, and, between members,
    /// the TLS handshakes. A failed connection is tried once more, because a host may have been busy.
    package func connectivity(members: [Inventory.Host], joining: [Inventory.Host]) async -> SafetyFacts.Connectivity {
        let all = members + joining
        guard all.count > 1 else { return SafetyFacts.Connectivity() }
        async let reached = probePorts(all)
        async let shaken = probeTLS(among: members)
        let first = await reached + shaken
        let failed = first.filter { !$0.handshake.failure.isEmpty }
        var ways = SafetyFacts.Connectivity(tried: first.count)
        for one in failed {
            let again = await probeInBatches(from: one.from, [one.target])
            guard let failure = again.first?.handshake.failure, !failure.isEmpty else { continue }
            ways.failures.append("\(one.from) cannot reach \(one.target.host) port \(one.target.port): \(failure)")
        }
        return ways
    }

    /// Refuses to create a cluster of hosts that cannot all reach each other.
    package func requireConnectivity(_ ways: SafetyFacts.Connectivity, _ lock: LockToken, code: Int32) throws(OperationError) {
        let check = SafetyCheck.certificates.rawValue
        guard !ways.failures.isEmpty, !SafetyCheckOverrides(recorded: lock.operation.arguments).checks.contains(check) else { return }
        throw OperationError(
            code: code,
            text:
                "\(check): \(ways.messages.joined(separator: "; "))\n\(SafetyFacts.Connectivity.remedy) covey preflight\n"
                + "To override this check at your own risk: --override \(check) --reason TEXT")
    }

    /// One check for each host and kind of connection.
    package static func connectivityChecks(_ results: [ProbeResult]) -> [(host: String, check: AgentPB.Check)] {
        var checks: [(host: String, check: AgentPB.Check)] = []
        for from in Set(results.map(\.from)).sorted() {
            for (role, name, remedy) in [
                (
                    ConnectivityCheck.agent, "agents.handshake",
                    "check clocks and name resolution on each host, then covey certs ls; if necessary, covey enroll"
                ),
                (
                    ConnectivityCheck.port, "ports.reach",
                    "open the client and peer ports between all hosts, in both directions (firewall, routes)"
                ),
            ] {
                let own = results.filter { $0.from == from && $0.target.role == role }
                let failed = own.filter { !$0.handshake.failure.isEmpty }
                let descriptions = failed.map { "\($0.target.host) port \($0.target.port): \($0.handshake.failure)" }
                checks.append(
                    (
                        from,
                        AgentPB.Check(
                            name: name, verdict: failed.isEmpty ? .pass : .fail,
                            evidence: failed.isEmpty ? "\(own.count) of \(own.count)" : descriptions.joined(separator: "; "),
                            remedy: failed.isEmpty ? "" : remedy)
                    ))
            }
        }
        return checks
    }

    package func probeTLS(from host: String, _ targets: [AgentPB.ProbeTarget]) async throws(OperationError) -> [AgentPB.Handshake] {
        let request = AgentPB.ProbeTLSRequest(cluster: cluster, targets: targets)
        let response: AgentPB.ProbeTLSResponse = try await agents.call(host, RPC.Agent.probeTLS, request)
        guard response.handshakes.count == targets.count else {
            throw OperationError(text: "\(host) did not return a result for every port")
        }
        return response.handshakes
    }

    /// Checks that both ports of a host show the certificates on its disk. If the member does not run it shows nothing, and this is
    /// reported.
    package func verifyServedCertificates(_ name: String) async throws(OperationError) {
        guard let seen = await agents.observe([name], cluster)[name] else {
            throw OperationError(code: 4, text: "the agent on \(name) is unreachable")
        }
        if let problem = seen.certificates.first(where: { !$0.problem.isEmpty }) {
            throw OperationError(code: 4, text: "\(name): certificate \(problem.name) \(problem.problem)")
        }
        guard seen.unit?.active == "active" else {
            events.log(name, "the member is \(seen.unit?.active ?? "not known"); it will use the new certificates when it starts")
            return
        }
        func serial(_ kind: CertificateKind) -> String { seen.certificates.first { $0.name == kind.rawValue }?.serial ?? "-" }
        let host = try fleet.host(name)
        let address = inventory.localAddress(host)
        let wanted = CARole.inUse(inventory).map { serial($0 == .client ? .server : .peer) }
        let targets = ports(of: host, dialled: address)
        try await fleet.wait(seconds: 30, "\(name) does not present its new certificate", every: .milliseconds(300)) { [self] in
            // Whatever the reason, the certificates have not been seen.
            let shown = try? await probeTLS(from: name, targets)
            return shown?.map(\.serial) == wanted
        }
        try await verifyWithPeer(host, wanted)
    }

    /// A host with certificates of a foreign authority would accept itself, so another member must accept it as well, and the other
    /// way round.
    private func verifyWithPeer(_ host: Inventory.Host, _ wanted: [String]) async throws(OperationError) {
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        let members = Observation(agents: seen, members: [:]).ledger?.members.map(\.name) ?? []
        // A member with bad certificates cannot be a witness. It will be repaired next.
        let observer = inventory.hosts.first { other in
            guard let agent = seen[other.name], other.name != host.name, members.contains(other.name) else { return false }
            return agent.unit?.active == "active" && agent.certificates.allSatisfy(\.problem.isEmpty)
        }
        guard let observer else { return }
        let there = try await probeTLS(from: observer.name, ports(of: host))
        let back = try await probeTLS(from: host.name, ports(of: observer))
        for (from, to, handshakes) in [(observer, host, there), (host, observer, back)] {
            guard let failure = handshakes.first(where: { !$0.failure.isEmpty })?.failure else { continue }
            throw OperationError(code: 4, text: "\(from.name) and \(to.name) do not accept each other's certificates: \(failure)")
        }
        guard there.map(\.serial) == wanted else {
            throw OperationError(
                code: 4, text: "the certificates that \(host.name) presents to \(observer.name) differ from those on its disk")
        }
    }
}
