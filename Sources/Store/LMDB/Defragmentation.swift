// Online defragmentation (docs/adr/0025-online-defragmentation.md). The store's thread copies the records into a new file, one slice
// between two commits, and finally renames the copy over `data.mdb`.
//
// After each slice the copy equals the committed store for all keys before `position`. Until the rename nothing refers to the copy, so
// a crash or an error leaves the store as it was.

import CLMDB
import Formats
import Glibc
import Linux
import MVCC
import Primitives

package enum DefragmentationError: Error, Equatable, Sendable, CustomStringConvertible {
    case notEnoughSpace(freeBytes: UInt64, neededBytes: UInt64)
    /// The store was closed or replaced by a snapshot.
    case cancelled
    /// The copy failed and was removed. The store continues with its old file.
    case copyFailed(StoreError)
    /// The store has stopped and commits nothing more.
    case storeFailed(StoreError)

    package var description: String {
        switch self {
        case .notEnoughSpace(let free, let needed):
            "defragmentation needs \(needed) bytes of free disk space to continue, and \(free) are left. The store is unchanged; "
                + "free some space and try again."
        case .cancelled: "defragmentation was cancelled because the store was closed or replaced"
        case .copyFailed(let error): "defragmentation failed: \(error.cause). The store is unchanged."
        case .storeFailed(let error): "defragmentation failed: \(error)"
        }
    }
}

/// One run of online defragmentation. Used only on the store's thread. If it is released before `replaceSource`, the copy is deleted.
final class Defragmentation {
    private static let copyFile = "defrag.mdb"
    /// The lock file of the copy. LMDB derives this name from the data file's.
    private static let copyLockFile = copyFile + "-lock"
    /// The free disk space that the copy must leave for normal commits and a 64 MB WAL segment, because ENOSPC there stops the member.
    private static let reservedBytesMax = 128 << 20
    private static let reservedBytesMin = 1 << 20

    let copy: LMDBEnvironment
    private let source: LMDBEnvironment
    private let sliceBytes: Int
    /// The next record to copy; nil when all tables are copied.
    private var position: (table: StoreTable, key: Bytes)? = (StoreTable.allCases[0], [])
    /// Batches committed to the source since the last slice was copied. They still have to be applied to the copy.
    private var missed: [StoreBatch] = []

    init(_ source: LMDBEnvironment, sliceBytes: Int) throws(DefragmentationError) {
        self.source = source
        self.sliceBytes = sliceBytes
        try Defragmentation.checkSpace(source)
        do throws(StoreError) {
            try Defragmentation.removeCopy(in: source.path)
            copy = try LMDBEnvironment(
                source.path, mapBytes: source.mapBytes, creating: true, format: source.writer.format, damage: source.damage,
                fileName: Defragmentation.copyFile)
        } catch {
            // Ignore a cleanup failure and report the original error. The next defragmentation or startup removes any leftover files.
            try? Defragmentation.removeCopy(in: source.path)
            throw .copyFailed(error)
        }
    }

    // If removing the copy fails, the next defragmentation or startup tries again and reports the error.
    deinit { try? Defragmentation.removeCopy(in: source.path) }

    /// Removes the files of an unfinished defragmentation.
    static func removeCopy(in directory: String) throws(StoreError) {
        for path in [directory + "/" + copyFile, directory + "/" + copyLockFile] {
            try onFiles { () throws(SystemError) in try FileSystem.remove(path) }
        }
    }

    /// Must be called with every batch that the source commits.
    func sourceCommitted(_ batches: [StoreBatch]) { missed += batches }

    // MARK: Copying

    /// Copies one slice and syncs it. Returns true when the copy is complete; nothing may be committed to the source after that.
    func copySlice(index: SavedKeyIndexMetadata.State) throws(DefragmentationError) -> Bool {
        try Defragmentation.checkSpace(source)
        copy.writer.format = source.writer.format
        // Raise the budget by twice the bytes written since the last slice, so that the copy finishes under any write load.
        let budget = sliceBytes + 2 * missed.reduce(0) { $0 + $1.memoryBytes }
        do throws(StoreError) {
            if case .fail(let errno) = Failpoint.storeDefragCopy.hit() { throw .failed(call: "write", path: copyPath, code: errno) }
            while copy.mapBytes < max(source.mapBytes, 2 * source.extentBytes()) {
                let hasGrown = try copy.grow()
                invariant(hasGrown, "the copy has no readers before it replaces the store")
            }
            let txn = unsafe try copy.begin(write: true)
            do throws(StoreError) {
                unsafe try applyMissed(txn)
                unsafe try copyRecords(txn, budget: budget)
                if position == nil { unsafe try complete(txn, index: index) }
            } catch {
                unsafe mdb_txn_abort(txn)
                throw error
            }
            try check(unsafe copy.commit(txn), "commit", copyPath)
        } catch { throw .copyFailed(error) }
        return position == nil
    }

    /// The size of the copy so far, without compression.
    var copiedBytes: Int { copy.extentBytes() + (copy.writer.savings?.bytes ?? 0) }

    private var copyPath: String { source.path + "/" + Defragmentation.copyFile }

    /// Throws if free disk space is below the reserve. The reserve is smaller for a small store, so that it can be defragmented on a nearly
    /// full disk.
    private static func checkSpace(_ source: LMDBEnvironment) throws(DefragmentationError) {
        // Some file systems do not report their free space. Skip the check there; a full disk then fails a write with ENOSPC.
        guard let free = DiskSpace.freeBytes(source.path) else { return }
        let used: Int
        do throws(StoreError) {
            let reader = try source.acquireReader()
            used = unsafe source.usedBytes(reader.txn)
            source.release(reader)
        } catch { throw .copyFailed(error) }
        let needed = UInt64(min(reservedBytesMax, reservedBytesMin + 2 * used))
        if free < needed { throw .notEnoughSpace(freeBytes: free, neededBytes: needed) }
    }

    /// Applies recent commits to the keys that are already in the copy. The other keys will be copied later, with those changes included.
    private func applyMissed(_ txn: OpaquePointer) throws(StoreError) {
        for batch in missed {
            let bytes = batch.bytes.rawSpan
            for operation in batch.operations {
                var code = MDB_SUCCESS
                switch operation {
                case .put(let table, let key, let value, let append):
                    guard isCopied(table, bytes.extracting(key)) else { continue }
                    code = unsafe copy.put(txn, table, bytes.extracting(key), bytes.extracting(value), append: append)
                case .delete(let table, let key):
                    guard isCopied(table, bytes.extracting(key)) else { continue }
                    code = unsafe copy.delete(txn, table, bytes.extracting(key))
                case .clear(let table): code = unsafe copy.clear(txn, table)
                // Skipped here, because `complete` copies all compacted tombstones from the source.
                case .compactedTombstone: break
                }
                try check(code, "write", copyPath)
            }
        }
        missed = []
    }

    private func isCopied(_ table: StoreTable, _ key: RawSpan) -> Bool {
        guard let position else { return true }
        return table == position.table ? key.compare(position.key.rawSpan) < 0 : table.rawValue < position.table.rawValue
    }

    /// Copies about `budget` bytes of records. They are appended in key order, which fills each page completely.
    private func copyRecords(_ txn: OpaquePointer, budget: Int) throws(StoreError) {
        let reader = try source.acquireReader()
        defer { source.release(reader) }
        reader.expansion = .stored
        var left = budget
        while left > 0, let (table, from) = position {
            var code = MDB_SUCCESS
            var next: Bytes?
            let walk = TableScan(reader, table, from: from)
            while walk.next({ key, value in
                // A damaged record must not be written, because it would get a valid checksum.
                if reader.hasFoundDamage { return false }
                if left <= 0 {
                    next = Bytes(key)
                    return false
                }
                if reader.isCompressed(table, value), let record = CompressedRecord(value) {
                    left -= key.byteCount + record.originalBytes
                    code = unsafe copy.putCompressed(txn, key, value, append: true)
                } else {
                    left -= key.byteCount + value.byteCount
                    code = unsafe copy.put(txn, table, key, value, append: true)
                }
                return code == MDB_SUCCESS
            }) {}
            walk.finish()
            if reader.hasFoundDamage {
                throw .damaged(path: source.path, what: "a record of table \(table.bucketName) is missing or does not match its checksum")
            }
            try check(code, "write", copyPath)
            if let next {
                position = (table, next)
            } else {
                position = StoreTable(rawValue: table.rawValue + 1).map { ($0, []) }
            }
        }
    }

    /// Finishes the copy: transfers the saved index's records, and compares record counts to detect records hidden by a damaged page.
    private func complete(_ txn: OpaquePointer, index: SavedKeyIndexMetadata.State) throws(StoreError) {
        let forgotten = try SavedKeyIndexMetadata.compactedTombstones(source)
        try check(unsafe SavedKeyIndexMetadata.update(index, forgotten: forgotten, copy, txn), "write", copyPath)
        let reader = try source.acquireReader()
        defer { source.release(reader) }
        for table in StoreTable.allCases {
            var (expected, copied) = (MDB_stat(), MDB_stat())
            try check(unsafe mdb_stat(reader.txn, source.dbi(table), &expected), "count", source.path)
            try check(unsafe mdb_stat(txn, copy.dbi(table), &copied), "count", copyPath)
            guard copied.ms_entries == expected.ms_entries else {
                let what = "table \(table.bucketName) should have \(expected.ms_entries) records, but has \(copied.ms_entries)"
                reader.reportDamage(what)
                throw .damaged(path: source.path, what: what)
            }
        }
    }

    // MARK: Replacing

    /// Makes the complete copy the store's file. After `.storeFailed` it is unknown which of the two files a restart finds, so neither
    /// may be written again.
    func replaceSource() throws(DefragmentationError) {
        invariant(position == nil && missed.isEmpty, "the copy has everything that was committed")
        let path = source.path
        let directory: DiskFile
        do throws(SystemError) { directory = try DiskFile(opening: path, O_RDONLY | O_DIRECTORY) } catch {
            throw .copyFailed(StoreError(error))
        }
        if case .fail(let errno) = Failpoint.storeDefragRename.hit() { throw .copyFailed(.failed(call: "rename", path: path, code: errno)) }
        // Without this descriptor, the old blocks are merely freed all at once.
        var old: DiskFile?
        bestEffort { old = try DiskFile(opening: path + "/" + LMDBEnvironment.dataFile, O_WRONLY) }
        // The lock file holds no durable state: LMDB initializes it whenever the store is opened.
        for (from, to) in [(Defragmentation.copyLockFile, "lock.mdb"), (Defragmentation.copyFile, LMDBEnvironment.dataFile)] {
            do throws(SystemError) { try FileSystem.rename(path + "/" + from, to: path + "/" + to) } catch {
                throw .copyFailed(StoreError(error))
            }
        }
        if case .fail(let errno) = Failpoint.storeDefragRenamed.hit() {
            throw .storeFailed(.failed(call: "fsync", path: path, code: errno))
        }
        do throws(SystemError) { try directory.sync() } catch { throw .storeFailed(StoreError(error)) }
        source.writer.replacedFile = old
    }
}
