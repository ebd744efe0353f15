// A read-only view of the key index for other threads, valid until the store changes. Before every change the store calls the callback
// given to `publishIndex`, which must return only when no thread uses the view and none will start to.
//
// The index is shared, and reading it writes nothing. The pending revisions are a copy-on-write copy, which costs nothing as long as the
// callback drops the view.

import Primitives

// Sendable: other threads only read the index, and the view is withdrawn before the index changes.
package struct SharedKeyIndexView: @unchecked Sendable {
    /// The largest response served from this view, as an estimated cost in bytes (see `RangeOptions.weight`).
    private static let weightMax = 64 << 10

    package let revision: Int64
    fileprivate let index: KeyIndex
    fileprivate let pending: PendingRevisions
    fileprivate let firstPending: Revision
    fileprivate let openBatch: (number: UInt64, bytes: [UInt8])

    /// Locates the pairs of a small range at the current revision, in key order; nil for any other range. Read them later from a store view
    /// that was opened while this view was published.
    package func find(_ key: RawSpan, _ end: RawSpan, _ options: RangeOptions, into pairs: inout KeyValueReadBatch) -> RangeResult? {
        guard !options.visitsAll else { return nil }
        pairs.reset(options)
        if end.byteCount == 0 {
            guard let version = index.version(of: key, at: .max) else { return RangeResult() }
            if options.countOnly { return RangeResult(count: 1) }
            guard options.weight(version) <= Self.weightMax else { return nil }
            add(version, &pairs)
            return RangeResult(count: 1, pairs: 1)
        }
        let isOpen = KeyIndex.isOpenEnd(end)
        let count = isOpen ? index.countAlive(from: key) : index.countAlive(from: key, to: end)
        if options.countOnly { return RangeResult(count: Int64(count)) }
        let wanted = options.limit > 0 ? min(count, Int(options.limit)) : count
        guard wanted <= Self.weightMax / 256 else { return nil }
        var (scan, weight) = (index.scan(from: key, to: end, isOpen: isOpen), 0)
        for _ in 0..<wanted {
            let version = index.entries.latest(index.nextAlive(&scan))
            weight += options.weight(version)
            guard weight <= Self.weightMax else { return nil }
            add(version, &pairs)
        }
        return RangeResult(count: Int64(count), more: wanted < count, pairs: wanted)
    }

    private func add(_ version: KeyVersion, _ pairs: inout KeyValueReadBatch) {
        guard version.revision >= firstPending, let item = pending.find(version.revision) else { return pairs.add(version) }
        let bytes = item.batch == openBatch.number ? openBatch.bytes : pending.bytes(item.batch)
        pairs.add(stored: bytes.rawSpan.extracting(item.stored))
    }
}

extension KeyValueStore {
    package var isIndexPublished: Bool { retractHandler != nil }

    package func publishIndex(hide: @escaping () -> Void) -> SharedKeyIndexView {
        invariant(!isWriting && !isIndexPublished, "the index is published once, between transactions")
        retractHandler = hide
        return SharedKeyIndexView(
            revision: currentRevision, index: index, pending: records.pending, firstPending: records.firstPending,
            openBatch: (batch.number, batch.bytes))
    }
}
