// Requests a full backup now. The step only records the request; the backup process looks for it every second.

import Backup
import Crypto
import GRPC
import Host
import JSON
import Linux
import Planner

struct RequestBackupStep: JSONCommandStep, HostStep {
    typealias Order = BackupNowCommand

    private let order: AuthorizedRequest<CommandRequest<BackupNowCommand>>
    private let host: HostState

    init(_ order: AuthorizedRequest<CommandRequest<BackupNowCommand>>, _ host: HostState) { (self.order, self.host) = (order, host) }

    func alreadyDone() throws(GRPCStatus) -> String? {
        guard host.storedInventory(order.cluster)?.backup != nil else {
            throw GRPCStatus(.failedPrecondition, "the active inventory has no backup target (spec.backup.targets)")
        }
        guard try host.perform({ try host.backupReport(order.cluster) })?.isTaking == true else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) is not the current backup host of \(order.cluster)")
        }
        return nil
    }

    func act() throws(GRPCStatus) -> String {
        let path = host.directories.backups(order.cluster) + "/" + BackupRunner.requestFileName
        try host.perform { () throws(SystemError) in try FileSystem.write([], to: path, mode: 0o644) }
        return "backup requested"
    }
}
