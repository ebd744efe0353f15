// Lists and reads the backups in a directory of this host, which the operator's machine cannot reach. They are signed, so the caller
// need not trust this host.

import AgentCore
import BackupModel
import BackupTargets
import ClusterIO
import Host
import JSON
import Planner
import Primitives

enum BackupFileQuery: JSONCommandQuery {
    typealias Payload = BackupFileRequest

    static func facts(_ payload: BackupFileRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError) -> JSONValue {
        let targets = try await agent.run { host throws(AgentError) in host.machine.renderedInventory?.backup?.targets ?? [] }
        guard case .directory(let path)? = targets.first(where: { $0.name == payload.target })?.location else { return .null }
        return try await agent.runtime.offload { Result { () throws(AgentError) in try respond(payload, DirectoryTarget(path)) } }.get()
    }

    private static func respond(_ request: BackupFileRequest, _ target: DirectoryTarget) throws(AgentError) -> JSONValue {
        guard request.offset == nil || BackupObjectName(request.name) != nil && OperatorBundleFile.isRelative(request.name) else {
            throw AgentError(.invalidRequest, "\(request.name.reported) is not a backup file")
        }
        do throws(TargetError) {
            if let offset = request.offset {
                return .string(Base64.encode(try target.read(request.name, at: offset, count: BackupFileRequest.chunkBytes)))
            }
            let page = try target.list(request.name).lazy.filter { $0.name > request.after && BackupObjectName($0.name) != nil }
            return .object(page.prefix(BackupFileRequest.pageFiles).map { .init($0.name, .number($0.bytes)) })
        } catch {
            guard error.kind == .missing || error.kind == .setup else { throw AgentError(.failed, error.what) }
            return .null
        }
    }
}
