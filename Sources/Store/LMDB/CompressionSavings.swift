// What a store would take without compression. The quota and the sizes in etcd's API count that, because snapshots and a return to etcd
// need the space, however well the values compress. The numbers are committed together with the data that they describe.

import CLMDB
import Formats
import MVCC
import Primitives

struct CompressionSavings: Equatable {
    static let key = Bytes("covey.savings".utf8)

    /// How much more the present records would take.
    var bytes = 0
    /// The largest uncompressed size so far. An uncompressed file would keep that size until it is defragmented.
    var peakBytes = 0
}

extension LMDBEnvironment {
    /// The space for a revision's record: its share of a leaf page with records of the same size, or whole pages if two do not fit.
    func footprint(_ recordBytes: Int) -> Int {
        let stored = recordBytes + RecordChecksum.byteCount
        let (pageHeaderBytes, nodeHeaderBytes) = (16, 10)
        let recordsPerPage = (pageBytes - pageHeaderBytes) / ((nodeHeaderBytes + RevisionKey.putCount + stored + 1) & ~1)
        return recordsPerPage >= 2 ? pageBytes / recordsPerPage : (pageHeaderBytes + stored + pageBytes - 1) / pageBytes * pageBytes
    }

    /// The space that compression saves for a record, which is given without its checksum.
    func savedBytes(_ record: RawSpan) -> Int {
        CompressedRecord(record).map { max(0, footprint($0.originalBytes) - footprint(record.byteCount)) } ?? 0
    }

    /// Nil if nothing was compressed yet. Damaged numbers are not worth stopping the member for: they restart at zero, which understates
    /// the size until the next defragmentation counts again.
    func readSavings(_ txn: OpaquePointer) throws(StoreError) -> CompressionSavings? {
        let (dbi, key) = (unsafe try main(txn), CompressionSavings.key)
        var value = unsafe MDB_val()
        let code = unsafe withValue(key.rawSpan) { unsafe mdb_get(txn, dbi, &$0, &value) }
        if code == MDB_NOTFOUND { return nil }
        try check(code, "read", path)
        guard let numbers = RecordChecksum.verified(.meta, key.rawSpan, unsafe span(value)), numbers.byteCount == 16 else {
            return CompressionSavings()
        }
        return CompressionSavings(bytes: Int(numbers.eightBytes(at: 0).bigEndian), peakBytes: Int(numbers.eightBytes(at: 8).bigEndian))
    }

    func write(_ savings: CompressionSavings, _ txn: OpaquePointer) throws(StoreError) {
        let (dbi, key) = (unsafe try main(txn), CompressionSavings.key)
        var numbers: Bytes = []
        numbers.append(addingCapacity: 16) {
            $0.append(bigEndian: UInt64(savings.bytes))
            $0.append(bigEndian: UInt64(savings.peakBytes))
        }
        try check(unsafe write(txn, dbi, .meta, key.rawSpan, numbers.rawSpan, 0), "write", path)
    }
}
