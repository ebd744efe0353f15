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
    /// Throws if a revision cannot be read. Zero or less means the latest revision, which is always readable.
    package func checkRevision(_ revision: Int64) throws(KeyValueError) {
        if revision > currentRevision { throw .future }
        if revision > 0 && revision < compactedRevision { throw .compacted }
    }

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
        if options.countOnly { return countOnlyRange(key, end, at: main, options, weightMax) }
        if weightMax == 0 { return RangeResult(remainder: RangeRemainder(deferredCursor(key, end, at: main, options))) }
        if end.byteCount == 0 { return singleKeyRange(key, at: main, options, tag, &bytes) }
        if options.keepsKeyOrder && !options.filters { return keyOrderedRange(key, end, at: main, options, tag, weightMax, &bytes) }
        return appendFirstPairs(of: deferredCursor(key, end, at: main, options), tag, weightMax, &bytes)
    }

    /// Appends the pairs that a write to these keys is about to replace (`prev_kv`). If their estimated cost in bytes exceeds `weightMax`,
    /// returns a cursor for the rest.
    package func listPrevious(
        _ key: RawSpan, _ end: RawSpan, field tag: UInt8, weightMax: Int = .max, into bytes: inout [UInt8]
    ) -> ResponseCursor? {
        if weightMax == 0 { return ResponseCursor(pairs: deferredCursor(key, end, at: newest, RangeOptions()), field: tag) }
        let result =
            end.byteCount == 0
            ? singleKeyRange(key, at: newest, RangeOptions(), tag, &bytes)
            : keyOrderedRange(key, end, at: newest, RangeOptions(), tag, weightMax, &bytes)
        return result.remainder.map { ResponseCursor(pairs: $0.cursor, field: tag) }
    }

    private func deferredCursor(_ key: RawSpan, _ end: RawSpan, at main: Int64, _ options: RangeOptions) -> RangeCursor {
        if options.target == .key { return cursor(key, end, options, at: main) }
        let end = end.byteCount == 0 ? [UInt8](key) + [0] : [UInt8](end)
        return cursor(over: SortedRangeSearch(key, end.rawSpan, options, in: sortBudget), options, at: main)
    }

    /// Converts a cost limit in bytes into a number of keys to visit. Visiting a key costs about as much as copying 256 bytes.
    private static func stepsMax(_ weightMax: Int) -> Int { weightMax == .max ? .max : weightMax / 256 + 1 }

    private func countOnlyRange(
        _ key: RawSpan, _ end: RawSpan, at main: Int64, _ options: RangeOptions, _ weightMax: Int
    ) -> RangeResult {
        if main == .max || end.byteCount == 0 { return RangeResult(count: Int64(count(key, end, at: main))) }
        if let known = countCache.find(main, key, end) { return RangeResult(count: known) }
        var scan = index.scan(from: key, to: end, isOpen: KeyValueStore.isOpenEnd(end))
        var result = RangeResult()
        while let (ref, _) = next(&scan, at: main) {
            result.count += 1
            if result.count < Self.stepsMax(weightMax) { continue }
            result.remainder = RangeRemainder(cursor(after: ref, key, end, options, at: main, given: 0, walked: result.count))
            break
        }
        return result
    }

    private func singleKeyRange(
        _ key: RawSpan, at main: Int64, _ options: RangeOptions, _ tag: UInt8, _ bytes: inout [UInt8]
    ) -> RangeResult {
        let ref = index.find(key)
        guard ref != 0, let version = index.entries.version(ref, at: main), !version.isTombstone else {
            return RangeResult()
        }
        if options.filters {
            let known = complete(version)
            if !options.accepts(create: known.createRevision, mod: known.revision.main) {
                return RangeResult(count: 1)
            }
        }
        append(version, options, tag, &bytes)
        return RangeResult(count: 1, pairs: 1)
    }

    private func keyOrderedRange(
        _ key: RawSpan, _ end: RawSpan, at main: Int64, _ options: RangeOptions, _ tag: UInt8, _ weightMax: Int,
        _ bytes: inout [UInt8]
    ) -> RangeResult {
        let limit = options.limit > 0 ? Int(options.limit) : Int.max
        var result = RangeResult()
        var scan = index.scan(from: key, to: end, isOpen: KeyValueStore.isOpenEnd(end))
        var pairs = BatchedKeyValueReader(self, options, tag)
        var given = 0
        var last: KeyIndex.Ref = 0
        var weightLeft = weightMax
        // The cursor for the remainder is built after the loop, to keep the loop short for small responses.
        var cutAt: KeyIndex.Ref = 0
        while given < limit, let (ref, version) = next(&scan, at: main) {
            let hasWaited = pairs.add(version, self, &bytes)
            given += 1
            last = ref
            let weight = options.weight(version)
            weightLeft -= weight
            if weightLeft <= 0 || hasWaited && weightMax != .max {
                cutAt = ref
                break
            }
        }
        pairs.finish(self, &bytes)
        result.pairs = given
        if cutAt != 0 {
            result.remainder = RangeRemainder(cursor(after: cutAt, key, end, options, at: main, given: given, walked: Int64(given)))
            return result
        }
        if result.pairs < limit {
            result.count = Int64(result.pairs)
        } else if main == .max {
            result.count = Int64(count(key, end, at: main))
        } else if let known = countCache.find(main, key, end) {
            result.count = known
        } else {
            result.count = Int64(result.pairs)
            var steps = Self.stepsMax(weightMax)
            while let (ref, _) = next(&scan, at: main) {
                result.count += 1
                steps -= 1
                if steps > 0 { continue }
                let rest = cursor(after: ref, key, end, options, at: main, given: given, walked: result.count, last: last)
                result.remainder = RangeRemainder(rest)
                return result
            }
        }
        result.more = result.count > Int64(result.pairs)
        if result.more, !isInsideWrite { cacheRemainingCount(min(main, currentRevision), last, end, result.count - Int64(given)) }
        return result
    }

    /// Caches the number of remaining keys, in case the client requests the page after `last`.
    private func cacheRemainingCount(_ revision: Int64, _ last: KeyIndex.Ref, _ end: RawSpan, _ left: Int64) {
        let index = index
        countCache.insert(revision, after: index.key(last), end, left)
    }

    /// Appends one pair, with or without its value.
    @inline(__always)
    func append(_ version: KeyVersion, _ options: RangeOptions, _ tag: UInt8, _ bytes: inout [UInt8]) {
        if !options.keysOnly {
            appendStored(version.revision, field: tag, to: &bytes)
        } else {
            appendKeyOnly(version.revision, tag, &bytes)
        }
    }

    /// Appends pairs in order. Consecutive pairs are fetched from the store in groups, because most of the cost is the overhead of each
    /// lookup.
    struct BatchedKeyValueReader {
        /// The most pairs fetched in one group, which bounds the disk reads between two checks for a stall. The first groups are smaller.
        private static let keysMax = 16

        private let options: RangeOptions
        private let tag: UInt8
        private let firstPending: Revision
        /// The revision keys collected for the next batched lookup. Only the first `gatheredBytes` bytes are in use.
        private var keys: [UInt8] = []
        private var gatheredBytes = 0
        private var groupBytes = 2 * RevisionKey.putCount

        init(_ store: KeyValueStore, _ options: RangeOptions, _ tag: UInt8) {
            self.options = options
            self.tag = tag
            firstPending = store.firstPending
            swap(&keys, &store.gatheredKeys)
            if keys.isEmpty { keys = [UInt8](repeating: 0, count: BatchedKeyValueReader.keysMax * RevisionKey.putCount) }
        }

        /// Adds a pair to the response, possibly later as part of a group. Returns true if a read had to wait for the disk.
        @inline(__always)
        mutating func add(_ version: KeyVersion, _ store: KeyValueStore, _ bytes: inout [UInt8]) -> Bool {
            if options.keysOnly || version.revision >= firstPending {
                read(store, &bytes)
                store.append(version, options, tag, &bytes)
                return store.diskStalls.hasWaitedForDisk()
            }
            RevisionKey.write(version.revision, over: &keys, at: gatheredBytes)
            gatheredBytes += RevisionKey.putCount
            if gatheredBytes < groupBytes { return false }
            read(store, &bytes)
            groupBytes = min(2 * groupBytes, BatchedKeyValueReader.keysMax * RevisionKey.putCount)
            return store.diskStalls.checkNow()
        }

        mutating func finish(_ store: KeyValueStore, _ bytes: inout [UInt8]) {
            read(store, &bytes)
            swap(&keys, &store.gatheredKeys)
        }

        @inline(__always)
        private mutating func read(_ store: KeyValueStore, _ bytes: inout [UInt8]) {
            if gatheredBytes == 0 { return }
            let keys = keys
            store.appendStored(keys: keys.rawSpan.extracting(first: gatheredBytes), field: tag, to: &bytes)
            gatheredBytes = 0
        }
    }

    /// Appends a pair without its value. The record must still be read, because the index does not know the lease.
    private func appendKeyOnly(_ revision: Revision, _ tag: UInt8, _ bytes: inout [UInt8]) {
        withStored(revision) { ProtobufFieldWriter.pairWithoutValue(tag, $0, &bytes) }
    }

    /// The encoded size of a pair as a protobuf field of a response, including tag and length.
    func fieldBytes(_ version: KeyVersion, keysOnly: Bool) -> Int {
        if version.storedBytes > 0 && !keysOnly { return ProtobufFieldWriter.bytesCount(Int(version.storedBytes)) }
        var count = 0
        withStored(version.revision) { stored in
            guard keysOnly else { return count = stored.byteCount }
            guard let known = StoredKeyValue(stored) else { unreachable("stored bytes are a KeyValue") }
            count = known.countWithoutValue
        }
        return ProtobufFieldWriter.bytesCount(count)
    }

    /// Returns the numeric fields of a stored revision. The byte ranges in the result are invalid, because the record is not retained.
    func parts(_ revision: Revision) -> StoredKeyValue {
        scratch.removeAll(keepingCapacity: scratch.capacity <= 1 << 16)
        var bytes = scratch
        scratch = []
        appendStored(revision, to: &bytes)
        guard let parts = StoredKeyValue(bytes.rawSpan) else { unreachable("stored bytes are a KeyValue") }
        scratch = bytes
        return parts
    }

    /// Returns `version` with its create revision and version number, reading them from the store if the index does not have them.
    func complete(_ version: KeyVersion) -> KeyVersion {
        if version.version != 0 { return version }
        let parts = self.parts(version.revision)
        var known = version
        known.createRevision = parts.createRevision
        known.version = parts.version
        return known
    }

    /// Appends the first pairs of a sorted or filtered response.
    private func appendFirstPairs(of whole: consuming RangeCursor, _ tag: UInt8, _ weightMax: Int, _ bytes: inout [UInt8]) -> RangeResult {
        var (cursor, result) = (whole, RangeResult())
        let options = cursor.options
        var pairs = BatchedKeyValueReader(self, options, tag)
        var weightLeft = weightMax
        repeat {
            let steps = weightMax == .max ? 1_024 : Self.stepsMax(weightMax)
            cursor.advance(self, stepsMax: steps) { version in
                let hasWaited = pairs.add(version, self, &bytes)
                result.pairs += 1
                weightLeft -= options.weight(version)
                return weightLeft > 0 && !hasWaited
            }
        } while !cursor.isFinished && weightMax == .max
        pairs.finish(self, &bytes)
        if cursor.isFinished {
            (result.count, result.more) = (cursor.count, cursor.more)
        } else {
            result.remainder = RangeRemainder(cursor)
        }
        return result
    }
}
