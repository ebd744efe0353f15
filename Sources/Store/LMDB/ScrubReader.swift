// Periodically reads all records of an open store, bypassing the page cache, so that damage is found before a client needs the record. It
// works in steps. Each step holds a read transaction, so that LMDB does not reuse the pages being read.

import MVCC
import Primitives

package struct ScrubProgress: Sendable, Equatable {
    /// The table and key at which the next scrub step starts.
    package var table = StoreTable.alarm
    package var from: Bytes = []
    /// The bytes and records that the last step verified.
    package var bytes = 0
    package var records = 0
    /// True when the step has read the last record.
    package var isAtEnd = false

    package init() {}
}

// Sendable: it is passed from step to step, and only one thread uses it at a time.
package final class ScrubReader: @unchecked Sendable {
    private let environment: LMDBEnvironment
    private let pages: LMDBPageReader
    private var found: StoreDamage?

    init(_ environment: LMDBEnvironment) throws(StoreError) {
        self.environment = environment
        pages = try LMDBPageReader(environment.path + "/" + LMDBEnvironment.dataFile, bypassingCache: true)
    }

    /// Checks about `bytesMax` bytes. Throws `StoreDamage` for corruption, and `StoreError` if the store cannot be read at all.
    package func step(_ start: ScrubProgress, bytesMax: Int) throws -> ScrubProgress {
        let reader = try environment.acquireReader()
        defer { environment.release(reader) }
        pages.dropBuffers()
        // A defragmentation or a snapshot may have replaced the file, and this reader does not protect the new file's pages.
        let isSameFile = try pages.isSameFile(as: environment.descriptor())
        do throws(PageDamage) {
            // The reader's meta page is overwritten after two more commits. In that case, or if the file was replaced, return without
            // progress.
            guard isSameFile, let mark = try pages.metaPage(of: reader.transactionID) else {
                var same = start
                (same.bytes, same.records, same.isAtEnd) = (0, 0, false)
                return same
            }
            let progress = try step(start, try pages.tables(mark), bytesMax)
            if found == nil { return progress }
        } catch { throw StoreDamage(environment.path, what: "\(error)") }
        throw found ?? StoreDamage(environment.path, what: "a record cannot be read")
    }

    private func step(
        _ start: ScrubProgress, _ tables: [String: LMDBPageReader.TreeRoot], _ bytesMax: Int
    ) throws(PageDamage) -> ScrubProgress {
        var progress = start
        progress.bytes = 0
        progress.records = 0
        progress.isAtEnd = false
        found = nil
        for table in StoreTable.allCases where table.rawValue >= start.table.rawValue {
            guard let tree = tables[table.bucketName] else { throw PageDamage(page: 0, what: "has no table \(table.bucketName)") }
            let from = table == start.table ? start.from : []
            var stoppedAt: Bytes?
            let hasChecksums = environment.hasChecksums
            try pages.walk(tree, from: from) { key, stored, _ in
                if progress.bytes >= bytesMax {
                    stoppedAt = Bytes(key)
                    return false
                }
                progress.bytes += key.byteCount + stored.byteCount
                progress.records += 1
                if !hasChecksums || RecordChecksum.verified(table, key, stored) != nil { return true }
                found = StoreDamage(environment.path, table, Bytes(key))
                return false
            }
            if found != nil { return progress }
            if let stoppedAt {
                progress.table = table
                progress.from = stoppedAt
                return progress
            }
        }
        progress.table = .alarm
        progress.from = []
        progress.isAtEnd = true
        return progress
    }
}
