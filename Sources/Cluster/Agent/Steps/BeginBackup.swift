// Requests a full backup now. The step only records the request; the backup process looks for it every second.

import Backup
import Crypto
import GRPC
import Host
import JSON
import Linux
import Planner

struct BeginBackup: OrderedStep, HostStep {
    typealias Order = BackUpNow

    private let order: Authorised<Ordered<BackUpNow>>
    private let host: HostKeeper

    init(_ order: Authorised<Ordered<BackUpNow>>, _ host: HostKeeper) { (self.order, self.host) = (order, host) }

    func look() throws(GRPCStatus) -> String? {
        guard host.storedInventory(order.cluster)?.backup != nil else {
            throw GRPCStatus(.failedPrecondition, "the active inventory has no backup target (spec.backup.targets)")
        }
        guard host.backupReport(order.cluster)?.isTaking == true else {
            throw GRPCStatus(.failedPrecondition, "\(host.host.name) is not the current backup host of \(order.cluster)")
        }
        return nil
    }

    func act() throws(GRPCStatus) -> String {
        let path = host.folders.backups(order.cluster) + "/" + BackupWork.wishName
        try host.perform { () throws(SystemError) in try FileSystem.write([], to: path, mode: 0o644) }
        return "backup requested"
    }
}
