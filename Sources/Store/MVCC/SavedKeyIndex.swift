// The state that a member saves at shutdown, so that its next start need not read every revision: a memory image of the index, the
// compaction queues, and the keys of leases.
//
//     numbers | superseded, tombstones, orphans | tree and arena | keys with their leases
//
// Arena blocks refer to each other by position-independent references, so they are written and read verbatim. Ten million keys take about a
// second. A running member cannot pause that long, and writes `IncrementalKeyIndexFormat` instead.
//
// Both formats hold the index as of one revision. The store must track the deletions compacted since then (`SavedKeyIndexSource`). If the
// file is missing, damaged or outdated, the index is rebuilt from the revisions.

import Primitives

struct SavedKeyIndex {
    /// Increment this whenever the meaning of the bytes changes: here, or in KeyArena, KeyIndex, BTreeNodeAccessor or KeyEntryAccessor.
    /// `SavedIndexTests` has a file of this layout.
    static let layout: UInt64 = 1

    let index: KeyIndex
    private(set) var currentRevision: Int64
    private(set) var compactedRevision: Int64
    private(set) var finishedCompaction: Int64
    private(set) var queues = CompactionQueues()
    private(set) var leases: [(key: [UInt8], lease: Int64)] = []

    /// Nil if the file has another release's layout, or is damaged.
    init?(_ file: any SavedKeyIndexReader) {
        guard let head = file.numbers(9) else { return nil }
        func signed(_ i: Int) -> Int64 { Int64(bitPattern: head[i]) }
        (currentRevision, compactedRevision, finishedCompaction) = (signed(1), signed(2), signed(3))
        if head[0] == IncrementalKeyIndexFormat.layout {
            index = KeyIndex()
            guard let orphans = file.numbers(3 * Int(head[6])) else { return nil }
            queues.orphans = SavedKeyIndex.orphans(orphans)
            guard readKeys(file) else { return nil }
            return
        }
        guard head[0] == SavedKeyIndex.layout else { return nil }
        guard let superseded = SavedKeyIndex.queue(file, Int(head[4])), let tombstones = SavedKeyIndex.queue(file, Int(head[5])),
            let orphans = file.numbers(3 * Int(head[6])), let index = KeyIndex(file), let leases = file.numbers(2 * Int(head[7])),
            let keys = file.bytes(Int(head[8]))
        else { return nil }
        self.index = index
        queues = CompactionQueues(superseded: superseded, tombstones: tombstones, orphans: SavedKeyIndex.orphans(orphans))
        var start = 0
        for i in stride(from: 0, to: leases.count, by: 2) {
            let end = start + Int(leases[i])
            self.leases.append((Array(keys[start..<end]), Int64(bitPattern: leases[i + 1])))
            start = end
        }
    }

    private mutating func readKeys(_ file: any SavedKeyIndexReader) -> Bool {
        var garbage = CompactionQueues()
        var leases: [(key: [UInt8], lease: Int64)] = []
        let index = index
        let isWhole = IncrementalKeyIndexFormat.read(file) { key, version, lease in
            let change = index.restore(key, version)
            if version.storedBytes > 0 { index.entries.setStoredBytes(change.entry, Int(version.storedBytes)) }
            garbage.add(change)
            if lease != 0 { leases.append(([UInt8](key), lease)) }
        }
        self.leases = leases
        queues.append(unsorted: garbage)
        return isWhole
    }

    private static func orphans(_ numbers: [UInt64]) -> [(revision: Revision, isTombstone: Bool)] {
        stride(from: 0, to: numbers.count, by: 3).map { i in
            (Revision(main: Int64(bitPattern: numbers[i]), sub: Int64(bitPattern: numbers[i + 1])), numbers[i + 2] != 0)
        }
    }

    private static func queue(_ file: any SavedKeyIndexReader, _ count: Int) -> PagedList<CompactionQueues.Item>? {
        guard let numbers = file.numbers(2 * count) else { return nil }
        var queue = PagedList<CompactionQueues.Item>()
        for i in stride(from: 0, to: numbers.count, by: 2) {
            let place = numbers[i + 1]
            queue.append(
                CompactionQueues.Item(
                    Revision(main: Int64(bitPattern: numbers[i]), sub: Int64(place >> 32)), KeyIndex.Ref(truncatingIfNeeded: place)))
        }
        return queue
    }
}

extension KeyValueStore {
    /// A smaller index is not saved: rebuilding it from the revisions takes less time than one commit.
    private static let savedBytesMin = 8 << 20

    /// Whether to save the key index at shutdown. In a small store it is not if it is small, or consists mostly of free blocks, which a
    /// rebuild would release.
    package var isIndexWorthSaving: Bool {
        records.store.isSlowToScan || indexUsedBytes >= KeyValueStore.savedBytesMin && indexUsedBytes >= indexAllocatedBytes / 2
    }

    /// Saves the index, so that the next start need not rebuild it from the revisions. All batches must be committed.
    /// - Parameter leases: each key that has a lease, in key order.
    package func save(_ leases: [(key: [UInt8], lease: Int64)], to file: any SavedKeyIndexWriter) {
        invariant(!isWriting && pendingRevisions == 0 && batch.isEmpty, "an index is saved when everything is in the store")
        let keyBytes = leases.reduce(0) { $0 + $1.key.count }
        let queues = compactor.queues
        let counts = [queues.superseded.count, queues.tombstones.count, queues.orphans.count, leases.count, keyBytes]
        file.write([SavedKeyIndex.layout] + revisionNumbers + counts.map { UInt64($0) })
        file.write(CompactionQueues.numbers(queues.superseded))
        file.write(CompactionQueues.numbers(queues.tombstones))
        file.write(queues.orphanNumbers)
        index.save(to: file)
        file.write(leases.flatMap { [UInt64($0.key.count), UInt64(bitPattern: $0.lease)] })
        let keys = leases.flatMap(\.key)
        if !keys.isEmpty { file.write(keys.rawSpan) }
    }

    /// The revisions in the header of a saved index.
    var revisionNumbers: [UInt64] { [currentRevision, compactedRevision, compactor.finishedRevision].map { UInt64(bitPattern: $0) } }
}

extension CompactionQueues {
    var orphanNumbers: [UInt64] {
        orphans.flatMap { [UInt64(bitPattern: $0.revision.main), UInt64(bitPattern: $0.revision.sub), $0.isTombstone ? 1 : 0] }
    }

    fileprivate static func numbers(_ queue: PagedList<Item>) -> [UInt64] {
        var numbers: [UInt64] = []
        numbers.reserveCapacity(2 * queue.count)
        for i in 0..<queue.count {
            let garbage = queue[i]
            numbers.append(UInt64(bitPattern: garbage.main))
            numbers.append(UInt64(garbage.sub) << 32 | UInt64(garbage.entry))
        }
        return numbers
    }
}
