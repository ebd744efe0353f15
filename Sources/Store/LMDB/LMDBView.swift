// A `StoreView` backed by an LMDB read transaction. Values are borrowed directly from the memory map, without copying.

import CLMDB
import Glibc
import MVCC
import Primitives

package final class LMDBView: StoreView {
    private let environment: LMDBEnvironment
    private let reader: ReadTransaction
    /// False if the reader is borrowed from an owner that outlives this view.
    private let ownsReader: Bool
    /// How many more lookups use a normal search before the view tries the cursor's next record first. Trying the next record finds
    /// consecutive keys at a tenth of the cost of a search. Starts at 1, so that a view with a single lookup never tries it.
    private var step = 1
    private static let stepsAfterMiss = 16
    /// Whether the last batched lookup found its keys scattered over the table. If so, the next one uses a `BatchedRecordLookup`.
    private var isScattered = false
    private var finder: (table: StoreTable, finder: BatchedRecordLookup?)?
    private static let batchedLookupMin = 4

    init(_ environment: LMDBEnvironment) throws(StoreError) {
        self.environment = environment
        reader = try environment.acquireReader()
        ownsReader = true
    }

    init(_ environment: LMDBEnvironment, lent reader: ReadTransaction) {
        self.environment = environment
        self.reader = reader
        ownsReader = false
    }

    deinit { if ownsReader { environment.release(reader) } }

    package func get(_ table: StoreTable, _ key: RawSpan, _ body: (RawSpan?) -> Void) {
        if key.byteCount >= LongKeyEncoding.prefixBytes { return getLong(table, key, body) }
        guard key.byteCount > 0 else { return body(nil) }
        var value = unsafe MDB_val()
        // A cursor is faster, because it starts at its current page, and a range reads revisions that are close together.
        let cursor = unsafe reader.takeCursor(table)
        defer { unsafe reader.returnCursor(cursor, table) }
        if step == 0 {
            if unsafe isNext(key, cursor, &value) { return reader.read(table, key, unsafe span(value)) { body($0) } }
            step = LMDBView.stepsAfterMiss
        } else {
            step -= 1
        }
        let code = unsafe withValue(key) { key in unsafe mdb_cursor_get(cursor, &key, &value, MDB_SET) }
        if code == MDB_NOTFOUND { return body(nil) }
        reader.mustSucceed(code, "read")
        unsafe reader.advisor.willRead(value)
        reader.read(table, key, unsafe span(value)) { body($0) }
    }

    /// Reads adjacent keys by advancing the cursor, and scattered keys with a `BatchedRecordLookup`.
    package func get(_ table: StoreTable, each keyBytes: Int, of keys: RawSpan, _ body: (RawSpan?) -> Void) {
        invariant(keyBytes > 0 && keyBytes < LongKeyEncoding.prefixBytes, "keys of \(keyBytes) bytes are looked up together")
        let cursor = unsafe reader.takeCursor(table)
        defer { unsafe reader.returnCursor(cursor, table) }
        var value = unsafe MDB_val()
        var start = 0
        while start < keys.byteCount {
            if isScattered, keys.byteCount - start >= LMDBView.batchedLookupMin * keyBytes, let finder = finder(table) {
                let end = min(keys.byteCount, start + BatchedRecordLookup.batchMax * keyBytes)
                let areNeighbours = finder.find(keys.extracting(start..<end), each: keyBytes) { i, stored in
                    let key = keys.extracting(start + i * keyBytes..<start + (i + 1) * keyBytes)
                    if let stored, let content = reader.intact(table, key, stored) {
                        return reader.expand(table, key, content) { body($0) }
                    }
                    unsafe lookUp(table, key, cursor, body)
                }
                (isScattered, step, start) = (!areNeighbours, 1, end)
                continue
            }
            let key = keys.extracting(start..<start + keyBytes)
            start += keyBytes
            if step == 0 {
                if unsafe isNext(key, cursor, &value) {
                    reader.read(table, key, unsafe span(value)) { body($0) }
                    continue
                }
                (isScattered, step) = (true, LMDBView.stepsAfterMiss)
            } else {
                step -= 1
            }
            unsafe lookUp(table, key, cursor, body)
        }
    }

    @unsafe
    private func lookUp(_ table: StoreTable, _ key: RawSpan, _ cursor: OpaquePointer, _ body: (RawSpan?) -> Void) {
        var value = unsafe MDB_val()
        let code = unsafe withValue(key) { key in unsafe mdb_cursor_get(cursor, &key, &value, MDB_SET) }
        if code == MDB_NOTFOUND { return body(nil) }
        reader.mustSucceed(code, "read")
        reader.read(table, key, unsafe span(value)) { body($0) }
    }

    private func finder(_ table: StoreTable) -> BatchedRecordLookup? {
        if let finder, finder.table == table { return finder.finder }
        let made = reader.finder(table)
        finder = (table, made)
        return made
    }

    /// Advances the cursor by one record, and returns whether that record has `key`.
    @unsafe
    private func isNext(_ key: RawSpan, _ cursor: OpaquePointer, _ value: inout MDB_val) -> Bool {
        var found = unsafe MDB_val()
        guard unsafe mdb_cursor_get(cursor, &found, &value, MDB_NEXT) == MDB_SUCCESS else { return false }
        let next = unsafe span(found)
        // Fast path: nearly all keys are 17-byte revision keys, which are compared without a loop.
        guard key.byteCount == RevisionKey.putCount, next.byteCount == RevisionKey.putCount else { return next.elementsEqual(key) }
        return next.eightBytes(at: 0) == key.eightBytes(at: 0) && next.eightBytes(at: 8) == key.eightBytes(at: 8)
            && next[byte: 16] == key[byte: 16]
    }

    package func scan(
        _ table: StoreTable, from: [UInt8], to: [UInt8]?, _ body: (_ key: RawSpan, _ value: RawSpan) -> Bool
    ) {
        let walk = TableScan(reader, table, from: from)
        defer { walk.finish() }
        while walk.next({ key, value in
            if let to, key.compare(to.rawSpan) >= 0 { return false }
            return body(key, value)
        }) {}
    }

    package func count(_ table: StoreTable) -> Int {
        switch table {
        case .authUsers, .authRoles:
            // In these tables several long keys can share one LMDB record (see `LongKeyEncoding`), so LMDB's record count would be wrong.
            var count = 0
            scan(table, from: [], to: nil) { _, _ in
                count += 1
                return true
            }
            return count
        default: return reader.entries(table)
        }
    }

    package func ignoringValues(_ body: () -> Void) {
        let before = exchange(&reader.expansion, with: .zeroedValue)
        body()
        reader.expansion = before
    }

    package func reportDamage(_ what: String) { reader.reportDamage(what) }

    private func getLong(_ table: StoreTable, _ key: RawSpan, _ body: (RawSpan?) -> Void) {
        var value = unsafe MDB_val()
        let prefix = key.extracting(first: LongKeyEncoding.prefixBytes)
        let code = unsafe withValue(prefix) { prefix in unsafe mdb_get(reader.txn, reader.dbi(table), &prefix, &value) }
        if code == MDB_NOTFOUND { return body(nil) }
        reader.mustSucceed(code, "read")
        let pairs = LongKeyEncoding.decode(reader.content(table, prefix, unsafe span(value)))
        guard let pair = pairs.first(where: { $0.key.rawSpan.elementsEqual(key) }) else { return body(nil) }
        body(pair.value.rawSpan)
    }
}

/// Iterates over a table in key order, one pair per call, unpacking records that hold several long keys. Call `finish` at the end.
///
/// A damaged page can hide records. The scan therefore validates each page that it visits, and the record count if it covers the whole
/// table. On a mismatch it reports damage and stops.
@safe final class TableScan {
    private let reader: ReadTransaction
    private let table: StoreTable
    private let from: Bytes
    @safe private let cursor: OpaquePointer
    private var started = false
    private var records = 0
    /// The address of the current leaf page, and the last page validated at each level of the tree.
    private var leaf: UInt = 0
    private var checkedPath: [Int] = []
    /// Used to validate the path to each leaf. Nil except for the key table: other tables are always scanned whole and checked by their
    /// count.
    private let finder: BatchedRecordLookup?
    /// The mask that rounds an address down to the start of its LMDB page. Zero if LMDB's pages are larger than the OS's, and so unaligned.
    private let pageMask: UInt
    private var pairs: [LongKeyEncoding.Pair] = []
    private var nextPair = 0
    /// The address range and total size of the values read since mapped pages were last released.
    private var touched: (low: UInt, high: UInt) = (.max, 0)
    private var walkedBytes = 0
    private var isLong = false
    private var leaves: LeafPrefetcher?
    /// The end of the address range for which read-ahead has been requested.
    private var readAheadEnd: UInt = 0

    /// A scan that reads more than this releases the pages it has passed, and prefetches the following ones.
    private static let residentBytesMax = 16 << 20
    private static let aheadBytes: UInt = 16 << 20
    /// Read-ahead starts after a scan has read this many bytes, because such a scan will probably continue.
    private static let shortBytes = 1 << 20

    init(_ reader: ReadTransaction, _ table: StoreTable, from: Bytes) {
        self.reader = reader
        self.table = table
        self.from = from
        cursor = unsafe reader.takeCursor(table)
        finder = table == .key ? reader.finder(table) : nil
        pageMask = reader.pageBytes <= BatchedRecordLookup.systemPageBytes ? ~UInt(reader.pageBytes - 1) : 0
    }

    func finish() {
        unsafe reader.returnCursor(cursor, table)
        if isLong { releasePages() }
    }

    /// Unmaps the pages already scanned, which would otherwise count as this process's resident memory. They stay in the page cache for
    /// later reads.
    private func releasePages() {
        let page = UInt(sysconf(Int32(_SC_PAGESIZE)))
        let start = touched.low / page * page
        // Safe: all values lie in the same read-only mapping, so the whole range between two of them is mapped.
        if touched.high > start, let first = unsafe UnsafeMutableRawPointer(bitPattern: start) {
            _ = unsafe madvise(first, Int(touched.high - start), MADV_DONTNEED)
        }
        touched = (.max, 0)
        walkedBytes = 0
    }

    /// Prefetches overflow pages. They are mostly sequential in the file, apart from backward jumps to reused pages. The kernel's own
    /// read-ahead is only 128 KiB around a fault, so the scan would wait for each such block.
    private func readAhead(_ place: UInt) {
        guard place + TableScan.aheadBytes / 2 > readAheadEnd else { return }
        let isNear = place < readAheadEnd + TableScan.aheadBytes
        let start = isNear ? readAheadEnd : place / TableScan.aheadBytes * TableScan.aheadBytes
        readAheadEnd = start + TableScan.aheadBytes
        // After a jump to a distant address, do not prefetch yet: the scan may not continue from there.
        if isNear, let first = unsafe UnsafeMutableRawPointer(bitPattern: start) {
            _ = unsafe madvise(first, Int(TableScan.aheadBytes), MADV_WILLNEED)
        }
    }

    /// Calls `body` with the next pair. Returns false at the end of the table, or if `body` returned false.
    @inline(__always)
    func next(_ body: (_ key: RawSpan, _ value: RawSpan) -> Bool) -> Bool {
        if nextPair < pairs.count { return nextLong(body) }
        if walkedBytes > TableScan.residentBytesMax {
            isLong = true
            releasePages()
        }
        var key = unsafe MDB_val()
        var value = unsafe MDB_val()
        if !started, !checkStart() { return reportBadPage() }
        let code = started ? unsafe mdb_cursor_get(cursor, &key, &value, MDB_NEXT) : unsafe start(&key, &value)
        started = true
        if code == MDB_NOTFOUND {
            if from.isEmpty { checkCount() }
            return false
        }
        reader.mustSucceed(code, "scan")
        records += 1
        let page = unsafe UInt(bitPattern: key.mv_data) & pageMask
        if page != leaf, unsafe !enterLeaf(page, span(key)) { return reportBadPage() }
        let place = unsafe UInt(bitPattern: value.mv_data)
        unsafe touched = (min(touched.low, place), max(touched.high, place + UInt(value.mv_size)))
        unsafe walkedBytes += value.mv_size
        let found = unsafe span(key)
        if isLong || walkedBytes > TableScan.shortBytes {
            if leaves == nil, let finder = finder ?? reader.finder(table) { leaves = LeafPrefetcher(finder, found) }
            if unsafe value.mv_size < 2048 { leaves?.advance(to: place) } else { readAhead(place) }
        }
        let content = reader.content(table, found, unsafe span(value))
        if found.byteCount == LongKeyEncoding.prefixBytes {
            pairs = LongKeyEncoding.decode(content).filter { !$0.key.lexicographicallyPrecedes(from) }
            nextPair = 0
            return pairs.isEmpty ? next(body) : nextLong(body)
        }
        return reader.expand(table, found, content) { body(found, $0) }
    }

    /// Validates the pages on the path to the scan's first key. If damage hid that record, LMDB would silently start at a later page.
    private func checkStart() -> Bool {
        let start = from
        return checkPath(to: start.rawSpan)
    }

    private func checkPath(to key: RawSpan) -> Bool {
        guard let finder, key.byteCount >= 8 else { return true }
        return finder.isPathConsistent(to: key, checked: &checkedPath)
    }

    /// Validates the leaf page at address `page`, on which the scan has just found `key`, and the branch pages above it.
    @unsafe @inline(never)
    private func enterLeaf(_ page: UInt, _ key: RawSpan) -> Bool {
        leaf = page
        guard let start = unsafe UnsafeRawPointer(bitPattern: page) else { return false }
        return PageLayoutCheck.isConsistent(unsafe RawSpan(_unsafeStart: start, byteCount: reader.pageBytes)) && checkPath(to: key)
    }

    private func reportBadPage() -> Bool {
        reader.reportDamage("a page of table \(table.bucketName) has a corrupt record list")
        return false
    }

    private func checkCount() {
        let expected = reader.entries(table)
        if records != expected { reader.reportDamage("table \(table.bucketName) should have \(expected) records, but has \(records)") }
    }

    @inline(never)
    private func nextLong(_ body: (_ key: RawSpan, _ value: RawSpan) -> Bool) -> Bool {
        nextPair += 1
        let pair = pairs[nextPair - 1]
        return body(pair.key.rawSpan, pair.value.rawSpan)
    }

    @unsafe
    private func start(_ key: inout MDB_val, _ value: inout MDB_val) -> Int32 {
        if from.isEmpty { return unsafe mdb_cursor_get(cursor, &key, &value, MDB_FIRST) }
        let start = from
        return unsafe withValue(start.rawSpan.extracting(first: LongKeyEncoding.prefixBytes)) { prefix in
            unsafe key = prefix
            return unsafe mdb_cursor_get(cursor, &key, &value, MDB_SET_RANGE)
        }
    }
}
