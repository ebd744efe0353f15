// snapshot restore DIRECTORY: builds a new cluster's store from one surviving member, for recovery from quorum loss. The whole log is
// applied, not only the entries known to be committed, because an entry that only this member still has may have been acknowledged.
//
// The old directory is read under its lock and not changed; the work is done on a copy.

import EtcdToolSupport
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import WAL

enum RestoreFromDataDirectory {
    static func fill(
        _ site: DataDirectoryBuilder, _ path: String, wal: String?, _ founding: NewClusterRecords, _ console: UtilConsole
    ) throws(ToolError) {
        let log: ReadOnlyWAL
        if try CoveyDataDirectory.exists(path) {
            let directory = try CoveyDataDirectory(path, wal: wal)
            log = try directory.log()
            try copy(directory.data, to: site.data.store, format: site.format)
            try replay(log, path, site.data.store, console)
            // Keeps the lock until here, so that no server starts on the directory while it is being read.
            withExtendedLifetime(directory) {}
        } else {
            let directory = try EtcdImport(path, wal: wal, dropsV2Keys: true)
            log = directory.source.log
            try directory.fillStore(site.data.store, format: site.format)
            try replay(log, path, site.data.store, console)
            withExtendedLifetime(directory) {}
        }
        try applyNewCluster(site.data.store, founding)
    }

    private static func copy(_ source: DataDirectory, to copy: String, format: DataFormat) throws(ToolError) {
        let (store, file) = (source.store, "/data.mdb")
        guard try GoFileErrors.entryExists(store + file) else {
            throw ToolError(.error, "\(store)\(file) does not exist", advice: "Use another member's data, or a backup.")
        }
        // A damaged covey.json must not prevent a recovery.
        if bestEffort({ try source.storeFormat() }) ?? .newest > format {
            do throws(StoreError) { return try StoreCopy.write(store, to: copy, format: format) } catch {
                throw ToolError(.error, "\(error)")
            }
        }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(copy) }
        try GoFileErrors.copy(store + file, to: copy + file)
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.syncDirectory(copy) }
    }

    private static func replay(_ log: ReadOnlyWAL, _ path: String, _ store: String, _ console: UtilConsole) throws(ToolError) {
        let entries = try LogReplay.apply(log, upTo: log.lastIndex, to: store)
        console.info(
            "applied the member's whole log", [("path", path), ("member-id", "\(log.identity.member)")],
            json: [
                ("entries-applied", "\(entries)"), ("commit-index", "\(log.state.commit)"), ("last-index", "\(log.lastIndex)"),
            ])
    }

    private static func applyNewCluster(_ path: String, _ founding: NewClusterRecords) throws(ToolError) {
        let store = try CoveyDataDirectory.open(path)
        let leased = founding.dropsLeases ? LeasedKeys(store.view()) : LeasedKeys()
        guard let records = founding.records(after: LatestRevisionSearch.newest(in: store.view()), deleting: leased) else {
            throw founding.bumpTooLargeError
        }
        var batch = StoreBatch(number: 1)
        if founding.dropsLeases { batch.clear(.lease) }
        batch.clear(.members)
        batch.clear(.membersRemoved)
        // A downgrade that was in progress does not carry over to the new cluster.
        batch.delete(.cluster, Bytes("downgrade".utf8))
        for record in records { batch.put(record.table, record.key, record.value, append: record.isLast) }
        store.submit(batch)
        store.waitUntilCommitted()
        if let failure = store.failure { throw ToolError(.error, "\(failure)") }
    }
}
