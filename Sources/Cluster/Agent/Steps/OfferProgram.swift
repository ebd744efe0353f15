// Checks the manifest of a program that the operator wants to send, before any of the program is sent.

import GRPC
import Host
import Operations
import Planner
import Protobuf

extension AgentPB.OfferArtifactRequest: StepRequest {}

struct OfferProgram: HostStep {
    static let method = RPC.Agent.offerArtifact
    static func name(_ request: AgentPB.OfferArtifactRequest) -> String { "offer" }

    private let order: Authorised<AgentPB.OfferArtifactRequest>
    private let host: HostKeeper
    private var admitted: (manifest: ArtifactManifest, signer: String)?
    private var answer = AgentPB.OfferArtifactResponse()

    init(_ order: Authorised<AgentPB.OfferArtifactRequest>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    mutating func look() throws(GRPCStatus) -> String? {
        let found = try host.cluster(order.cluster).program.admit(order.manifest, order.signature, order.header)
        admitted = found
        guard let there = host.slots.slot(sha256: found.manifest.sha256), there.problem.isEmpty else { return nil }
        answer.slot = there.name
        return "release \(there.name) is already installed"
    }

    mutating func act() throws(GRPCStatus) -> String {
        guard let (manifest, signer) = admitted else { throw GRPCStatus(.failedPrecondition, "no binary was offered") }
        answer.received = try host.perform { () throws(SlotFailure) in try host.slots.begin(manifest, order.signature) }
        let by = signer.isEmpty ? "UNSIGNED, allowed by the inventory" : "signed by \(signer)"
        return "\(manifest.slot), \(by), \(answer.received) of \(manifest.size) bytes received"
    }

    func answer(isChanged: Bool, evidence: String) -> AgentPB.OfferArtifactResponse { answer }
}
