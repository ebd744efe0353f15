// Receives a chunk of a binary that was offered, or of a backup that is expected. The file has no final name yet, and the step
// that gives it one checks the whole file.

import AgentProtocol
import Host
import IO
import Inventory
import Protobuf
import Rules

extension AgentPB.UploadReleaseRequest: StepRequest {}

struct UploadChunkStep: SynchronousStep {
    static let method = RPC.Agent.uploadRelease
    static let isRecorded = false
    static let allowsAgents = true
    static func name(_ request: AgentPB.UploadReleaseRequest) -> String { "upload" }

    private let request: AuthorizedRequest<AgentPB.UploadReleaseRequest>
    let host: ManagedHost
    private var received: UInt64 = 0

    init(_ request: AuthorizedRequest<AgentPB.UploadReleaseRequest>, _ host: ManagedHost) { (self.request, self.host) = (request, host) }

    static func check(_ request: AgentPB.UploadReleaseRequest, ofAgentApplying inventory: Inventory, _ host: ManagedHost) throws(AgentError)
    {
        try host.memberRelease.checkIsRecorded(sha256: request.sha256)
    }

    mutating func act() throws(AgentError) -> String {
        if let size = try machine.appendBackupChunk(request.request) {
            received = size
            return ""
        }
        received = try machine.perform { () throws(ReleaseError) in
            try host.memberRelease.releases.append(request.sha256, at: request.offset, request.data)
        }
        machine.crashPoint("upload/acted")
        return ""
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.UploadReleaseResponse { .init(received: received) }
}
