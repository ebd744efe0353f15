// Checks the manifest of a binary that the operator wants to send, before any of the binary is sent.

import AgentProtocol
import Host
import IO
import Inventory
import Protobuf
import Rules

extension AgentPB.PrepareUploadRequest: StepRequest {}

struct PrepareUploadStep: SynchronousStep {
    static let method = RPC.Agent.prepareUpload
    static let allowsAgents = true
    static func name(_ request: AgentPB.PrepareUploadRequest) -> String { "offer" }

    private let request: AuthorizedRequest<AgentPB.PrepareUploadRequest>
    let host: ManagedHost
    private var admitted: (manifest: ArtifactManifest, signer: String)?
    private var response = AgentPB.PrepareUploadResponse()

    init(_ request: AuthorizedRequest<AgentPB.PrepareUploadRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    static func check(_ request: AgentPB.PrepareUploadRequest, ofAgentApplying inventory: Inventory, _ host: ManagedHost) throws(AgentError)
    {
        try host.memberRelease.checkIsRecorded(sha256: ArtifactManifest(request.manifest)?.sha256)
    }

    mutating func alreadyDone() throws(AgentError) -> String? {
        let found = try host.memberRelease.verifyManifest(request.manifest, request.signature, request.inventory)
        admitted = found
        guard let there = try machine.perform({ try host.memberRelease.releases.intactRelease(sha256: found.manifest.sha256) }) else {
            return nil
        }
        response.release = there.name
        return "release \(there.name) is already installed"
    }

    mutating func act() throws(AgentError) -> String {
        guard let (manifest, signer) = admitted else { throw AgentError(.refused, "no release manifest has been accepted") }
        if manifest.sha256 == machine.packageDigest, request.signature.isEmpty, !signer.isEmpty {
            response.release = try host.memberRelease.installPackage().name
            return "\(response.release), from the package"
        }
        response.received = try machine.perform { () throws(ReleaseError) in
            try host.memberRelease.releases.begin(manifest, request.signature)
        }
        let by = signer.isEmpty ? "UNSIGNED, allowed by the inventory" : "signed by \(signer)"
        return "\(manifest.directoryName), \(by), \(response.received) of \(manifest.size) bytes received"
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.PrepareUploadResponse { response }
}
