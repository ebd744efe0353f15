// Rebuilds the in-memory state at startup. One scan of the stored revisions, in sorted runs, restores the index, the compaction queues and
// the keys of leases. If the previous process saved its index, only later revisions are read:
//
//     saved index  +  later revisions  +  deletions compacted since (`CompactedTombstone`)  -  what finished compactions have deleted
//
// The records may come from another server's snapshot, so they are checked. A store that cannot be right is refused with the place of the
// error, never repaired by guessing.

import Primitives

/// The invalid record that prevents loading a store.
package enum StoreLoadError: Error, Equatable, Sendable, CustomStringConvertible {
    case badRevisionKey([UInt8])
    case badKeyValue(Revision)
    case outOfOrder(Revision)
    case badCompactionRecord(String)
    /// An invalid record in any table other than the key table, with its key.
    case badRecord(StoreTable, [UInt8])

    package var description: String { "the store is damaged: \(cause). Replace the member from a healthy one, or restore a backup." }

    package var cause: String {
        switch self {
        case .badRevisionKey(let key): "its key table holds \(Hexadecimal.encode(key)), which is not a revision"
        case .badKeyValue(let revision): "the key-value record at revision \(revision) cannot be decoded"
        case .outOfOrder(let revision): "the record at revision \(revision) is duplicated or out of order"
        case .badCompactionRecord(let name): "its record \(name) is not a valid revision"
        case .badRecord(let table, let record): "its table \(table.bucketName) holds an invalid record, \(Hexadecimal.encode(record))"
        }
    }
}

/// Collects the superseded revisions and tombstones found during a restore, and sorts them by revision for the compaction queues.
struct CompactionQueueBuilder {
    private var superseded: [KeyValueStore.CompactionQueueItem] = []
    private var tombstones: [KeyValueStore.CompactionQueueItem] = []

    mutating func add(_ change: KeyIndex.WriteResult, _ version: KeyVersion) {
        if version.isTombstone { tombstones.append(KeyValueStore.CompactionQueueItem(version.revision, change.entry)) }
        if let before = change.before, !before.isTombstone {
            superseded.append(KeyValueStore.CompactionQueueItem(version.revision, change.entry))
        }
    }

    /// Sorts the collected revisions and appends them to the compaction queues. They must be newer than everything already queued.
    consuming func move(
        to superseded: inout PagedList<KeyValueStore.CompactionQueueItem>, _ tombstones: inout PagedList<KeyValueStore.CompactionQueueItem>
    ) {
        for garbage in self.superseded.sorted(by: { $0.revision < $1.revision }) { superseded.append(garbage) }
        for garbage in self.tombstones.sorted(by: { $0.revision < $1.revision }) { tombstones.append(garbage) }
    }
}

extension KeyValueStore {
    /// Loads all revisions from the store, or only those after a saved index.
    /// - Parameter runsOf: how many revisions are sorted and inserted at a time.
    func restore(
        _ saved: SavedKeyIndex?, forgotten: [UInt8], runsOf: Int, _ attach: (_ key: [UInt8], _ lease: Int64) -> Void
    ) throws(StoreLoadError) {
        let view = store.view()
        let scheduled = try compactionRecord(MetaBucketKey.scheduledCompaction, view) ?? -1
        let finished = try compactionRecord(MetaBucketKey.finishedCompaction, view) ?? -1
        var reader = RevisionChunkReader(revisionsPerChunk: runsOf)
        if let saved {
            load(saved)
            let revision = saved.currentRevision
            reader.begin(after: revision, CompactedTombstone.list(forgotten, after: revision, below: max(scheduled, finished)))
        }

        var failure: StoreLoadError?
        var leases: [[UInt8]: Int64]?
        store.read(reader) { run in
            if run.count > 0 {
                var known = leases ?? Dictionary(saved?.leases.map { ($0.key, $0.lease) } ?? []) { $1 }
                leases = nil
                load(run, &known)
                leases = known
            }
            orphans += run.orphans
            currentRevision = max(currentRevision, run.newestRevision)
            unsavedRevisions += run.count
            failure = run.failure
            return failure == nil
        }
        if let failure { throw failure }

        if let saved, finished > saved.finishedCompaction { dropCompacted(finished) }
        compactedRevision = max(scheduled, finished)
        finishedCompaction = finished
        // The newest record may be gone if etcd compacted it away, so the current revision is at least the compacted one.
        currentRevision = max(currentRevision, 1, compactedRevision)
        if let leases {
            for (key, lease) in leases.sorted(by: { $0.key.rawSpan.compare($1.key.rawSpan) < 0 }) { attach(key, lease) }
        } else {
            for (key, lease) in saved?.leases ?? [] { attach(key, lease) }
        }
    }

    private func load(_ saved: SavedKeyIndex) {
        currentRevision = saved.currentRevision
        (superseded, tombstones, orphans) = (saved.superseded, saved.tombstones, saved.orphans)
    }

    /// Removes from the index what a compaction deleted from the store after the index was saved.
    private func dropCompacted(_ finished: Int64) {
        compactedRevision = finished
        while let (garbage, isTombstone) = nextToCompact(limit: finished) {
            _ = drop(garbage, isTombstone)
        }
        orphans.removeAll { $0.revision.main <= finished }
    }

    private func compactionRecord(_ name: [UInt8], _ view: any StoreView) throws(StoreLoadError) -> Int64? {
        var isThere = false
        var revision: Int64?
        view.get(.meta, name.rawSpan) { value in
            guard let value else { return }
            isThere = true
            revision = RevisionKey.decode(value)?.revision.main
        }
        if isThere && revision == nil { throw .badCompactionRecord(String(decoding: name, as: UTF8.self)) }
        return revision
    }

    private func load(_ run: SortedRevisionChunk, _ leases: inout [[UInt8]: Int64]) {
        var garbage = CompactionQueueBuilder()
        run.forEach { key, version, storedBytes, lease in
            let change = index.restore(key, version)
            if !version.isTombstone { index.entries.setStoredBytes(change.entry, storedBytes) }
            garbage.add(change, version)
            if lease != 0 {
                leases[[UInt8](key)] = lease
            } else if !leases.isEmpty && change.before != nil {
                leases.removeValue(forKey: [UInt8](key))
            }
        }
        garbage.move(to: &superseded, &tombstones)
    }
}
