// Reads LMDB's free list, which names the transaction that freed each page. A page cannot be reused while a reader holds an older state.

import CLMDB
import Primitives

extension LMDBEnvironment {
    /// Calls `body` with the pages freed by each transaction from `first` on, until it returns false. `list` is LMDB's raw array: the page
    /// count, followed by the page numbers.
    private func forEachFreeListEntry(
        _ txn: OpaquePointer, from first: Int, _ body: (_ transaction: Int, _ list: RawSpan, _ count: Int) -> Bool
    ) throws(StoreError) {
        // LMDB keeps its free list in database 0, which read transactions may open.
        var cursor: OpaquePointer?
        try check(unsafe mdb_cursor_open(txn, 0, &cursor), "list free pages", path)
        defer { unsafe mdb_cursor_close(cursor) }
        var key = unsafe MDB_val(), value = unsafe MDB_val()
        var first = UInt(first)
        // LMDB compares these keys as numbers in the machine's byte order.
        var code = unsafe withUnsafeMutableBytes(of: &first) { bytes in
            unsafe key = MDB_val(mv_size: bytes.count, mv_data: bytes.baseAddress)
            return unsafe mdb_cursor_get(cursor, &key, &value, MDB_SET_RANGE)
        }
        while code == MDB_SUCCESS {
            let list = unsafe span(value)
            let count = number(list, 0)
            guard count >= 0, list.byteCount >= (count + 1) * MemoryLayout<Int>.size else {
                throw .damaged(path: path, what: "its list of free pages is truncated")
            }
            guard body(unsafe number(span(key), 0), list, count) else { return }
            code = unsafe mdb_cursor_get(cursor, &key, &value, MDB_NEXT)
        }
        if code != MDB_NOTFOUND { throw .failed(call: "list free pages", path: path, code: code) }
    }

    /// The size of the pages that a long-lived reader (one older than the last commit) keeps from being reused, and that reader's
    /// transaction ID. These pages make the file grow.
    func pinnedBytes() throws(StoreError) -> (bytes: Int, state: Int) {
        guard let oldest = oldestReader else { return (0, 0) }
        let txn = unsafe try begin(write: false)
        defer { unsafe mdb_txn_abort(txn) }
        // Pages freed by the newest commit can only be reused by the commit after the next one.
        guard oldest + 1 < Int(unsafe mdb_txn_id(txn)) else { return (0, 0) }
        var pages = 0
        unsafe try forEachFreeListEntry(txn, from: oldest) { _, _, count in
            pages += count
            return true
        }
        return (pages * pageBytes, oldest)
    }

    private func number(_ bytes: RawSpan, _ index: Int) -> Int {
        unsafe bytes.unsafeLoadUnaligned(fromByteOffset: index * MemoryLayout<Int>.size, as: Int.self)
    }
}
