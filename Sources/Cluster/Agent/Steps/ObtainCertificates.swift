// Obtains certificates for a host that is about to become a member when no operator is present to issue them. The keys are made
// here, and this host asks the holders' agents itself, under its own name.

import GRPC
import Host
import Inventory
import Protobuf

extension AgentPB.ObtainCertificatesRequest: StepRequest {}

struct ObtainCertificates: LongHostStep {
    struct Plan: Sendable {
        var order: RenewalOrder
        var requests: [AgentPB.SigningRequestFile]
        var holders: HolderCalls
    }

    static let method = RPC.Agent.obtainCertificates
    static let isForConductors = true
    static func name(_ request: AgentPB.ObtainCertificatesRequest) -> String { "certificates" }

    private let order: Authorised<AgentPB.ObtainCertificatesRequest>
    private let host: HostKeeper
    private let hosted: HostedCluster
    private var renewal: RenewalOrder?

    init(_ order: Authorised<AgentPB.ObtainCertificatesRequest>, _ host: HostKeeper) {
        (self.order, self.host, hosted) = (order, host, host.cluster(order.cluster))
    }

    /// Valid certificates are left alone.
    mutating func look() throws(GRPCStatus) -> String? {
        let inventory = try hosted.claims.declared(order.header)
        let all = hosted.certificates.leaves(inventory)
        guard inventory.hosts.contains(where: { $0.name == host.host.name }) else {
            throw host.denied("this host is not in the inventory file")
        }
        if !order.isForced && all.allSatisfy({ $0.problem == nil && $0.age == .fresh }) { return "already present" }
        let names = all.flatMap(\.holders)
        renewal = RenewalOrder(
            cluster: order.cluster, kinds: all.map(\.kind), holders: inventory.hosts.filter { names.contains($0.name) },
            inventory: inventory, retrySeconds: 0)
        return nil
    }

    func begin() throws(GRPCStatus) -> Plan {
        try hosted.files.makeFolder()
        let renewal = try planned()
        return Plan(
            order: renewal, requests: try hosted.certificates.beginRenewal(renewal),
            holders: HolderCalls(folders: host.folders, host: host.host.name))
    }

    static func work(_ plan: Plan) async throws(GRPCStatus) -> AgentPB.IssueCertificatesResponse {
        do throws(HolderCalls.Failure) { return try await plan.holders.ask(plan.order, plan.requests) } catch {
            throw GRPCStatus(.unavailable, "\(plan.holders.host): cannot obtain certificates: \(error)")
        }
    }

    func finish(_ issued: AgentPB.IssueCertificatesResponse) throws(GRPCStatus) -> String {
        let proof = try hosted.certificates.switchLeaves(try planned(), issued.certificates, trusted: issued.authorities)
        try hosted.generations.linkClientFiles()
        let evidence = "serial \(proof.serials["server"] ?? "")"
        // No server shows them yet. The handshakes between the members will prove them.
        try hosted.certificates.endRenewal(proof, evidence, failure: nil)
        return evidence
    }

    private func planned() throws(GRPCStatus) -> RenewalOrder {
        guard let renewal else { throw GRPCStatus(.failedPrecondition, "\(host.host.name): no certificate renewal is in progress") }
        return renewal
    }
}
