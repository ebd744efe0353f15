// Receives a piece of a program that was offered, or of a backup that is expected. The file has no final name yet, and the step
// that gives it one checks the whole file.

import GRPC
import Host
import Operations
import Protobuf

extension AgentPB.UploadReleaseRequest: StepRequest {}

struct UploadChunkStep: SynchronousStep {
    static let method = RPC.Agent.uploadRelease
    static let isRecorded = false
    static func name(_ request: AgentPB.UploadReleaseRequest) -> String { "upload" }

    private let request: AuthorizedRequest<AgentPB.UploadReleaseRequest>
    private let host: HostState
    private var received: UInt64 = 0

    init(_ request: AuthorizedRequest<AgentPB.UploadReleaseRequest>, _ host: HostState) { (self.request, self.host) = (request, host) }

    mutating func act() throws(GRPCStatus) -> String {
        if let size = try host.appendBackupChunk(request.request, request.cluster) {
            received = size
            return ""
        }
        received = try host.perform { () throws(ReleaseError) in
            try host.releases.append(request.sha256, at: request.offset, request.data)
        }
        host.crashPoint("upload/acted")
        return ""
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.UploadReleaseResponse { .init(received: received) }
}
