// Fills a new store in one go, for restore, import and bootstrap. The store is built beside its final place, synced once, and
// renamed, so a half-filled store never has the real name.

import CLMDB
import CLinux
import Formats
import Glibc
import Linux
import MVCC
import Primitives

@safe package final class StoreBulkLoader {
    private let path: String
    private let building: String
    private var environment: LMDBEnvironment?
    @safe private var txn: OpaquePointer?
    private var pendingChanges = 0
    private var pendingBytes = 0
    /// The most bytes written in one transaction. They must fit into LMDB's memory map, which is kept at least half free.
    private let bytesPerCommit: Int

    /// The most changes in one transaction, because LMDB keeps its pages in memory.
    private static let changesPerCommit = 20_000

    /// Starts building a store at `path`, which must not exist.
    package init(_ path: String, format: DataFormat = .newest, mapBytes: Int = StoreOptions().mapBytes) throws(StoreError) {
        self.path = path
        bytesPerCommit = min(64 << 20, mapBytes / 16)
        building = path + ".tmp"
        if try onFiles({ () throws(SystemError) in try FileSystem.exists(path) }) { throw .exists(path: path) }
        StoreBulkLoader.remove(building)
        guard try onFiles({ [building] () throws(SystemError) in try FileSystem.makeDirectory(building) }) else {
            throw .failed(call: "mkdir", path: building, code: EEXIST)
        }
        environment = try LMDBEnvironment(building, mapBytes: mapBytes, creating: true, format: format, flags: UInt32(MDB_NOSYNC))
    }

    /// Deletes an unfinished store.
    deinit {
        if let txn { unsafe mdb_txn_abort(txn) }
        if environment != nil {
            environment = nil
            StoreBulkLoader.remove(building)
        }
    }

    /// Adds a record. Set `append` only if the key is greater than all others in its table; LMDB then skips the search.
    package func put(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan, append: Bool = false) throws(StoreError) {
        guard key.byteCount > 0 else { throw .damaged(path: building, what: "a record for table \(table.bucketName) has an empty key") }
        let environment = try open()
        let txn = unsafe try transaction(environment)
        try check(unsafe environment.put(txn, table, key, value, append: append), "write", building)
        pendingChanges += 1
        pendingBytes += key.byteCount + value.byteCount
        if pendingChanges >= StoreBulkLoader.changesPerCommit || pendingBytes >= bytesPerCommit { try commit() }
    }

    package func put(_ table: StoreTable, _ key: Bytes, _ value: Bytes, append: Bool = false) throws(StoreError) {
        try put(table, key.rawSpan, value.rawSpan, append: append)
    }

    /// Syncs the store and gives it its final name.
    package func finish() throws(StoreError) {
        let environment = try open()
        try commit()
        unsafe try check(mdb_env_sync(environment.handle, 1), "sync", building)
        self.environment = nil
        try onFiles { () throws(SystemError) in
            // The lock file is not needed, because LMDB creates a new one.
            try FileSystem.remove(building + "/lock.mdb")
            try FileSystem.syncDirectory(building)
            try FileSystem.rename(building, to: path)
            try FileSystem.syncParent(of: path)
        }
    }

    private func open() throws(StoreError) -> LMDBEnvironment {
        guard let environment else { throw .failed(call: "write", path: path, code: EBADF) }
        return environment
    }

    private func transaction(_ environment: LMDBEnvironment) throws(StoreError) -> OpaquePointer {
        if let txn { return unsafe txn }
        if environment.extentBytes() > environment.mapBytes / 2 {
            let grown = try environment.grow()
            invariant(grown, "a store that is being built has no readers")
        }
        let new = unsafe try environment.begin(write: true)
        unsafe txn = new
        return unsafe new
    }

    private func commit() throws(StoreError) {
        guard let open = txn, let environment else { return }
        txn = nil
        pendingChanges = 0
        pendingBytes = 0
        unsafe try check(environment.commit(open), "commit", building)
        // Starts writeback while the next pairs arrive. The final sync reports any error.
        _ = covey_start_writeback(try environment.descriptor())
    }

    /// Removes what an interrupted load left. If that fails, creating the directory reports why.
    static func remove(_ directory: String) {
        for name in ["data.mdb", "lock.mdb"] { FileSystem.removeBestEffort(directory + "/" + name) }
        bestEffort { try FileSystem.removeEmptyDirectory(directory) }
    }
}
