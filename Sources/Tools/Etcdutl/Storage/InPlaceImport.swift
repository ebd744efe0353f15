// Converts etcd's data directory in place, so that a Covey server continues as the same member with the same log, term and vote. etcd's
// files are kept in `DATA/member.etcd`. This happens only on request (--import-etcd-data, `covey util import --in-place`).

import Advice
import EtcdToolSupport
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import WAL

enum InPlaceImport {
    enum Outcome { case done, alreadyConverted, isEmpty }

    /// Converts the directory if it is etcd's. `objection` is called before anything is changed, and may veto that by returning a reason.
    static func run(
        _ data: DataDirectory, format: DataFormat = .newest, quotaBytes: Int? = nil, objection: (WALMemberIdentity, Membership) -> String?,
        report: (String, [(String, String)]) -> Void
    ) throws(ToolError) -> Outcome {
        let isOurs = try GoFileErrors.entryExists(data.formatFile)
        let hasDatabase = try GoFileErrors.entryExists(EtcdDataDirectory.databasePath(data.root))
        if isOurs || !hasDatabase {
            try recover(data)
            return try GoFileErrors.entryExists(data.formatFile) ? .alreadyConverted : .isEmpty
        }
        let began = Clock.monotonic()
        let lock = try DataDirectoryBuilder.onDirectory { () throws(DataDirectoryError) in try DirectoryLock(data.lockFile) }
        // Check again under the lock, because its previous holder may have completed the import.
        guard try !GoFileErrors.entryExists(data.formatFile) else { return .alreadyConverted }
        let site = try InPlaceConversion(data, .fromEtcd, lock: lock)
        let old = try EtcdImport(data.root, wal: data.wal)
        let log = old.source.log
        if let reason = objection(log.identity, try old.latestMembership()) { throw ToolError(.error, reason) }
        try checkFreeSpace(data, old.source)
        let identity = [("member-id", "\(log.identity.member)"), ("cluster-id", "\(log.identity.cluster)")]
        report(
            "taking over the data directory that etcd wrote",
            [("data-dir", data.root)] + identity + [("database-bytes", "\(old.source.database.fileBytes)")])
        try site.saveOriginal()
        let applied = try old.makeStore(data.store, format: format)
        if let quotaBytes { try checkQuota(data, quotaBytes) }
        let kept = try site.finish(as: format)
        keepLocked(old.source.database)
        report(
            "took over the data directory that etcd wrote; the old data is kept",
            [("data-dir", data.root), ("kept", kept)] + identity + old.facts(entriesApplied: applied)
                + [("took", "\((Clock.monotonic() - began) / 1_000_000)ms")])
        return .done
    }

    /// Completes or undoes a conversion that was interrupted.
    static func recover(_ data: DataDirectory) throws(ToolError) {
        guard try InPlaceConversion.hasLeftovers(data) else { return }
        let lock = try DataDirectoryBuilder.onDirectory { () throws(DataDirectoryError) in try DirectoryLock(data.lockFile) }
        try withExtendedLifetime(lock) { () throws(ToolError) in
            try InPlaceConversion.recover(data)
            if try !GoFileErrors.entryExists(data.formatFile) {
                try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.remove(data.lockFile) }
            }
        }
    }

    /// Throws unless the disk has space for the new store, estimated as the size of etcd's database, and for a copy of the WAL.
    private static func checkFreeSpace(_ data: DataDirectory, _ source: EtcdDataDirectory) throws(ToolError) {
        guard let free = DiskSpace.freeBytes(data.root) else { return }
        var neededBytes = source.database.fileBytes
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            for name in try FileSystem.names(in: data.wal) where WALSegmentName(name) != nil {
                neededBytes += try FileSystem.size(data.wal + "/" + name)
            }
        }
        let needed = UInt64(neededBytes)
        guard free < needed else { return }
        throw ToolError(
            .error, "\(data.root) has \(free >> 20) MiB free, but importing etcd's data may need \(needed >> 20) MiB",
            advice: "Free some space, or build the new directory on another disk: "
                + "\(Remedy.offline(.importIntoNewDirectory, directory: data.root))")
    }

    /// The same data can count up to twice as much as in etcd, and one member's NOSPACE alarm stops the writes of all.
    private static func checkQuota(_ data: DataDirectory, _ quotaBytes: Int) throws(ToolError) {
        let used: Int
        do throws(StoreError) { used = try LMDBStore.open(data.store).usedBytes } catch { throw ToolError(.error, "\(error)") }
        guard used > quotaBytes / 10 * 9 else { return }
        throw ToolError(
            .error, "the data would take \(used >> 20) MiB of the quota of \(quotaBytes >> 20) MiB; nothing was changed",
            advice: "Raise --quota-backend-bytes to \(2 * used) or more.")
    }

    /// Holds the database lock until this process exits. An etcd that was started in the meantime is blocked on that lock, and must stay
    /// blocked, because the log that it has already read now belongs to Covey.
    private static func keepLocked(_ database: BoltFile) { _ = unsafe Unmanaged.passRetained(database) }
}
