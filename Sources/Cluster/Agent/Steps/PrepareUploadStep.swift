// Checks the manifest of a program that the operator wants to send, before any of the program is sent.

import GRPC
import Host
import Operations
import Planner
import Protobuf

extension AgentPB.PrepareUploadRequest: StepRequest {}

struct PrepareUploadStep: SynchronousStep {
    static let method = RPC.Agent.prepareUpload
    static func name(_ request: AgentPB.PrepareUploadRequest) -> String { "offer" }

    private let request: AuthorizedRequest<AgentPB.PrepareUploadRequest>
    private let host: HostState
    private var admitted: (manifest: ArtifactManifest, signer: String)?
    private var response = AgentPB.PrepareUploadResponse()

    init(_ request: AuthorizedRequest<AgentPB.PrepareUploadRequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    mutating func alreadyDone() throws(GRPCStatus) -> String? {
        let found = try host.cluster(request.cluster).memberRelease.verifyManifest(request.manifest, request.signature, request.header)
        admitted = found
        guard let there = try host.perform({ try host.releases.release(sha256: found.manifest.sha256) }), there.problem.isEmpty else {
            return nil
        }
        response.release = there.name
        return "release \(there.name) is already installed"
    }

    mutating func act() throws(GRPCStatus) -> String {
        guard let (manifest, signer) = admitted else { throw GRPCStatus(.failedPrecondition, "no release manifest has been accepted") }
        response.received = try host.perform { () throws(ReleaseError) in try host.releases.begin(manifest, request.signature) }
        let by = signer.isEmpty ? "UNSIGNED, allowed by the inventory" : "signed by \(signer)"
        return "\(manifest.directoryName), \(by), \(response.received) of \(manifest.size) bytes received"
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.PrepareUploadResponse { response }
}
