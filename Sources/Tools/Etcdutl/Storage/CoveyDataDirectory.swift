// A locked Covey data directory whose member is stopped. Every offline command except `inspect` opens its directory through this type. A
// damaged store is refused, because data copied from damaged records would get valid checksums.

import Advice
import EtcdToolSupport
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import WAL

struct CoveyDataDirectory {
    let data: DataDirectory
    let lock: DirectoryLock

    static func exists(_ path: String) throws(ToolError) -> Bool { try GoFileErrors.entryExists(DataDirectory(path).formatFile) }

    static let restoreAdvice =
        "rebuild the member from the others (\(Remedy.rebuild(host: "HOST"))), or restore a backup (\(Remedy.restore))"

    init(_ path: String, wal: String? = nil) throws(ToolError) {
        try self.init(unexamined: path, wal: wal)
        // A missing store is not an error here. The caller reports it when it opens the store.
        if try GoFileErrors.entryExists(data.store + "/data.mdb") { try requireIntactStore() }
    }

    /// Skips the integrity check. Only for commands that handle damage themselves, or do not read the store.
    init(unexamined path: String, wal: String? = nil) throws(ToolError) {
        data = DataDirectory(path, wal: wal)
        guard try GoFileErrors.entryExists(data.formatFile) else {
            let isEtcds = try GoFileErrors.entryExists(EtcdDataDirectory.databasePath(path))
            throw ToolError(
                .error, "\(path) is not a data directory of Covey" + (isEtcds ? "; it was written by etcd" : ""),
                advice: isEtcds ? "See `covey util import --help`." : "Specify the directory that the server uses as --data-dir.")
        }
        let file = data.lockFile
        lock = try DataDirectoryBuilder.onDirectory { () throws(DataDirectoryError) in try DirectoryLock(file) }
    }

    /// Verifies the whole store. It does not use LMDB, which may crash on damaged pages.
    @discardableResult
    func requireIntactStore() throws(ToolError) -> StoreDamageReport {
        let findings = StoreVerifier.run(data.store)
        if findings.isGood { return findings }
        let review = Remedy.offline(.acceptDamage, directory: data.root)
        let accept = findings.unacceptable == nil ? ", or review the damaged keys with: \(review)" : "."
        throw ToolError(
            .error, "\(data.store) is damaged: \(findings.summary)",
            advice: "Start the member: it repairs itself from the others. If that is not possible, " + Self.restoreAdvice + accept)
    }

    func log() throws(ToolError) -> ReadOnlyWAL { try ReadOnlyWAL(wal: data.wal, snap: data.snap) }

    func store() throws(ToolError) -> LMDBStore { try CoveyDataDirectory.open(data.store) }

    /// The store's last entry. Throws if the log does not continue from there.
    func appliedIndex(of store: LMDBStore, continuedBy log: ReadOnlyWAL) throws(ToolError) -> LogIndex {
        let applied = StateMachine.appliedIndex(in: store.view())
        guard applied < log.snapshotIndex else { return applied }
        throw ToolError(
            .error, "the store is at entry \(applied), before the snapshot at \(log.snapshotIndex)",
            advice: DataFormat.adviceAfterEtcd
                + " Otherwise a received snapshot is not installed yet: start the member once, stop it, and try again.")
    }

    static func open(_ path: String) throws(ToolError) -> LMDBStore {
        do throws(StoreError) { return try LMDBStore.open(path) } catch {
            guard case .missing(let file) = error else { throw ToolError(.error, "\(error)") }
            throw ToolError(
                .error, "\(file) does not exist",
                advice: "If the member stopped while it installed a snapshot, start it once. Otherwise, \(restoreAdvice).")
        }
    }
}
