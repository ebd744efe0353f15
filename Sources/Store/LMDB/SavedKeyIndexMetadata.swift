// The LMDB records that show whether the saved key index (`SavedKeyIndexFile`) is valid. They are written in the same transactions as the
// data, so they are correct after any crash and in any copy of the store:
//
//     covey.index           the index's ID, and the ID of the last transaction
//     covey.forgotten.N     the tombstones that transaction N compacted after the index was saved (`StoreBatch.recordCompactedTombstone`)
//
// An older release commits without updating these records. The transaction ID then no longer matches, which invalidates the index.

import CLMDB
import Glibc
import Primitives

enum SavedKeyIndexMetadata {
    /// The state of the saved index, as the store's writer tracks it.
    enum State {
        /// A saved index may exist on disk, but this process is not keeping it valid. The next commit removes it.
        case unused
        case none
        case kept(Bytes)
    }

    private static let key = Bytes("covey.index".utf8)
    private static let tombstonesKeyPrefix = Bytes("covey.forgotten.".utf8)

    private static func text(_ number: Bytes, _ txn: OpaquePointer) -> Bytes {
        number + Bytes(" \(unsafe mdb_txn_id(txn))".utf8)
    }

    static func newID() -> Bytes { Bytes(String(UInt64.random(in: .min ... .max), radix: 16).utf8) }

    // MARK: Reading

    /// The ID of the saved index that is valid for the store's current state; nil if there is none.
    static func number(_ environment: LMDBEnvironment) throws(StoreError) -> Bytes? {
        // A read transaction has the ID of the last commit.
        let txn = unsafe try environment.begin(write: false)
        defer { unsafe mdb_txn_abort(txn) }
        let dbi = unsafe try environment.main(txn)
        var value = unsafe MDB_val()
        let code = unsafe withValue(key.rawSpan) { key in unsafe mdb_get(txn, dbi, &key, &value) }
        if code == MDB_NOTFOUND { return nil }
        try check(code, "read", environment.path)
        let found = Bytes(unsafe span(value))
        let number = Bytes(found.prefix { $0 != 0x20 })
        return unsafe found == text(number, txn) ? number : nil
    }

    /// The tombstones compacted since the index was saved.
    static func compactedTombstones(_ environment: LMDBEnvironment) throws(StoreError) -> Bytes {
        let txn = unsafe try environment.begin(write: false)
        defer { unsafe mdb_txn_abort(txn) }
        var forgotten: Bytes = []
        let code = unsafe forEachCompactedTombstone(txn, try environment.main(txn)) { _, value in
            unsafe forgotten.append(span(value))
            return MDB_SUCCESS
        }
        try check(code, "read", environment.path)
        return forgotten
    }

    /// Calls `body` for each record of compacted tombstones, until it returns an error. `body` may delete the record.
    private static func forEachCompactedTombstone(
        _ txn: OpaquePointer, _ dbi: MDB_dbi, _ body: (_ cursor: OpaquePointer?, _ value: MDB_val) -> Int32
    ) -> Int32 {
        var cursor: OpaquePointer?
        var code = unsafe mdb_cursor_open(txn, dbi, &cursor)
        guard code == MDB_SUCCESS else { return code }
        defer { unsafe mdb_cursor_close(cursor) }
        var name = tombstonesKeyPrefix
        while true {
            let from = name
            code = unsafe withValue(from.rawSpan) { key in
                var value = unsafe MDB_val()
                let found = unsafe mdb_cursor_get(cursor, &key, &value, MDB_SET_RANGE)
                guard found == MDB_SUCCESS else { return found }
                let next = Bytes(unsafe span(key))
                guard next.starts(with: tombstonesKeyPrefix) else { return MDB_NOTFOUND }
                name = next + [0]
                return unsafe body(cursor, value)
            }
            if code != MDB_SUCCESS { return code == MDB_NOTFOUND ? MDB_SUCCESS : code }
        }
    }

    // MARK: Writing

    /// Updates the saved index's records in `txn`. Every write transaction must call this before it commits, or the index becomes invalid.
    static func update(_ state: State, forgotten: Bytes, _ environment: LMDBEnvironment, _ txn: OpaquePointer) -> Int32 {
        guard let dbi = unsafe try? environment.main(txn) else { return MDB_CORRUPTED }
        switch state {
        case .none: return MDB_SUCCESS
        case .unused: return unsafe remove(txn, dbi)
        case .kept(let number):
            let code = unsafe put(txn, dbi, key, text(number, txn))
            if code != MDB_SUCCESS || forgotten.isEmpty { return code }
            let digits = String(unsafe mdb_txn_id(txn), radix: 16)
            let name = tombstonesKeyPrefix + Bytes((String(repeating: "0", count: 16 - digits.count) + digits).utf8)
            return unsafe put(txn, dbi, name, forgotten)
        }
    }

    /// Records that the saved index with this ID replaces the previous one.
    static func begin(_ number: Bytes, _ environment: LMDBEnvironment) throws(StoreError) {
        let txn = unsafe try environment.begin(write: true)
        do throws(StoreError) {
            let dbi = unsafe try environment.main(txn)
            try check(unsafe remove(txn, dbi), "write", environment.path)
            try check(unsafe put(txn, dbi, key, text(number, txn)), "write", environment.path)
        } catch {
            unsafe mdb_txn_abort(txn)
            throw error
        }
        try check(unsafe mdb_txn_commit(txn), "commit", environment.path)
    }

    private static func put(_ txn: OpaquePointer, _ dbi: MDB_dbi, _ name: Bytes, _ value: Bytes) -> Int32 {
        unsafe withValue(name.rawSpan) { key in unsafe withValue(value.rawSpan) { unsafe mdb_put(txn, dbi, &key, &$0, 0) } }
    }

    private static func remove(_ txn: OpaquePointer, _ dbi: MDB_dbi) -> Int32 {
        let code = unsafe withValue(key.rawSpan) { unsafe mdb_del(txn, dbi, &$0, nil) }
        guard code == MDB_SUCCESS || code == MDB_NOTFOUND else { return code }
        return unsafe forEachCompactedTombstone(txn, dbi) { cursor, _ in unsafe mdb_cursor_del(cursor, 0) }
    }
}
