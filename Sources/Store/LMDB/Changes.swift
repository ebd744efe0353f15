// Applies a `StoreBatch` inside an LMDB write transaction.

import CLMDB
import MVCC
import Primitives

extension LMDBEnvironment {
    /// Applies the batch's operations, and returns MDB_SUCCESS or LMDB's code for the first failure. The batch's compacted tombstones are
    /// appended to `forgotten`.
    func apply(_ batch: StoreBatch, _ txn: OpaquePointer, _ forgotten: inout Bytes) -> Int32 {
        let bytes = batch.bytes.rawSpan
        for operation in batch.operations {
            let code: Int32
            switch operation {
            case .put(let table, let key, let value, let append):
                code = unsafe put(txn, table, bytes.extracting(key), bytes.extracting(value), append: append)
            case .delete(let table, let key): code = unsafe delete(txn, table, bytes.extracting(key))
            case .clear(let table): code = unsafe mdb_drop(txn, dbi(table), 0)
            case .compactedTombstone(let deletion):
                forgotten.append(bytes.extracting(deletion))
                code = MDB_SUCCESS
            }
            if code != MDB_SUCCESS { return code }
        }
        return MDB_SUCCESS
    }

    func put(_ txn: OpaquePointer, _ table: StoreTable, _ key: RawSpan, _ value: RawSpan, append: Bool) -> Int32 {
        if key.byteCount >= LongKeyEncoding.prefixBytes { return unsafe change(txn, table, key, value) }
        invariant(key.byteCount > 0, "a key in table \(table) is empty")
        return unsafe write(txn, table, key, value, append ? UInt32(MDB_APPEND) : 0)
    }

    /// Reserves space in LMDB's page, and writes the value and its checksum directly into it.
    private func write(_ txn: OpaquePointer, _ table: StoreTable, _ key: RawSpan, _ value: RawSpan, _ flags: UInt32) -> Int32 {
        unsafe withValue(key) { name in
            guard hasChecksums else { return unsafe withValue(value) { unsafe mdb_put(txn, dbi(table), &name, &$0, flags) } }
            var reserved = unsafe MDB_val(mv_size: value.byteCount + RecordChecksum.byteCount, mv_data: nil)
            let code = unsafe mdb_put(txn, dbi(table), &name, &reserved, flags | UInt32(MDB_RESERVE))
            guard code == MDB_SUCCESS, let start = unsafe reserved.mv_data else { return code }
            unsafe value.withUnsafeBytes { bytes in
                if let source = bytes.baseAddress { unsafe start.copyMemory(from: source, byteCount: bytes.count) }
            }
            unsafe start.storeBytes(
                of: RecordChecksum.of(table, key, value).littleEndian, toByteOffset: value.byteCount, as: UInt32.self)
            return code
        }
    }

    func delete(_ txn: OpaquePointer, _ table: StoreTable, _ key: RawSpan) -> Int32 {
        if key.byteCount >= LongKeyEncoding.prefixBytes { return unsafe change(txn, table, key, nil) }
        guard key.byteCount > 0 else { return MDB_SUCCESS }
        let code = unsafe withValue(key) { key in unsafe mdb_del(txn, dbi(table), &key, nil) }
        return code == MDB_NOTFOUND ? MDB_SUCCESS : code
    }

    /// Puts or deletes (nil `value`) a key that is too long for LMDB. Such keys share one record (see `LongKeyEncoding`), which is
    /// rewritten.
    private func change(_ txn: OpaquePointer, _ table: StoreTable, _ key: RawSpan, _ value: RawSpan?) -> Int32 {
        let prefix = key.extracting(first: LongKeyEncoding.prefixBytes)
        var old = unsafe MDB_val()
        let found = unsafe withValue(prefix) { prefix in unsafe mdb_get(txn, dbi(table), &prefix, &old) }
        guard found == MDB_SUCCESS || found == MDB_NOTFOUND else { return found }
        var before = found == MDB_SUCCESS ? unsafe span(old) : RawSpan()
        if hasChecksums, found == MDB_SUCCESS {
            guard let content = RecordChecksum.verified(table, prefix, before) else { return MDB_CORRUPTED }
            before = content
        }
        let list = LongKeyEncoding.changed(before, key, value)
        guard list.isEmpty else { return unsafe write(txn, table, prefix, list.rawSpan, 0) }
        let code = unsafe withValue(prefix) { prefix in unsafe mdb_del(txn, dbi(table), &prefix, nil) }
        return code == MDB_NOTFOUND ? MDB_SUCCESS : code
    }

    func dbi(_ table: StoreTable) -> MDB_dbi { tables[Int(table.rawValue)] }
}
