// Requests a full backup now. The step only records the request; the backup process looks for it every second.

import Backup
import Crypto
import GRPC
import Host
import JSON
import Linux
import Planner

struct RequestBackupStep: JSONCommandStep, SynchronousStep {
    typealias Payload = BackupNowCommand

    private let request: AuthorizedRequest<CommandRequest<BackupNowCommand>>
    private let host: HostState

    init(_ request: AuthorizedRequest<CommandRequest<BackupNowCommand>>, _ host: HostState) { (self.request, self.host) = (request, host) }

    func alreadyDone() throws(GRPCStatus) -> String? {
        guard host.storedInventory(request.cluster)?.backup != nil else {
            throw GRPCStatus(.failedPrecondition, "the active inventory has no backup target (spec.backup.targets)")
        }
        guard try host.currentBackupReport(request.cluster)?.isTaking == true else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) is not the current backup host of \(request.cluster)")
        }
        return nil
    }

    func act() throws(GRPCStatus) -> String {
        let path = host.directories.backups(request.cluster) + "/" + BackupRunner.requestFileName
        try host.perform { () throws(SystemError) in try FileSystem.write([], to: path, mode: 0o644) }
        return "backup requested"
    }
}
