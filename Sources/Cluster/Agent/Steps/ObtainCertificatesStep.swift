// Obtains certificates for a host that is about to become a member when no operator is present to issue them. The keys are made
// here, and this host asks the holders' agents itself, under its own name.

import GRPC
import Host
import Inventory
import Protobuf

extension AgentPB.ObtainCertificatesRequest: StepRequest {}

struct ObtainCertificatesStep: LongRunningStep {
    struct Plan: Sendable {
        var request: RenewalRequest
        var requests: [AgentPB.SigningRequestFile]
        var issuerClient: CertificateIssuerClient
    }

    static let method = RPC.Agent.obtainCertificates
    static let allowsCoordinators = true
    static func name(_ request: AgentPB.ObtainCertificatesRequest) -> String { "certificates" }

    private let request: AuthorizedRequest<AgentPB.ObtainCertificatesRequest>
    private let host: HostState
    private let hosted: HostedCluster
    private var renewal: RenewalRequest?

    init(_ request: AuthorizedRequest<AgentPB.ObtainCertificatesRequest>, _ host: HostState) {
        (self.request, self.host, hosted) = (request, host, host.cluster(request.cluster))
    }

    /// Valid certificates are left alone.
    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        let inventory = try hosted.operationLock.operationInventory(request.header)
        let all = hosted.certificates.leaves(inventory)
        guard inventory.hosts.contains(where: { $0.name == host.host.name }) else {
            throw host.denied("this host is not in the inventory file")
        }
        if !request.isForced && all.allSatisfy({ $0.problem == nil && $0.age == .fresh }) { return "already present" }
        let names = all.flatMap(\.issuerHosts)
        renewal = RenewalRequest(
            cluster: request.cluster, kinds: all.map(\.kind), issuerHosts: inventory.hosts.filter { names.contains($0.name) },
            inventory: inventory, retrySeconds: 0)
        return nil
    }

    func begin() throws(GRPCStatus) -> Plan {
        try hosted.files.makeDirectory()
        let renewal = try planned()
        return Plan(
            request: renewal, requests: try hosted.certificates.beginRenewal(renewal),
            issuerClient: CertificateIssuerClient(directories: host.directories, host: host.host.name))
    }

    static func work(_ plan: Plan) async throws(GRPCStatus) -> AgentPB.IssueCertificatesResponse {
        do throws(CertificateIssuerClient.Failure) {
            return try await plan.issuerClient.requestCertificates(plan.request, plan.requests)
        } catch {
            throw GRPCStatus(.unavailable, "\(plan.issuerClient.host): cannot obtain certificates: \(error)")
        }
    }

    func finish(_ issued: AgentPB.IssueCertificatesResponse) throws(GRPCStatus) -> String {
        let proof = try hosted.certificates.activateCertificates(try planned(), issued.certificates, trusted: issued.caBundles)
        try hosted.generations.linkClientFiles()
        let evidence = "serial \(proof.serials["server"] ?? "")"
        // No server shows them yet. The handshakes between the members will prove them.
        try hosted.certificates.endRenewal(proof, evidence, failure: nil)
        return evidence
    }

    private func planned() throws(GRPCStatus) -> RenewalRequest {
        guard let renewal else { throw GRPCStatus(.failedPrecondition, "\(host.host.name): no certificate renewal is in progress") }
        return renewal
    }
}
