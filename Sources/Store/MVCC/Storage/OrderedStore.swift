// The durable storage of the state machine: a set of tables, each an ordered map from bytes to bytes. LMDBStore is the real one;
// InMemoryStore serves tests and the simulator.
//
// Writes are asynchronous and in order. The owner collects changes in a StoreBatch and submits it. The store commits batches one
// after the other on its own thread, each atomically and durably. A reader sees what was committed when it was opened. The owner
// keeps submitted changes in memory until it learns that their batch is committed (see MVCC's pending revisions). Each batch also
// carries the consistent index of its data.

import Primitives

/// The tables, with the names and the order of the buckets in snapshot files.
package enum StoreTable: UInt8, CaseIterable, Sendable {
    case alarm, auth, authRoles, authUsers, cluster, key, lease, members, membersRemoved, meta

    package var bucketName: String {
        switch self {
        case .membersRemoved: "members_removed"
        default: "\(self)"
        }
    }
}

/// Changes to be committed together. All bytes lie in one buffer, in order, so that handing a batch to another thread moves one
/// allocation.
package struct StoreBatch: Sendable {
    package enum Operation: Sendable {
        /// Writes a pair. `append`: the key is greater than every other key in the table.
        case put(StoreTable, key: Range<Int>, value: Range<Int>, append: Bool)
        case delete(StoreTable, key: Range<Int>)
        case clear(StoreTable)
        /// Remembers a deletion whose tombstone is being compacted. The key index saved on disk still has the key, so startup replays it.
        case compactedTombstone(Range<Int>)
    }

    package internal(set) var bytes: [UInt8] = []
    package internal(set) var operations: [Operation] = []
    /// The batch's sequence number, which the store reports when the batch is committed.
    package var number: UInt64

    package init(number: UInt64) { self.number = number }

    package var isEmpty: Bool { operations.isEmpty }

    /// Roughly how much memory the batch takes.
    package var memoryBytes: Int { bytes.count + operations.count * MemoryLayout<Operation>.stride }

    package mutating func put(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan, append: Bool = false) {
        let keyRange = write(key)
        let valueRange = write(value)
        operations.append(.put(table, key: keyRange, value: valueRange, append: append))
    }

    package mutating func put(_ table: StoreTable, _ key: [UInt8], _ value: [UInt8], append: Bool = false) {
        put(table, key.rawSpan, value.rawSpan, append: append)
    }

    package mutating func delete(_ table: StoreTable, _ key: RawSpan) {
        let range = write(key)
        operations.append(.delete(table, key: range))
    }

    package mutating func delete(_ table: StoreTable, _ key: [UInt8]) { delete(table, key.rawSpan) }

    package mutating func clear(_ table: StoreTable) { operations.append(.clear(table)) }

    /// Reserves capacity for `more` deletions at 128 bytes each, which few exceed. Memory that is never written costs nothing.
    mutating func reserveAdditionalCapacity(for more: Int) {
        operations.reserveAdditionalCapacity(for: more)
        bytes.reserveAdditionalCapacity(for: more * 128)
    }

    private mutating func write(_ span: RawSpan) -> Range<Int> {
        let start = bytes.count
        bytes.append(span)
        return start..<bytes.count
    }
}

/// A consistent view of what was committed when the view was opened. Only one thread may use it. Open one per loop iteration and release it
/// soon, because an open view stops the store from reusing pages.
package protocol StoreView: AnyObject {
    /// Looks up `key`, and calls `body` with its borrowed value, or with nil if it does not exist.
    func get(_ table: StoreTable, _ key: RawSpan, _ body: (RawSpan?) -> Void)

    /// Looks up several keys of `keyBytes` bytes each, concatenated in `keys`. Calls `body` for each, in order.
    func get(_ table: StoreTable, each keyBytes: Int, of keys: RawSpan, _ body: (RawSpan?) -> Void)

    /// Calls `body` for each pair with from <= key < to in ascending order, until it returns false. `to`: nil for no end.
    func scan(_ table: StoreTable, from: [UInt8], to: [UInt8]?, _ body: (_ key: RawSpan, _ value: RawSpan) -> Bool)

    /// Runs `body`, whose reads need keys, revisions and sizes, but no values. The store may replace values with zeros to save work.
    func ignoringValues(_ body: () -> Void)

    /// The number of pairs in the table.
    func count(_ table: StoreTable) -> Int

    /// Reports corruption that the caller has detected. In a server this does not return: the process exits and repairs its store.
    func reportDamage(_ what: String)
}

extension StoreView {
    package func reportDamage(_ what: String) {}

    package func ignoringValues(_ body: () -> Void) { body() }

    /// Reports damage and ends the process, because the index refers to revisions that are missing from the store.
    func failMissing(_ revisions: String) -> Never {
        let what = "the key index refers to \(revisions) that the store lacks"
        reportDamage(what)
        unreachable(what)
    }

    package func get(_ table: StoreTable, each keyBytes: Int, of keys: RawSpan, _ body: (RawSpan?) -> Void) {
        for start in stride(from: 0, to: keys.byteCount, by: keyBytes) {
            get(table, keys.extracting(start..<start + keyBytes), body)
        }
    }
}

/// Reads a store from start to end, one chunk at a time.
package protocol StoreChunkReader: Sendable {
    associatedtype Chunk: Sendable

    /// The next chunk; nil at the end.
    mutating func next(_ view: any StoreView) -> Chunk?
}

package protocol OrderedStore: AnyObject {
    /// Returns a view of everything committed so far.
    func view() -> any StoreView

    /// Calls `take` for each chunk until it returns false. A store may read chunks ahead on another thread.
    func read<Reader: StoreChunkReader>(_ reader: Reader, _ take: (Reader.Chunk) -> Bool)

    /// The key index saved by an earlier process; nil if there is none, or if later writes have invalidated it.
    func savedIndex() -> SavedKeyIndexSource?

    /// Called after the saved index was loaded. Returns true if the store will record compacted tombstones from now on, so that the saved
    /// index stays usable. Otherwise the first commit invalidates it.
    func keepSavedIndex() -> Bool

    /// Submits changes, which are committed after all earlier ones. Does not wait.
    func submit(_ batch: StoreBatch)

    /// The number of the newest batch that is committed and durable; 0 when there is none.
    var committedBatch: UInt64 { get }

    /// How much space the store takes in the file system, and how much of it contains data, both without compression.
    var allocatedBytes: Int { get }
    var usedBytes: Int { get }
}

extension OrderedStore {
    /// Whether reading all records takes a second or more, so that even a small key index is worth saving.
    package var isSlowToScan: Bool { usedBytes >= 1 << 30 }

    package func savedIndex() -> SavedKeyIndexSource? { nil }
    package func keepSavedIndex() -> Bool { false }

    package func read<Reader: StoreChunkReader>(_ reader: Reader, _ take: (Reader.Chunk) -> Bool) {
        var reader = reader
        let view = view()
        while let chunk = reader.next(view), take(chunk) {}
    }
}

extension Array {
    /// Reserves capacity for `more` additional elements. Grows by at least a factor of two, so repeated calls stay cheap.
    mutating func reserveAdditionalCapacity(for more: Int) {
        if count + more > capacity { reserveCapacity(Swift.max(count + more, 2 * capacity)) }
    }
}
