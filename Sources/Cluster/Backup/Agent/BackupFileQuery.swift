// Lists and reads the backups in a directory of this host, which the operator's machine cannot reach. They are signed, so the caller
// need not trust this host.

import AgentProtocol
import BackupModel
import BackupTargets
import Host
import IO
import Primitives
import Protobuf
import Rules

enum BackupFileQuery: AgentQuery {
    typealias Response = AgentPB.GetBackupFilesResponse

    static let method = RPC.Agent.getBackupFiles
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.GetBackupFilesRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.GetBackupFilesResponse
    {
        let targets = try await agent.run { host throws(AgentError) in host.machine.renderedInventory?.backup?.targets ?? [] }
        guard case .directory(let path)? = targets.first(where: { $0.name == request.target })?.location else {
            return Response(exists: false)
        }
        return try await agent.runtime.offload { Result { () throws(AgentError) in try read(request, DirectoryTarget(path)) } }.get()
    }

    private static func read(_ request: AgentPB.GetBackupFilesRequest, _ target: DirectoryTarget) throws(AgentError) -> Response {
        let isBackupFile = BackupObjectName(request.name) != nil && OperatorBundleFile.isRelative(request.name)
        guard request.lists || isBackupFile && (0..<1 << 60).contains(request.offset) else {
            throw AgentError(.invalidRequest, "\(request.name.reported) is not a backup file")
        }
        do throws(TargetError) {
            guard request.lists else {
                return Response(exists: true, data: try target.read(request.name, at: request.offset, count: Response.chunkBytes))
            }
            let page = try target.list(request.name).lazy.filter { $0.name > request.after && BackupObjectName($0.name) != nil }
            return Response(exists: true, files: page.prefix(Response.pageFiles).map { .init(name: $0.name, bytes: $0.bytes) })
        } catch {
            guard error.kind == .missing || error.kind == .setup else { throw AgentError(.failed, error.what) }
            return Response(exists: false)
        }
    }
}
