// Applies a `StoreBatch` inside an LMDB write transaction.

import CLMDB
import Formats
import MVCC
import Primitives
import Zstandard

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
            case .clear(let table): code = unsafe clear(txn, table)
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
        if table == .key, !append, writer.savings != nil {
            // The record that is replaced may be compressed.
            let code = unsafe delete(txn, table, key)
            guard code == MDB_SUCCESS else { return code }
        }
        if table == .key, writer.format == .compression, let record = compressed(value) {
            return unsafe putCompressed(txn, key, record.rawSpan, append: append)
        }
        return unsafe write(txn, dbi(table), table, key, value, append ? UInt32(MDB_APPEND) : 0)
    }

    /// Nil if compression saves no space. Bytes that look like a compressed record are always wrapped in one.
    @inline(__always)
    private func compressed(_ original: RawSpan) -> Bytes? {
        let isAmbiguous = CompressedRecord.isMarked(original)
        guard original.byteCount >= CompressedRecord.originalBytesMin || isAmbiguous else { return nil }
        let record = CompressedRecord.compress(original, with: writer.compressor)
        return isAmbiguous || savedBytes(record.rawSpan) > original.byteCount / 8 ? record : nil
    }

    /// Adds a `CompressedRecord` under a new key.
    func putCompressed(_ txn: OpaquePointer, _ key: RawSpan, _ record: RawSpan, append: Bool) -> Int32 {
        writer.addSavings(savedBytes(record))
        return unsafe write(txn, dbi(.key), .key, key, record, append ? UInt32(MDB_APPEND) : 0)
    }

    func clear(_ txn: OpaquePointer, _ table: StoreTable) -> Int32 {
        if table == .key { writer.savings?.bytes = 0 }
        return unsafe mdb_drop(txn, dbi(table), 0)
    }

    /// Reserves space in LMDB's page, and writes the value and its checksum directly into it.
    func write(_ txn: OpaquePointer, _ dbi: MDB_dbi, _ table: StoreTable, _ key: RawSpan, _ value: RawSpan, _ flags: UInt32) -> Int32 {
        unsafe withValue(key) { name in
            guard hasChecksums else { return unsafe withValue(value) { unsafe mdb_put(txn, dbi, &name, &$0, flags) } }
            var reserved = unsafe MDB_val(mv_size: value.byteCount + RecordChecksum.byteCount, mv_data: nil)
            let code = unsafe mdb_put(txn, dbi, &name, &reserved, flags | UInt32(MDB_RESERVE))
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
        if table == .key, writer.savings != nil {
            var old = unsafe MDB_val()
            let found = unsafe withValue(key) { key in unsafe mdb_get(txn, dbi(table), &key, &old) }
            guard found == MDB_SUCCESS else { return found == MDB_NOTFOUND ? MDB_SUCCESS : found }
            unsafe writer.advisor.willRead(old, bytesMax: 1)
            writer.addSavings(-savedBytes(unsafe span(old).extracting(droppingLast: RecordChecksum.byteCount)))
        }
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
        guard list.isEmpty else { return unsafe write(txn, dbi(table), table, prefix, list.rawSpan, 0) }
        let code = unsafe withValue(prefix) { prefix in unsafe mdb_del(txn, dbi(table), &prefix, nil) }
        return code == MDB_NOTFOUND ? MDB_SUCCESS : code
    }

    func dbi(_ table: StoreTable) -> MDB_dbi { tables[Int(table.rawValue)] }
}
