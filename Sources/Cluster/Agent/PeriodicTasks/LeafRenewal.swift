// Renews the certificates of this host's member without an operator, one at a time. The keys are made here, a holder's agent issues
// the certificates, and after the switch the member's ports must show them. Every part that touches the host runs on the host's
// thread.

import Certificates
import GRPC
import Host
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Protobuf

struct LeafRenewal: RegularWork {
    let service: AgentService
    let folders: AgentFolders
    let host: String

    var holders: HolderCalls { HolderCalls(folders: folders, host: host) }

    /// How long the ports may take to show the new certificates.
    private static let proofNanoseconds: UInt64 = 30_000_000_000

    enum Order: Sendable {
        /// A switch that has not been proven comes first, because a crash may have left it.
        case prove(LeafProof, Inventory)
        case renew(RenewalOrder)
    }

    func due(_ keeper: HostKeeper) -> [(key: String, order: Order)] {
        keeper.clusters.compactMap { cluster in
            if let proof = keeper.cluster(cluster).certificates.openProof() {
                return keeper.storedInventory(cluster).map { (cluster, .prove(proof, $0)) }
            }
            return keeper.cluster(cluster).certificates.renewalOrder().map { (cluster, .renew($0)) }
        }
    }

    func carryOut(_ order: Order) async {
        switch order {
        case .prove(let proof, let inventory): await goOn(proof, inventory)
        case .renew(let order): await run(order)
        }
    }

    private func run(_ order: RenewalOrder) async {
        do throws(HolderCalls.Failure) {
            let requests = try await onHost { keeper throws(GRPCStatus) in
                try keeper.cluster(order.cluster).certificates.beginRenewal(order)
            }
            let issued = try await holders.ask(order, requests)
            let proof = try await onHost { keeper throws(GRPCStatus) in
                try keeper.cluster(order.cluster).certificates.switchLeaves(order, issued.certificates)
            }
            try await prove(proof, order.inventory)
        } catch { await tell(order.cluster, error, order.retrySeconds) }
    }

    /// Completes a renewal that a crash interrupted between the switch and its proof.
    private func goOn(_ proof: LeafProof, _ inventory: Inventory) async {
        do throws(HolderCalls.Failure) { try await prove(proof, inventory) } catch { await tell(proof.cluster, error, 300) }
    }

    private func tell(_ cluster: String, _ failure: HolderCalls.Failure, _ retrySeconds: Int64) async {
        await service.host { keeper in
            let certificates = keeper.cluster(cluster).certificates
            switch failure {
            case .waiting(let text):
                certificates.renewalFailed(text, retrySeconds: 20, isWaiting: true)
            case .failed(let text):
                certificates.renewalFailed(text, retrySeconds: retrySeconds, isWaiting: false)
            }
        }
    }

    func onHost<Value: Sendable>(
        _ body: @escaping @Sendable (HostKeeper) throws(GRPCStatus) -> Value
    ) async throws(HolderCalls.Failure) -> Value {
        let result: Result<Value, GRPCStatus> = await service.host { keeper in
            do throws(GRPCStatus) { return .success(try body(keeper)) } catch { return .failure(error) }
        }
        switch result {
        case .success(let value): return value
        case .failure(let status): throw .failed(status.message)
        }
    }

    // MARK: The proof

    private func prove(_ proof: LeafProof, _ inventory: Inventory) async throws(HolderCalls.Failure) {
        let active = try await onHost { keeper throws(GRPCStatus) in
            try keeper.perform { () throws(BackendError) in try keeper.backend.state(proof.cluster).active }
        }
        guard active == "active" || active == "activating" || active == "reloading" else {
            let evidence = "serial \(proof.serials["server"] ?? "kept"); not verified on the ports because the member is \(active)"
            return try await onHost { keeper throws(GRPCStatus) in
                try keeper.cluster(proof.cluster).certificates.endRenewal(proof, evidence, failure: nil)
            }
        }
        let end = Clock.monotonic() + Self.proofNanoseconds
        var problem = await onOwnThread { [self] in unproven(proof, inventory) }
        while problem != nil && Clock.monotonic() < end {
            // Only the end of the agent cancels a renewal.
            try? await Task.sleep(for: .milliseconds(500))
            problem = await onOwnThread { [self] in unproven(proof, inventory) }
        }
        let failure = problem
        let evidence = "now serving serial \(proof.serials["server"] ?? proof.serials["peer"] ?? "")"
        try await onHost { keeper throws(GRPCStatus) in
            try keeper.cluster(proof.cluster).certificates.endRenewal(proof, evidence, failure: failure)
        }
    }

    /// Why the ports of this host's member do not show the expected certificates yet. Blocks.
    private func unproven(_ proof: LeafProof, _ inventory: Inventory) -> String? {
        guard let me = inventory.hosts.first(where: { $0.name == host }) else { return "\(host) is not in the inventory" }
        let dialled = inventory.dialledLocally(me)
        for (kind, port) in [(LeafKind.server, me.clientPort), (.peer, me.peerPort)] {
            guard let wanted = proof.serials[kind.rawValue] else { continue }
            do throws(HandshakeProbe.Failure) {
                let probe = HandshakeProbe.of(kind.authority, folders.tls(proof.cluster))
                let shown = Hexadecimal.encode(try probe.shake(dialled, port, name: me.address, confirmed: true).serial)
                if shown != wanted { return "port \(port) presents serial \(shown), expected \(wanted)" }
            } catch { return "port \(port): \(error)" }
        }
        return nil
    }
}

extension HandshakeProbe {
    /// Makes handshakes as the member with this folder would.
    static func of(_ role: AuthorityRole, _ folder: String) -> HandshakeProbe {
        HandshakeProbe(
            trustedCA: "\(folder)/\(role.bundle)", certificate: "\(folder)/\(role.rawValue).crt",
            key: "\(folder)/\(role.rawValue).key")
    }
}

extension EdgeCheck {
    /// Makes handshakes from this host with its member's certificates, or the agent's own. The results are in the order of the
    /// edges.
    static func shake(_ edges: [AgentPB.Edge], _ folders: AgentFolders, _ cluster: String) async -> [AgentPB.Handshake] {
        await shake(edges) { edge in
            if edge.role == agent {
                return HandshakeProbe(
                    trustedCA: folders.authority, certificate: folders.certificate, key: folders.key, speaksHTTP2: true)
            }
            guard let role = AuthorityRole(rawValue: edge.role) else { return nil }
            return HandshakeProbe.of(role, folders.tls(cluster))
        }
    }
}
