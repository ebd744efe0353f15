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

struct StoreLoader {
    let index: KeyIndex
    private(set) var queues: CompactionQueues
    private(set) var currentRevision: Int64
    let compactedRevision: Int64
    let finishedCompaction: Int64
    /// The revision of the saved index, if one was used, and the `cost` of the revisions read from the store.
    let savedRevision: Int64?
    private(set) var revisionsRead = 0

    /// The time to load a revision, in units of a small one.
    @inline(__always)
    static func cost(storedBytes: Int) -> Int { 1 + storedBytes >> 11 }

    /// Loads all revisions from the store, or only those after a saved index.
    init(_ store: any OrderedStore, runsOf: Int, attach: (_ key: [UInt8], _ lease: Int64) -> Void) throws(StoreLoadError) {
        let file = store.savedIndex()
        let saved = file.flatMap { SavedKeyIndex($0.reader) }
        let view = store.view()
        let scheduled = try Self.compactionRecord(MetaBucketKey.scheduledCompaction, view) ?? -1
        let finished = try Self.compactionRecord(MetaBucketKey.finishedCompaction, view) ?? -1
        (compactedRevision, finishedCompaction) = (max(scheduled, finished), finished)
        (index, queues, savedRevision) = (saved?.index ?? KeyIndex(), saved?.queues ?? CompactionQueues(), saved?.currentRevision)
        // The newest record may be gone if etcd compacted it away, so the current revision is at least the compacted one.
        currentRevision = max(savedRevision ?? 1, 1, compactedRevision)
        var reader = RevisionChunkReader(revisionsPerChunk: runsOf)
        if let file, let revision = savedRevision {
            reader.begin(after: revision, CompactedTombstone.list(file.compactedTombstones, after: revision, below: compactedRevision))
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
            queues.orphans += run.orphans
            currentRevision = max(currentRevision, run.newestRevision)
            failure = run.failure
            return failure == nil
        }
        if let failure { throw failure }

        if let saved, finished > saved.finishedCompaction { dropCompacted(finished) }
        if let leases {
            for (key, lease) in leases.sorted(by: { $0.key.rawSpan.compare($1.key.rawSpan) < 0 }) { attach(key, lease) }
        } else {
            for (key, lease) in saved?.leases ?? [] { attach(key, lease) }
        }
    }

    /// Removes from the index what a compaction deleted from the store after the index was saved.
    private mutating func dropCompacted(_ finished: Int64) {
        while let (item, isTombstone) = queues.next(limit: finished, compactedRevision: finished) {
            _ = queues.drop(item, isTombstone: isTombstone, from: index)
        }
        _ = queues.dropOrphans(through: finished)
    }

    private static func compactionRecord(_ name: [UInt8], _ view: any StoreView) throws(StoreLoadError) -> Int64? {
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

    private mutating func load(_ run: SortedRevisionChunk, _ leases: inout [[UInt8]: Int64]) {
        var (garbage, cost) = (CompactionQueues(), 0)
        run.forEach { key, version, storedBytes, lease in
            let change = index.restore(key, version)
            if !version.isTombstone { index.entries.setStoredBytes(change.entry, storedBytes) }
            garbage.add(change)
            cost += Self.cost(storedBytes: storedBytes)
            if lease != 0 {
                leases[[UInt8](key)] = lease
            } else if !leases.isEmpty && change.before != nil {
                leases.removeValue(forKey: [UInt8](key))
            }
        }
        queues.append(unsorted: garbage)
        revisionsRead += cost
    }
}
