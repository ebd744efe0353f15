// Finds out whose backups a target has. Only the hosts are sure to have its credentials.

import AgentProtocol
import Backup
import BackupModel
import BackupTargets
import Host
import Inventory
import Protobuf
import Rules

enum BackupWriterQuery: AgentQuery {
    static let method = RPC.Agent.findBackupWriter
    static let access = RequestAccess.operators

    static func respond(_ request: AgentPB.FindBackupWriterRequest, _ caller: Caller, _ agent: HostActor) async throws(AgentError)
        -> AgentPB.FindBackupWriterResponse
    {
        let disk = agent.environment.disk
        let result = await agent.runtime.offload {
            Result { () -> BackupManifest? in
                let inventory = try InventoryDocument(parsing: request.inventory).inventory
                guard let settings = inventory.backup?.targets.first(where: { $0.name == request.target }) else {
                    throw AgentError(.invalidRequest, "the inventory has no such target")
                }
                // The directory is created when the inventory is applied.
                if case .directory(let path) = settings.location, try !disk.exists(path) { return nil }
                let archive = BackupArchive(try BackupTargetFactory.open(settings), BackupTrust(cas: [], acceptsUnsigned: true))
                return try archive.listing(of: inventory.name, uid: nil).manifests.max { $0.taken < $1.taken }
            }
        }
        do {
            let newest = try result.get()
            return .init(clusterId: newest?.name.timeline.id ?? 0, uid: newest?.uid ?? "")
        } catch { throw AgentError(.failed, "\(error)") }
    }
}
