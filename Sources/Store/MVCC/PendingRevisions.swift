// The revisions that are written but not yet known to be durable. Reads take them from here, never from the store. Their records stay in
// the buffers of their batches, so nothing is copied.
//
//     batches    | 7 (submitted) | 8 (submitted) | 9 (being filled, belongs to KeyValueStore) |
//     revisions  | 100.0  101.0  |  102.0 102.1  |  103.0 ...                                  |
//
// Invariant: revisions ascend, and none after the first one is missing.

import Primitives

/// Memory that is no longer needed and takes milliseconds to free. Any thread may free it.
package struct BuffersToFree: Sendable {
    static let bytesMin = 4 << 20

    let bytes: [UInt8]
    let items: [[PendingRevisions.Item]]
    var changes: [KeyValueStore.Change] = []
}

struct PendingRevisions {
    struct Item: Sendable {
        var revision: Revision
        var isTombstone: Bool
        var batch: UInt64
        /// The range of the encoded KeyValue within the batch's buffer.
        var stored: Range<Int>
    }

    private var items = PagedList<Item>()
    /// The buffers of submitted batches, in batch order. Each is released as soon as its batch is durable, because under continuous writes
    /// the queue never becomes empty.
    private var submitted = Deque<(number: UInt64, bytes: [UInt8])>()
    private(set) var submittedBytes = 0

    var count: Int { items.count }
    var firstRevision: Revision? { items.isEmpty ? nil : items[0].revision }

    subscript(_ i: Int) -> Item { items[i] }

    mutating func append(_ item: Item) { items.append(item) }

    /// Called when the current batch was submitted to the store.
    mutating func markSubmitted(_ number: UInt64, _ bytes: [UInt8]) {
        submitted.append((number, bytes))
        submittedBytes += bytes.count
    }

    /// Drops the revisions of all batches up to `number`, which are now durable. Returns a large buffer for another thread to free, if any.
    mutating func drop(through number: UInt64) -> BuffersToFree? {
        var large: BuffersToFree?
        while let first = submitted.first, first.number <= number {
            submittedBytes -= first.bytes.count
            submitted.removeFirst()
            let list = items.takeFirst(items.prefixCount { $0.batch <= first.number })
            if first.bytes.count >= BuffersToFree.bytesMin { large = BuffersToFree(bytes: first.bytes, items: list) }
        }
        return large
    }

    /// Looks up a pending revision; nil if it is older than all of them, and so must be read from the store.
    func find(_ revision: Revision) -> Item? {
        guard let first = firstRevision, first <= revision else { return nil }
        // Most transactions change one key, so the difference of the revisions is a good first guess.
        let guess = Int(revision.main - first.main)
        if guess < items.count && items[guess].revision == revision { return items[guess] }
        let i = items.prefixCount { $0.revision < revision }
        invariant(i < items.count && items[i].revision == revision, "revision \(revision) is pending")
        return items[i]
    }

    /// The number of items before `revision`.
    func index(of revision: Revision) -> Int { items.prefixCount { $0.revision < revision } }

    /// Bytes of a submitted batch.
    func bytes(_ number: UInt64) -> [UInt8] {
        guard let first = submitted.first else { unreachable("batch \(number) is not pending") }
        return submitted[Int(number - first.number)].bytes
    }
}

extension StoreBatch {
    /// Adds the record of a put to the batch. Returns the ranges of the key and of the encoded KeyValue within the batch's buffer.
    mutating func putRevision(
        _ revision: Revision, key: RawSpan, value: RawSpan, create: Int64, version: Int64, lease: Int64
    ) -> (key: Range<Int>, stored: Range<Int>) {
        let start = bytes.count
        RevisionKey.append(revision, isTombstone: false, to: &bytes)
        let stored = bytes.count
        StoredKeyValue.append(
            key: key, value: value, create: create, mod: revision.main, version: version, lease: lease, to: &bytes)
        operations.append(.put(.key, key: start..<stored, value: stored..<bytes.count, append: true))
        let keyStart = stored + 1 + ProtobufFieldWriter.varintCount(UInt64(key.byteCount))
        return (keyStart..<keyStart + key.byteCount, stored..<bytes.count)
    }

    mutating func putTombstone(_ revision: Revision, key: RawSpan) -> (key: Range<Int>, stored: Range<Int>) {
        let start = bytes.count
        RevisionKey.append(revision, isTombstone: true, to: &bytes)
        let stored = bytes.count
        ProtobufFieldWriter.bytes(0x0a, key, &bytes)
        operations.append(.put(.key, key: start..<stored, value: stored..<bytes.count, append: true))
        let keyStart = bytes.count - key.byteCount
        return (keyStart..<bytes.count, stored..<bytes.count)
    }

    mutating func deleteRevision(_ revision: Revision, isTombstone: Bool) {
        let start = bytes.count
        RevisionKey.append(revision, isTombstone: isTombstone, to: &bytes)
        operations.append(.delete(.key, key: start..<bytes.count))
    }

    /// Creates a batch with about the capacity that `previous` needed, to avoid reallocations while it grows.
    init(number: UInt64, like previous: borrowing StoreBatch) {
        self.init(number: number)
        bytes.reserveCapacity(min(previous.bytes.count + previous.bytes.count / 4, 3 << 20))
        operations.reserveCapacity(min(previous.operations.count, 4096))
    }
}
