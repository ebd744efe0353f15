// Reads. The pairs of a response are appended as encoded fields, copied straight from the store.
//
// The order of evaluation is part of the contract (docs/spec/requests.md#ranges): collect in key order (at most limit + 1 when
// nothing reorders or filters), drop by revision filters, sort, cut to the limit. The count is of all keys in the range.
//
// A response can be cut off at a given size, so that no range blocks other requests. With such a limit it is also cut off as soon as a pair
// had to be read from disk. A `RangeCursor` reads the remainder.

import Primitives

/// The options of a range request besides its keys.
package struct RangeOptions: Sendable, Equatable {
    package enum SortOrder: Sendable { case none, ascend, descend }
    package enum SortTarget: Sendable { case key, version, create, mod, value }

    /// Zero or less for no limit.
    package var limit: Int64 = 0
    /// Zero or less for the latest revision.
    package var revision: Int64 = 0
    package var order = SortOrder.none
    package var target = SortTarget.key
    package var keysOnly = false
    /// Whether the pairs of a keys-only response lack their lease too.
    package var omitsLeases = false
    package var countOnly = false
    /// Each of these filters is active when it is not zero.
    package var minModRevision: Int64 = 0
    package var maxModRevision: Int64 = 0
    package var minCreateRevision: Int64 = 0
    package var maxCreateRevision: Int64 = 0

    package init() {}

    var filters: Bool {
        minModRevision != 0 || maxModRevision != 0 || minCreateRevision != 0 || maxCreateRevision != 0
    }

    /// The sort order to use. As in etcd, an unspecified order means ascending if the sort target is not the key.
    var effectiveOrder: SortOrder { target != .key && order == .none ? .ascend : order }
    /// Whether the response is in ascending key order, so that no sorting is needed.
    var keepsKeyOrder: Bool { target == .key && order != .descend }

    /// Whether every key of the range may have to be visited, regardless of the limit.
    package var visitsAll: Bool { revision > 0 || filters || !keepsKeyOrder }

    func accepts(create: Int64, mod: Int64) -> Bool {
        if maxModRevision != 0 && mod > maxModRevision { return false }
        if minModRevision != 0 && mod < minModRevision { return false }
        if maxCreateRevision != 0 && create > maxCreateRevision { return false }
        if minCreateRevision != 0 && create < minCreateRevision { return false }
        return true
    }
}

package struct RangeResult {
    /// The number of keys in the range at the revision, regardless of the limit and filters.
    package var count: Int64 = 0
    package var more = false
    /// The number of pairs that were appended.
    package var pairs = 0
    /// A cursor for the rest of the response, if it was too large to produce at once. `count` and `more` then come from the cursor.
    package var remainder: RangeRemainder?

    /// Appends the `more` and `count` fields of a RangeResponse.
    package func appendCounts(to bytes: inout [UInt8]) {
        ProtobufFieldWriter.number(0x18, more ? 1 : 0, &bytes)
        ProtobufFieldWriter.number(0x20, count, &bytes)
    }
}

/// Boxes a `RangeCursor`, so that the usual `RangeResult`, which has none, stays small.
package final class RangeRemainder {
    package let cursor: RangeCursor
    init(_ cursor: RangeCursor) { self.cursor = cursor }
}

extension RangeOptions {
    /// The "weight" of a pair: the estimated cost of returning it, in bytes copied. The lookup itself counts as a few hundred bytes.
    @inline(__always)
    func weight(_ version: KeyVersion) -> Int {
        if keysOnly { return 512 }
        // A size of 0 means that the pair is too large for the index to record its size (over 64 KiB). Assume 256 KiB.
        return 256 + (version.storedBytes == 0 ? 1 << 18 : Int(version.storedBytes))
    }

    /// The estimated cost of reading a pair from the store, as a multiple of the cost of visiting one key in the index.
    func stepsToRead(_ version: KeyVersion) -> Int { 16 + weight(version) >> 10 }
}

extension KeyValueStore {
    /// Like `checkRevision`, for a range inside a transaction. Here a negative revision below the compacted one (initially -1) is refused
    /// too, as in etcd, because all members must reach the same result.
    func checkTxnRevision(_ revision: Int64) throws(KeyValueError) {
        if revision == 0 { return }
        if revision > currentRevision { throw .future }
        if revision < compactedRevision { throw .compacted }
    }

    /// Appends the pairs of a range as protobuf fields with `tag` (0x12 is `kvs` in a RangeResponse). `end` is etcd's `range_end`: empty
    /// for a single key, one zero byte for no upper bound. Once the estimated cost in bytes reaches `weightMax`, the remaining pairs are
    /// deferred to the result's cursor; 0 defers all of them.
    package func range(
        _ key: RawSpan, _ end: RawSpan, _ options: RangeOptions, field tag: UInt8 = 0x12, weightMax: Int = .max,
        into bytes: inout [UInt8]
    ) throws(KeyValueError) -> RangeResult {
        try checkRevision(options.revision)
        operations.ranges += 1
        // Inside a write transaction, a request for `currentRevision` reads the state before the transaction's changes.
        let main = options.revision > 0 && (options.revision < currentRevision || isWriting) ? options.revision : newest
        return RangeReader(store: self, main: main, options: options, tag: tag, weightMax: weightMax).read(key, end, into: &bytes)
    }

    /// Appends the pairs that a write to these keys is about to replace (`prev_kv`). If their estimated cost in bytes exceeds `weightMax`,
    /// returns a cursor for the rest.
    package func listPrevious(
        _ key: RawSpan, _ end: RawSpan, field tag: UInt8, weightMax: Int = .max, into bytes: inout [UInt8]
    ) -> ResponseCursor? {
        let reader = RangeReader(store: self, main: newest, options: RangeOptions(), tag: tag, weightMax: weightMax)
        return reader.read(key, end, into: &bytes).remainder.map { ResponseCursor(pairs: $0.cursor, field: tag) }
    }

    /// Opens a cursor that reads a range in chunks, in key order. `end` is interpreted like etcd's `range_end`.
    package func openRange(_ key: RawSpan, _ end: RawSpan, _ options: RangeOptions) throws(KeyValueError) -> RangeCursor {
        try checkRevision(options.revision)
        let isNow = options.revision <= 0 || options.revision == currentRevision
        return RangeCursor(key, end, options, at: isNow ? newest : options.revision, in: self)
    }
}

/// Reads the first part of one response. Single keys, and plain ranges of the current state, need no cursor unless they are cut off.
private struct RangeReader {
    let store: KeyValueStore
    /// The revision to read at; .max for the current state.
    let main: Int64
    let options: RangeOptions
    let tag: UInt8
    let weightMax: Int

    func read(_ key: RawSpan, _ end: RawSpan, into bytes: inout [UInt8]) -> RangeResult {
        if end.byteCount == 0 && (weightMax != 0 || options.countOnly) { return readKey(key, &bytes) }
        if options.countOnly {
            if main == .max { return RangeResult(count: Int64(store.count(from: key, to: end))) }
            // Sorting and filters do not affect the count.
            var plain = RangeOptions()
            plain.countOnly = true
            return readFirstPairs(of: RangeCursor(key, end, plain, at: main, in: store), &bytes)
        }
        if weightMax != 0 && main == .max && options.keepsKeyOrder && !options.filters { return readCurrent(key, end, &bytes) }
        let cursor =
            options.target == .key
            ? RangeCursor(key, end, options, at: main, in: store) : RangeCursor(sorting: key, end, options, at: main, in: store)
        return weightMax == 0 ? RangeResult(remainder: RangeRemainder(cursor)) : readFirstPairs(of: cursor, &bytes)
    }

    private func readKey(_ key: RawSpan, _ bytes: inout [UInt8]) -> RangeResult {
        guard let version = store.index.version(of: key, at: main) else { return RangeResult() }
        if options.countOnly { return RangeResult(count: 1) }
        if options.filters, !options.accepts(create: store.records.complete(version).createRevision, mod: version.revision.main) {
            return RangeResult(count: 1)
        }
        store.records.append(version, options, tag, &bytes)
        return RangeResult(count: 1, pairs: 1)
    }

    private func readCurrent(_ key: RawSpan, _ end: RawSpan, _ bytes: inout [UInt8]) -> RangeResult {
        let (index, records) = (store.index, store.records)
        let limit = options.limit > 0 ? Int(options.limit) : Int.max
        var scan = index.scan(from: key, to: end, isOpen: KeyIndex.isOpenEnd(end))
        var pairs = BatchedKeyValueReader(records, options, tag)
        var (given, last, weightLeft) = (0, KeyIndex.Ref(0), weightMax)
        while given < limit, weightLeft > 0, case let ref = index.nextAlive(&scan), ref != 0 {
            let version = index.entries.latest(ref)
            let hasWaited = pairs.add(version, records, &bytes)
            (given, last) = (given + 1, ref)
            weightLeft = hasWaited && weightMax != .max ? 0 : weightLeft - options.weight(version)
        }
        pairs.finish(records, &bytes)
        if weightLeft <= 0 {
            let rest = RangeCursor(key, end, options, at: main, in: store, after: (last, given))
            return RangeResult(pairs: given, remainder: RangeRemainder(rest))
        }
        let count = given < limit ? given : store.count(from: key, to: end)
        if count > given, !store.isInsideWrite {
            store.countCache.insert(store.currentRevision, after: index.key(last), end, Int64(count - given))
        }
        return RangeResult(count: Int64(count), more: count > given, pairs: given)
    }

    private func readFirstPairs(of whole: consuming RangeCursor, _ bytes: inout [UInt8]) -> RangeResult {
        let records = store.records
        var (cursor, given, weightLeft) = (whole, 0, weightMax)
        var pairs = BatchedKeyValueReader(records, options, tag)
        repeat {
            // Visiting a key costs about as much as copying 256 bytes.
            cursor.advance(store, stepsMax: weightMax / 256 + 1) { version in
                let hasWaited = pairs.add(version, records, &bytes)
                given += 1
                weightLeft -= options.weight(version)
                return weightLeft > 0 && !hasWaited
            }
        } while !cursor.isFinished && weightMax == .max
        pairs.finish(records, &bytes)
        guard cursor.isFinished else { return RangeResult(pairs: given, remainder: RangeRemainder(cursor)) }
        return RangeResult(count: cursor.count, more: cursor.more, pairs: given)
    }
}

/// Appends pairs in order. Consecutive pairs are fetched from the store in groups, because most of the cost is the overhead of each
/// lookup.
private struct BatchedKeyValueReader {
    /// The most pairs fetched in one group, which bounds the disk reads between two checks for a stall. The first groups are smaller.
    private static let keysMax = 16

    private let options: RangeOptions
    private let tag: UInt8
    private let firstPending: Revision
    /// The revision keys collected for the next batched lookup. Only the first `gatheredBytes` bytes are in use.
    private var keys: [UInt8] = []
    private var gatheredBytes = 0
    private var groupBytes = 2 * RevisionKey.putCount

    init(_ records: RecordStore, _ options: RangeOptions, _ tag: UInt8) {
        self.options = options
        self.tag = tag
        firstPending = records.firstPending
        swap(&keys, &records.gatheredKeys)
        if keys.isEmpty { keys = [UInt8](repeating: 0, count: BatchedKeyValueReader.keysMax * RevisionKey.putCount) }
    }

    /// Adds a pair to the response, possibly later as part of a group. Returns true if a read had to wait for the disk.
    @inline(__always)
    mutating func add(_ version: KeyVersion, _ records: RecordStore, _ bytes: inout [UInt8]) -> Bool {
        if options.keysOnly || version.revision >= firstPending {
            read(records, &bytes)
            records.append(version, options, tag, &bytes)
            return records.diskStalls.hasWaitedForDisk()
        }
        RevisionKey.write(version.revision, over: &keys, at: gatheredBytes)
        gatheredBytes += RevisionKey.putCount
        if gatheredBytes < groupBytes { return false }
        read(records, &bytes)
        groupBytes = min(2 * groupBytes, BatchedKeyValueReader.keysMax * RevisionKey.putCount)
        return records.diskStalls.checkNow()
    }

    mutating func finish(_ records: RecordStore, _ bytes: inout [UInt8]) {
        read(records, &bytes)
        swap(&keys, &records.gatheredKeys)
    }

    @inline(__always)
    private mutating func read(_ records: RecordStore, _ bytes: inout [UInt8]) {
        if gatheredBytes == 0 { return }
        let keys = keys
        records.appendStored(keys: keys.rawSpan.extracting(first: gatheredBytes), field: tag, to: &bytes)
        gatheredBytes = 0
    }
}

extension RecordStore {
    /// Appends one pair. Its record must be read even without the value, because the index does not know the lease.
    @inline(__always)
    fileprivate func append(_ version: KeyVersion, _ options: RangeOptions, _ tag: UInt8, _ bytes: inout [UInt8]) {
        guard options.keysOnly else { return appendStored(version.revision, field: tag, to: &bytes) }
        withMetadata(version.revision) { ProtobufFieldWriter.pairWithoutValue(tag, $0, omitsLease: options.omitsLeases, &bytes) }
    }
}
