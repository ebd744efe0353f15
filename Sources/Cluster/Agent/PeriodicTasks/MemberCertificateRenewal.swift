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

struct MemberCertificateRenewal: PeriodicTask {
    let service: AgentService
    let directories: AgentPaths
    let host: String

    var issuers: CertificateIssuerClient { CertificateIssuerClient(directories: directories, host: host) }

    /// How long the ports may take to show the new certificates.
    private static let verificationTimeout: UInt64 = 30_000_000_000

    enum Job: Sendable {
        /// A switch that has not been proven comes first, because a crash may have left it.
        case verify(PendingRenewal, Inventory)
        case renew(RenewalRequest)
    }

    func due(_ hostState: HostState) -> [(key: String, job: Job)] {
        hostState.clusters.compactMap { cluster in
            if let proof = hostState.cluster(cluster).certificates.pendingRenewal() {
                return hostState.storedInventory(cluster).map { (cluster, .verify(proof, $0)) }
            }
            return hostState.cluster(cluster).certificates.dueRenewal().map { (cluster, .renew($0)) }
        }
    }

    func perform(_ job: Job) async {
        switch job {
        case .verify(let proof, let inventory): await resumeVerification(proof, inventory)
        case .renew(let job): await run(job)
        }
    }

    private func run(_ job: RenewalRequest) async {
        do throws(CertificateIssuerClient.Failure) {
            let requests = try await onHost { hostState throws(GRPCStatus) in
                try hostState.cluster(job.cluster).certificates.beginRenewal(job)
            }
            let issued = try await issuers.requestCertificates(job, requests)
            let proof = try await onHost { hostState throws(GRPCStatus) in
                try hostState.cluster(job.cluster).certificates.activateCertificates(job, issued.certificates)
            }
            try await verify(proof, job.inventory)
        } catch { await recordFailure(job.cluster, error, job.retrySeconds) }
    }

    /// Completes a renewal that a crash interrupted between the switch and its proof.
    private func resumeVerification(_ proof: PendingRenewal, _ inventory: Inventory) async {
        do throws(CertificateIssuerClient.Failure) { try await verify(proof, inventory) } catch {
            await recordFailure(proof.cluster, error, 300)
        }
    }

    private func recordFailure(_ cluster: String, _ failure: CertificateIssuerClient.Failure, _ retrySeconds: Int64) async {
        await service.host { hostState in
            let certificates = hostState.cluster(cluster).certificates
            switch failure {
            case .waiting(let text):
                certificates.renewalFailed(text, retrySeconds: 20, isWaiting: true)
            case .failed(let text):
                certificates.renewalFailed(text, retrySeconds: retrySeconds, isWaiting: false)
            }
        }
    }

    func onHost<Value: Sendable>(
        _ body: @escaping @Sendable (HostState) throws(GRPCStatus) -> Value
    ) async throws(CertificateIssuerClient.Failure) -> Value {
        let result: Result<Value, GRPCStatus> = await service.host { hostState in
            do throws(GRPCStatus) { return .success(try body(hostState)) } catch { return .failure(error) }
        }
        switch result {
        case .success(let value): return value
        case .failure(let status): throw .failed(status.message)
        }
    }

    // MARK: The proof

    private func verify(_ proof: PendingRenewal, _ inventory: Inventory) async throws(CertificateIssuerClient.Failure) {
        let active = try await onHost { hostState throws(GRPCStatus) in
            try hostState.perform { () throws(SupervisorError) in try hostState.backend.state(proof.cluster).active }
        }
        guard active == "active" || active == "activating" || active == "reloading" else {
            let evidence = "serial \(proof.serials["server"] ?? "kept"); not verified on the ports because the member is \(active)"
            return try await onHost { hostState throws(GRPCStatus) in
                try hostState.cluster(proof.cluster).certificates.endRenewal(proof, evidence, failure: nil)
            }
        }
        let end = Clock.monotonic() + Self.verificationTimeout
        var problem = await runBlocking { [self] in verificationFailure(proof, inventory) }
        while problem != nil && Clock.monotonic() < end {
            // Only the end of the agent cancels a renewal.
            try? await Task.sleep(for: .milliseconds(500))
            problem = await runBlocking { [self] in verificationFailure(proof, inventory) }
        }
        let failure = problem
        let evidence = "now serving serial \(proof.serials["server"] ?? proof.serials["peer"] ?? "")"
        try await onHost { hostState throws(GRPCStatus) in
            try hostState.cluster(proof.cluster).certificates.endRenewal(proof, evidence, failure: failure)
        }
    }

    /// Why the ports of this host's member do not show the expected certificates yet. Blocks.
    private func verificationFailure(_ proof: PendingRenewal, _ inventory: Inventory) -> String? {
        guard let me = inventory.hosts.first(where: { $0.name == host }) else { return "\(host) is not in the inventory" }
        let dialled = inventory.localAddress(me)
        for (kind, port) in [(CertificateKind.server, me.clientPort), (.peer, me.peerPort)] {
            guard let wanted = proof.serials[kind.rawValue] else { continue }
            do throws(HandshakeProbe.Failure) {
                let probe = HandshakeProbe.of(kind.ca, directories.tls(proof.cluster))
                let shown = Hexadecimal.encode(try probe.handshake(dialled, port, name: me.address, confirmed: true).serial)
                if shown != wanted { return "port \(port) presents serial \(shown), expected \(wanted)" }
            } catch { return "port \(port): \(error)" }
        }
        return nil
    }
}

extension HandshakeProbe {
    /// Makes handshakes as the member with this folder would.
    static func of(_ role: CARole, _ directory: String) -> HandshakeProbe {
        HandshakeProbe(
            trustedCA: "\(directory)/\(role.bundle)", certificate: "\(directory)/\(role.rawValue).crt",
            key: "\(directory)/\(role.rawValue).key")
    }
}

extension ConnectivityCheck {
    /// Makes handshakes from this host with its member's certificates, or the agent's own. The results are in the order of the
    /// edges.
    static func probeAll(_ targets: [AgentPB.ProbeTarget], _ directories: AgentPaths, _ cluster: String) async -> [AgentPB.Handshake] {
        await probeAll(targets) { target in
            if target.role == agent {
                return HandshakeProbe(
                    trustedCA: directories.ca, certificate: directories.certificate, key: directories.key, usesHTTP2: true)
            }
            guard let role = CARole(rawValue: target.role) else { return nil }
            return HandshakeProbe.of(role, directories.tls(cluster))
        }
    }
}
