// Requests a full backup now, by creating a file that the backup worker checks every second.

import AgentCore
import Backup
import Host
import Linux
import Planner

struct RequestBackupStep: JSONCommandStep, SynchronousStep {
    typealias Payload = BackupNowCommand

    private let request: AuthorizedRequest<CommandRequest<BackupNowCommand>>
    let host: ManagedHost

    init(_ request: AuthorizedRequest<CommandRequest<BackupNowCommand>>, _ host: ManagedHost) {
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
        BackupWorkerSupervisor(machine: machine).update()
        let path = machine.paths.backups + "/" + BackupRunner.requestFileName
        let content = BackupRunner.Request(number: request.payload().number, pins: request.payload().pins).bytes
        try machine.perform { () throws(SystemError) in try machine.disk.write(content, to: path, mode: 0o644) }
        return "backup requested"
    }
}
