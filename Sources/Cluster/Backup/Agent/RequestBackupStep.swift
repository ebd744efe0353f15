// Requests a full backup now, by creating a file that the backup worker checks every second.

import AgentProtocol
import Backup
import Host
import Linux
import Protobuf
import Rules

extension AgentPB.RequestBackupRequest: StepRequest {}

struct RequestBackupStep: SynchronousStep {
    static let method = RPC.Agent.requestBackup
    static func name(_ request: AgentPB.RequestBackupRequest) -> String { "backup" }

    private let request: AuthorizedRequest<AgentPB.RequestBackupRequest>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<AgentPB.RequestBackupRequest>, _ host: ManagedHost) {
        (self.request, self.host) = (request, host)
    }

    func alreadyDone() throws(AgentError) -> String? {
        guard machine.renderedInventory?.backup != nil else {
            throw AgentError(.refused, "the active inventory has no backup target (spec.backup.targets)")
        }
        return nil
    }

    func act() throws(AgentError) -> String {
        // After a CA rotation or an eviction, the backup must be signed with new credentials.
        BackupWorkerSupervisor(host).update()
        let path = machine.paths.backups + "/" + BackupRunner.requestFileName
        let content = BackupRunner.Request(number: request.number, pins: request.pins).bytes
        try machine.perform { () throws(SystemError) in try machine.disk.write(content, to: path, mode: 0o644) }
        return "backup requested"
    }
}
