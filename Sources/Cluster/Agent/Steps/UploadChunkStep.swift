// Receives a piece of a program that was offered, or of a backup that is expected. The file has no final name yet, and the step
// that gives it one checks the whole file.

import GRPC
import Host
import Operations
import Protobuf

extension AgentPB.UploadReleaseRequest: StepRequest {}

struct UploadChunkStep: HostStep {
    static let method = RPC.Agent.uploadRelease
    static let isRecorded = false
    static func name(_ request: AgentPB.UploadReleaseRequest) -> String { "upload" }

    private let order: AuthorizedRequest<AgentPB.UploadReleaseRequest>
    private let host: HostState
    private var received: UInt64 = 0

    init(_ order: AuthorizedRequest<AgentPB.UploadReleaseRequest>, _ host: HostState) { (self.order, self.host) = (order, host) }

    mutating func act() throws(GRPCStatus) -> String {
        if let size = try host.appendBackupChunk(order.request, order.cluster) {
            received = size
            return ""
        }
        received = try host.perform { () throws(ReleaseError) in
            try host.releases.append(order.sha256, at: order.offset, order.data)
        }
        host.crashPoint("upload/acted")
        return ""
    }

    func makeResponse(isChanged: Bool, evidence: String) -> AgentPB.UploadReleaseResponse { .init(received: received) }
}
