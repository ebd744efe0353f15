// Has agents connect to the ports of other hosts, to find out which hosts reach each other and accept each other's certificates.

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

package struct ConnectivityProber: Sendable {
    package struct Result: Sendable {
        package var from: String
        package var target: AgentPB.ProbeTarget
        package var handshake: AgentPB.Handshake

        package init(from: String, target: AgentPB.ProbeTarget, handshake: AgentPB.Handshake) {
            (self.from, self.target, self.handshake) = (from, target, handshake)
        }

        /// For a peer port that has accepted the connection, but not the handshake.
        package func sourceAdvice(_ cluster: String) -> String {
            "members accept \(from) only from its advertised address. If `journalctl -u covey-server@\(cluster)` on \(target.host) shows a "
                + "refused connection from another one, look for a virtual IP, NAT, 127.0.1.1 or an IPv6 address that is not in DNS "
                + "on \(from), or make that address its peerAddress (docs/how-to/networks.md)"
        }
    }

    /// The most targets in one request. Each needs a thread on the host.
    package static let targetsMax = 32
    /// The role of another host's agent port, which is tried with the agent's own identity.
    package static let agentRole = "agent"
    /// The role of a port on which nothing may listen yet. Only the route there and back is checked.
    package static let portRole = "port"
    /// The role of a member's peer port for a host that has no certificate for it. Only the loss of large packets is a failure.
    package static let packetsRole = "packets"

    private let agents: AgentPool
    private let inventory: Inventory

    package init(_ agents: AgentPool, _ inventory: Inventory) { (self.agents, self.inventory) = (agents, inventory) }

    /// A member's ports that use TLS. `locally` gives the address at which its own host reaches them.
    package func ports(of host: Inventory.Host, locally: Bool = false) -> [AgentPB.ProbeTarget] {
        CARole.inUse(inventory).map { role in
            AgentPB.ProbeTarget(
                host: host.name, address: locally ? inventory.localAddress(host, role) : host.address(role),
                port: UInt64(host.port(role)), role: role.rawValue, name: host.address(role))
        }
    }

    /// If the agent does not respond, all its connections count as failed.
    package func probe(from host: String, _ targets: [AgentPB.ProbeTarget]) async -> [Result] {
        var results: [Result] = []
        for start in stride(from: 0, to: targets.count, by: Self.targetsMax) {
            let batch = Array(targets[start..<min(start + Self.targetsMax, targets.count)])
            var (handshakes, failure): ([AgentPB.Handshake], String) = ([], "\(host) did not return a result for every port")
            do throws(OperationError) {
                let response: AgentPB.ProbeTLSResponse = try await agents.call(
                    host, RPC.Agent.probeTLS, AgentPB.ProbeTLSRequest(cluster: agents.cluster, targets: batch))
                handshakes = response.handshakes.map {
                    .init(
                        serial: $0.serial.reported, notAfter: $0.notAfter.bounded, failure: $0.failure.reported, cause: $0.cause,
                        roundTrip: min($0.roundTrip, 60_000_000_000))
                }
            } catch {
                failure = error.text
            }
            if handshakes.count != batch.count { handshakes = batch.map { _ in AgentPB.Handshake(failure: failure) } }
            results += zip(batch, handshakes).map { Result(from: host, target: $0, handshake: $1) }
        }
        return results
    }

    /// Connects from every host to the others' agents, and to the ports that their members use or will use.
    package func probePorts(_ hosts: [Inventory.Host]) async -> [Result] {
        await probe(among: hosts) { host in
            [AgentPB.ProbeTarget(host: host.name, address: host.address, port: UInt64(host.instance.agentPort), role: Self.agentRole)]
                + Self.routes(to: host)
        }
    }

    /// The ports of the host's member, on which nothing needs to listen.
    package static func routes(to host: Inventory.Host) -> [AgentPB.ProbeTarget] {
        [CARole.client, .peer].map {
            AgentPB.ProbeTarget(host: host.name, address: host.address($0), port: UInt64(host.port($0)), role: portRole)
        }
    }

    /// Connects from every host to both ports of the other members, with its member's certificates.
    package func probeTLS(among hosts: [Inventory.Host]) async -> [Result] { await probe(among: hosts) { ports(of: $0) } }

    private func probe(among hosts: [Inventory.Host], _ targets: @escaping @Sendable (Inventory.Host) -> [AgentPB.ProbeTarget]) async
        -> [Result]
    {
        await hosts.concurrentMap { from in await probe(from: from.name, hosts.filter { $0.name != from.name }.flatMap(targets)) }.flatMap {
            $0
        }
    }

    /// Tries every connection that these hosts need. A failed one is tried once more, because a host may have been busy.
    package func connectivity(members: [Inventory.Host], joining: [Inventory.Host]) async -> SafetyFacts.Connectivity {
        guard members.count + joining.count > 1 else { return SafetyFacts.Connectivity() }
        async let ports = probePorts(members + joining)
        async let packets = probePeerNetwork(from: joining, to: members)
        return await confirm(await probeTLS(among: members) + ports + packets)
    }

    /// Tries only the connections between a host without a member and the hosts of running members.
    package func probe(_ new: Inventory.Host, joining members: [Inventory.Host]) async -> [Result] {
        let all = await probePorts(members + [new]).filter { $0.from == new.name || $0.target.host == new.name }
        return all + (await probePeerNetwork(from: [new], to: members))
    }

    /// The probes of the agents' ports say nothing about large packets on a separate network for peers.
    package func probePeerNetwork(from hosts: [Inventory.Host], to members: [Inventory.Host]) async -> [Result] {
        let results = await hosts.concurrentMap { from in
            let separate = members.filter { $0.name != from.name && [$0, from].contains { $0.peerAddress != $0.address } }
            let targets = separate.map {
                AgentPB.ProbeTarget(host: $0.name, address: $0.peerAddress, port: UInt64($0.peerPort), role: Self.packetsRole)
            }
            return await probe(from: from.name, targets)
        }
        return results.joined().filter { $0.handshake.cause == .largePackets }
    }

    /// Connects to the peer ports of `members` as the members on `hosts` would, and returns the lines that explain any failure.
    package func peerProblems(from hosts: [String], to members: [Inventory.Host]) async -> [String] {
        let results = await hosts.concurrentMap { from in
            await probe(from: from, members.filter { $0.name != from }.flatMap { ports(of: $0) }.filter { $0.role == CARole.peer.rawValue })
        }
        let failed = results.joined().filter { !$0.handshake.failure.isEmpty }
        let messages = await confirm(failed).messages
        guard !messages.isEmpty else { return [] }
        let advice = [
            failed.first { $0.handshake.cause == .other }?.sourceAdvice(inventory.name),
            failed.first { $0.handshake.cause == .refused }.map { "the member on \($0.target.host) runs, so check its firewall" },
        ]
        return messages + advice.compactMap(\.self)
    }

    /// Repeats the failed attempts.
    package func confirm(_ results: [Result]) async -> SafetyFacts.Connectivity {
        var connectivity = SafetyFacts.Connectivity(tried: results.count)
        for failed in results where !failed.handshake.failure.isEmpty {
            guard let failure = await probe(from: failed.from, [failed.target]).first?.handshake.failure, !failure.isEmpty else { continue }
            connectivity.failures.append("\(failed.from) cannot reach \(failed.target.host) port \(failed.target.port): \(failure)")
        }
        return connectivity
    }
}

extension Inventory {
    /// The address at which a host reaches its own member.
    package func localAddress(_ host: Host, _ role: CARole = .client) -> String {
        let own = role == .client ? host.clientListen : host.peerListen
        let advertised = host.address(role)
        guard !own.contains(advertised), let listenAddress = own.first ?? listenAddress else { return advertised }
        guard AddressText.isWildcard(listenAddress) else { return listenAddress }
        // A connection to the peer port comes from the advertised address, and so needs its family.
        return (role == .peer && AddressText.isIP(advertised) ? advertised : listenAddress).contains(":") ? "::1" : "127.0.0.1"
    }

    /// Refuses to stop a member whose service also runs other workloads, such as a static pod of the kubelet.
    package func refuseToStop(_ names: some Sequence<String>) throws(OperationError) {
        let wanted = Set(names)
        guard engine.binary != nil, let host = hosts.first(where: { wanted.contains($0.name) && $0.isMonitoredOnly }) else { return }
        throw OperationError(
            .refused,
            text:
                "\(host.name) runs under \(host.unit ?? ""), which also runs other workloads. Covey monitors such a member but "
                + "never stops it (see docs/how-to/kubernetes.md). Change it with the tools that installed it, then run: \(Remedy.adopt)")
    }
}
