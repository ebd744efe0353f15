// Renews the member's certificates without an operator. After the switch the member's ports must present them, or the old ones return.

import AgentProtocol
import Host
import IO
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

struct MemberCertificateRenewal: Controller {
    let agent: HostActor
    let transport: any AgentTransport

    /// In nanoseconds.
    private static let verificationTimeout: UInt64 = 30_000_000_000

    func runRound() async -> Duration {
        do throws(AgentError) { try await renewIfDue() } catch { await agent.run { $0.certificates.renewalFailed(error.message) } }
        return .seconds(5)
    }

    func renewIfDue() async throws(AgentError) {
        // A crash may have come between a switch and its verification.
        if let pending = await agent.run({ $0.certificates.pendingRenewal() }) { return try await verify(pending) }
        guard await !agent.run({ $0.certificates.dueKinds().isEmpty }) else { return }
        let hasPeers = await agent.run { $0.machine.knownRecord?.activeMembership?.voters.count ?? 0 > 1 }
        if let problem = RenewalRules.clockProblem(await clockOffsets(), hasPeers: hasPeers) { throw AgentError(.refused, problem) }
        let order = try await agent.run { host throws(AgentError) -> CertificateOrder? in
            guard let inventory = host.certificates.memberInventory() else { return nil }
            return try CertificateOrder(host.certificates.dueKinds(), inventory, host)
        }
        guard let order else { return }
        // A failing issuer must not prevent the renewal of the other CA's certificates.
        var obtained: [CertificateKind: ExternalCertificate] = [:]
        var failure: AgentError?
        for role in CARole.allCases {
            do throws(AgentError) { obtained.merge(try await order.obtain([role])) { $1 } } catch { failure = error }
        }
        let pending = try await agent.run { [obtained] host throws(AgentError) in try host.certificates.renewIfDue(obtained: obtained) }
        if let pending { try await verify(pending) }
        if let failure { throw failure }
    }

    /// By how many seconds this host's clock is ahead of each other host's; nil for a host that does not respond.
    private func clockOffsets() async -> [Int64?] {
        await agent.otherHosts().concurrentMap { host in
            // A host that does not respond has no vote.
            let facts: AgentPB.DescribeResponse? = try? await transport.call(
                host, RPC.Agent.describe, AgentPB.DescribeRequest(), seconds: 5, policy: .probe)
            #if PLANTED_DEFECTS
                if PlantedDefect.renewalTrustsClock.isPlanted { return 0 }
            #endif
            return facts.map { agent.runtime.now - $0.wallClock / 1_000_000_000 }
        }
    }

    private func verify(_ pending: PendingRenewal) async throws(AgentError) {
        let (paths, state, inventory, me) = try await agent.run { host throws(AgentError) in
            guard let inventory = host.machine.inventory else { throw AgentError(.refused, "\(host.machine.name) has no inventory") }
            return (host.machine.paths, try host.machine.unit().active, inventory, try host.machine.entry(in: inventory))
        }
        let serial = pending.serials["server"] ?? pending.serials["peer"] ?? "kept"
        let isRunning = ["active", "activating"].contains(state)
        let end = agent.runtime.monotonic + Self.verificationTimeout
        var problem: String?
        while isRunning {
            problem = await agent.runtime.offload { verificationFailure(pending, me, inventory, paths) }
            if problem == nil || agent.runtime.monotonic >= end { break }
            await agent.runtime.sleep(.milliseconds(500))
        }
        let evidence =
            isRunning ? "now serving serial \(serial)" : "serial \(serial); not verified on the ports because the member is \(state)"
        try await agent.run { [problem] host throws(AgentError) in try host.certificates.endRenewal(pending, evidence, failure: problem) }
    }

    /// Why the member's ports do not present the new certificates. Blocks.
    private func verificationFailure(_ pending: PendingRenewal, _ me: Inventory.Host, _ inventory: Inventory, _ paths: ClusterPaths)
        -> String?
    {
        for (kind, port) in [(CertificateKind.server, me.clientPort), (.peer, me.peerPort)] {
            guard let wanted = pending.serials[kind.rawValue] else { continue }
            do throws(HandshakeProbe.Failure) {
                let address = inventory.localAddress(me, kind.ca)
                let probe = HandshakeProbe.of(kind.ca, paths.tls, from: me).patient
                let leaf = try agent.environment.network.handshake(probe, address, port, name: me.address(kind.ca)).certificate
                if case let serial = Hexadecimal.encode(leaf.serial), serial != wanted {
                    return "port \(port) presents serial \(serial), expected \(wanted)"
                }
            } catch { return "port \(port): \(error)" }
        }
        return nil
    }
}
