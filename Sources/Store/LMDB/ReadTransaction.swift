// A read transaction with a cursor for each table. It is renewed instead of created again, so that opening a view costs no
// allocation inside LMDB.

import CLMDB
import MVCC
import Primitives
import Zstandard

// Sendable: only one thread uses a read transaction at a time, and the environment's pool passes it on under a mutex.
@safe final class ReadTransaction: @unchecked Sendable {
    @safe let txn: OpaquePointer
    private let tables: [MDB_dbi]
    private let path: String
    private let hasChecksums: Bool
    private let damage: DamageReporter
    /// Unowned: the environment pools its read transactions, and outlives them.
    private unowned let environment: LMDBEnvironment
    /// If set, damage only sets `hasFoundDamage` and is not reported. The caller must then discard what it has read.
    var suppressesDamageReports = false
    private(set) var hasFoundDamage = false
    /// What reads return for a compressed record.
    enum Expansion { case original, zeroedValue, stored }
    var expansion = Expansion.original
    var advisor = PointReadAdvisor()
    private lazy var decompressor = ZstandardFrameDecompressor()
    /// One cached cursor per table. It is taken out while in use, so that a nested scan opens its own.
    @safe private var cursors: [OpaquePointer?]
    private var stale = [Bool](repeating: false, count: StoreTable.allCases.count)

    init(_ txn: OpaquePointer, _ environment: LMDBEnvironment) {
        self.txn = unsafe txn
        tables = environment.tables
        path = environment.path
        hasChecksums = environment.hasChecksums
        damage = environment.damage
        self.environment = environment
        cursors = unsafe .init(repeating: nil, count: StoreTable.allCases.count)
    }

    /// The ID of the transaction that this reader sees.
    var transactionID: Int { Int(unsafe mdb_txn_id(txn)) }

    func renew() -> Bool { unsafe mdb_txn_renew(txn) == MDB_SUCCESS }

    func reset() {
        suppressesDamageReports = false
        hasFoundDamage = false
        expansion = .original
        unsafe mdb_txn_reset(txn)
        for i in stale.indices { stale[i] = true }
    }

    func abort() {
        for i in unsafe cursors.indices {
            if let cursor = unsafe cursors[i] { unsafe mdb_cursor_close(cursor) }
            unsafe cursors[i] = nil
        }
        unsafe mdb_txn_abort(txn)
    }

    /// Returns a `BatchedRecordLookup` for batched lookups in `table` within this transaction; nil if the table is empty.
    func finder(_ table: StoreTable) -> BatchedRecordLookup? {
        guard let main = unsafe try? environment.main(txn) else { return nil }
        return unsafe BatchedRecordLookup(
            txn, main, table, pageBytes: environment.pageBytes, pageCount: environment.extentBytes() / environment.pageBytes)
    }

    var pageBytes: Int { environment.pageBytes }

    /// The table's record count according to LMDB's statistics.
    func entries(_ table: StoreTable) -> Int {
        var stat = MDB_stat()
        mustSucceed(unsafe mdb_stat(txn, dbi(table), &stat), "count")
        return Int(stat.ms_entries)
    }

    /// Reports damage other than a checksum mismatch. The damage handler may exit the process.
    func reportDamage(_ what: String) {
        hasFoundDamage = true
        if !suppressesDamageReports { damage.report(StoreDamage(path, what: what)) }
    }

    func dbi(_ table: StoreTable) -> MDB_dbi { tables[Int(table.rawValue)] }

    func takeCursor(_ table: StoreTable) -> OpaquePointer {
        let i = Int(table.rawValue)
        if let cursor = unsafe cursors[i] {
            unsafe cursors[i] = nil
            if stale[i] {
                unsafe mustSucceed(mdb_cursor_renew(txn, cursor), "renew cursor")
                stale[i] = false
            }
            return unsafe cursor
        }
        var cursor: OpaquePointer?
        mustSucceed(unsafe mdb_cursor_open(txn, tables[i], &cursor), "open cursor")
        guard let cursor = unsafe cursor else { unreachable("LMDB gave no cursor") }
        return unsafe cursor
    }

    func returnCursor(_ cursor: OpaquePointer, _ table: StoreTable) {
        let i = Int(table.rawValue)
        if unsafe cursors[i] == nil { unsafe cursors[i] = unsafe cursor } else { unsafe mdb_cursor_close(cursor) }
    }

    /// Verifies a stored record's checksum and returns the value without it. A mismatch is reported as damage.
    @inline(__always)
    @_lifetime(copy stored)
    func content(_ table: StoreTable, _ key: RawSpan, _ stored: RawSpan) -> RawSpan {
        if !hasChecksums { return stored }
        if let value = RecordChecksum.verified(table, key, stored) { return value }
        return damaged(table, key, stored)
    }

    /// Calls `body` with a stored record's original value.
    @inline(__always)
    func read<Result>(_ table: StoreTable, _ key: RawSpan, _ stored: RawSpan, _ body: (RawSpan) -> Result) -> Result {
        expand(table, key, content(table, key, stored), body)
    }

    /// Like `read`, for a record whose checksum was already verified and removed.
    @inline(__always)
    func expand<Result>(_ table: StoreTable, _ key: RawSpan, _ content: RawSpan, _ body: (RawSpan) -> Result) -> Result {
        guard isCompressed(table, content), expansion != .stored else { return body(content) }
        let original = expanded(key, content)
        return body(original.rawSpan)
    }

    @inline(__always)
    func isCompressed(_ table: StoreTable, _ content: RawSpan) -> Bool {
        CompressedRecord.isMarked(content) && table == .key && hasChecksums
    }

    @inline(never)
    private func expanded(_ key: RawSpan, _ record: RawSpan) -> Bytes {
        if let original = CompressedRecord.expand(record, with: expansion == .original ? decompressor : nil) { return original }
        if hasFoundDamage { return CompressedRecord.salvage(record) }
        reportDamage("record \(Hexadecimal.encode(Bytes(key))) of the key table cannot be decompressed")
        return Bytes(record)
    }

    /// Like `content`, but returns nil on a checksum mismatch without reporting it, so that the caller can retry the lookup through LMDB.
    @inline(__always)
    @_lifetime(copy stored)
    func intact(_ table: StoreTable, _ key: RawSpan, _ stored: RawSpan) -> RawSpan? {
        hasChecksums ? RecordChecksum.verified(table, key, stored) : stored
    }

    /// Reports a checksum mismatch. If the damage handler does not exit the process, returns the damaged value.
    @inline(never)
    @_lifetime(copy stored)
    private func damaged(_ table: StoreTable, _ key: RawSpan, _ stored: RawSpan) -> RawSpan {
        hasFoundDamage = true
        if !suppressesDamageReports { damage.report(StoreDamage(path, table, Bytes(key))) }
        return stored.extracting(first: max(0, stored.byteCount - RecordChecksum.byteCount))
    }

    /// Ends the process unless `code` is MDB_SUCCESS. A read fails only if memory has run out or the file is damaged, and no correct
    /// response is possible then.
    func mustSucceed(_ code: Int32, _ call: String) {
        if code == MDB_SUCCESS { return }
        let error = StoreError.failed(call: call, path: path, code: code)
        if error.isDamage { damage.report(StoreDamage(path, what: "\(error)")) }
        invariantViolated("\(error)")
    }
}

func invariantViolated(_ message: String) -> Never { unreachable(message) }
