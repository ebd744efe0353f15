// Checks the manifest of a program that the operator wants to send, before any of the program is sent.

import GRPC
import Host
import Operations
import Planner
import Protobuf

extension AgentPB.OfferArtifactRequest: StepRequest {}

struct OfferReleaseStep: HostStep {
    static let method = RPC.Agent.offerArtifact
    static func name(_ request: AgentPB.OfferArtifactRequest) -> String { "offer" }

    private let order: AuthorizedRequest<AgentPB.OfferArtifactRequest>
    private let host: HostState
    private var admitted: (manifest: ArtifactManifest, signer: String)?
    private var response = AgentPB.OfferArtifactResponse()

    init(_ order: AuthorizedRequest<AgentPB.OfferArtifactRequest>, _ host: HostState) { (self.order, self.host) = (order, host) }

    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        let found = try host.cluster(order.cluster).memberRelease.verifyManifest(order.manifest, order.signature, order.header)
        admitted = found
        guard let there = try host.perform({ try host.releases.slot(sha256: found.manifest.sha256) }), there.problem.isEmpty else {
            return nil
        }
        response.slot = there.name
        return "release \(there.name) is already installed"
    }

    mutating func act() throws(GRPCStatus) -> String {
        guard let (manifest, signer) = admitted else { throw GRPCStatus(.failedPrecondition, "no binary was offered") }
        response.received = try host.perform { () throws(ReleaseError) in try host.releases.begin(manifest, order.signature) }
        let by = signer.isEmpty ? "UNSIGNED, allowed by the inventory" : "signed by \(signer)"
        return "\(manifest.slot), \(by), \(response.received) of \(manifest.size) bytes received"
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.OfferArtifactResponse { response }
}
