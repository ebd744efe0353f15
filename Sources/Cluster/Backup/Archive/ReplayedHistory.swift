// The records that a replay adds to the key bucket. A day of changes can be hundreds of times as large as the database, so a long history
// is compacted while it is collected, as a member would have done.

import Formats
import MVCC
import Primitives

final class ReplayedHistory {
    /// A shorter history is kept in full.
    private static let bytesMin = 16 << 20

    let pairs: SpooledKeyValues
    /// The revision up to which records have been dropped; nil if the history is complete.
    private(set) var compactRevision: Int64?
    private let baseRevision: Int64
    private let firstKeptRevision: Int64
    private var bytesMax = bytesMin
    /// The keys that were written after the full backup, and exist at `compactRevision`.
    private var written: [[UInt8]: (revision: Revision, created: Int64)] = [:]
    /// The keys of the full backup that were deleted up to `compactRevision`.
    private var deleted: Set<[UInt8]> = []

    /// Nothing is dropped from `firstKeptRevision` on.
    init(after baseRevision: Int64, keepingFrom firstKeptRevision: Int64, near path: String) throws(ArchiveError) {
        self.baseRevision = baseRevision
        self.firstKeptRevision = firstKeptRevision
        pairs = try SpooledKeyValues(near: path)
    }

    func append(_ revision: Revision, isTombstone: Bool, _ value: [UInt8]) throws(ArchiveError) {
        try pairs.append(RevisionKey.encode(revision, isTombstone: isTombstone), value)
        if pairs.bytes > bytesMax { try compact(before: revision.main) }
    }

    func finish(at revision: Int64) throws(ArchiveError) {
        if compactRevision != nil { try compact(before: revision) }
    }

    /// Whether this record of the full backup must be dropped. etcd counts a key's version from its first record, so none may be followed
    /// by a gap.
    func supersedes(_ value: RawSpan) -> Bool {
        guard compactRevision != nil, let parts = StoredKeyValue(value) else { return false }
        let key = [UInt8](value.extracting(parts.key))
        return written[key] != nil || deleted.contains(key)
    }

    /// The records of the newest revision stay, because a member derives its current revision from them.
    private func compact(before newest: Int64) throws(ArchiveError) {
        defer { bytesMax = max(Self.bytesMin, pairs.bytes + pairs.bytes / 2) }
        let end = min(newest, firstKeptRevision) - 1
        guard end > compactRevision ?? baseRevision else { return }
        try pairs.forEach { key, value in
            let record = Record(key, value)
            // The records that an earlier compaction has left are known already.
            guard record.revision.main > compactRevision ?? baseRevision, record.revision.main <= end else { return }
            guard record.isTombstone else { return written[record.key] = (record.revision, record.created) }
            if written.removeValue(forKey: record.key)?.created ?? 0 <= baseRevision { deleted.insert(record.key) }
        }
        try pairs.removeAll { key, value in
            let record = Record(key, value)
            return record.revision.main <= end && written[record.key]?.revision != record.revision
        }
        compactRevision = end
    }

    private struct Record {
        let revision: Revision
        let isTombstone: Bool
        let key: [UInt8]
        let created: Int64

        init(_ storedKey: RawSpan, _ value: RawSpan) {
            guard let decoded = RevisionKey.decode(storedKey), let parts = StoredKeyValue(value) else {
                unreachable("a replayed change was decoded before it was stored")
            }
            revision = decoded.revision
            isTombstone = decoded.isTombstone
            key = [UInt8](value.extracting(parts.key))
            created = parts.createRevision
        }
    }
}
