// HashKV: a CRC-32C over the stored revisions. It is equal on all members of a cluster, whatever software they run. It is computed
// incrementally so that a large store does not stall its member (docs/spec/storage.md#hashes).
//
// The hash covers "key" and then every record with main <= R, with two exceptions. A record at or below the compacted revision C
// counts only when it is the newest of its key at R and not a tombstone. A tombstone exactly at C never counts. When no key is
// alive at R, the records at or below C that the compaction kept do count.
//
// Whether a record is the newest is looked up in the index, so the hash does not depend on the progress of a running compaction.

import Primitives

/// The hash of a store at a revision.
package struct StoreHash: Sendable, Equatable {
    package var hash: UInt32
    /// The store's compacted revision when the hash was computed. Hashes are comparable only if it is equal.
    package var compactRevision: Int64
    /// The revision that was hashed.
    package var revision: Int64
}

/// A hash that is being computed. Pass it to `hashStep` until there is a result.
package struct HashKVJob: Sendable {
    fileprivate var revision: Int64
    fileprivate var compacted: Int64
    /// Whether the hash is computed for a compaction. Later compactions cannot invalidate it, because deletion waits for it.
    fileprivate var isForCompaction = false
    fileprivate var crc = CRC32C()
    /// The revision key at which the next step resumes.
    fileprivate var position: [UInt8] = []
    fileprivate var hasNoLiveKeys: Bool?

    fileprivate init(_ revision: Int64, compacted: Int64) {
        self.revision = revision
        self.compacted = compacted
        crc.update(Array("key".utf8))
    }
}

extension KeyValueStore {
    /// Starts to hash the store at a revision; 0 means the current one. A negative revision matches no record.
    package func beginHash(_ revision: Int64) throws(KeyValueError) -> HashKVJob {
        if revision > currentRevision { throw .future }
        if revision > 0 && revision < compactedRevision { throw .compacted }
        return HashKVJob(revision == 0 ? currentRevision : revision, compacted: compactedRevision)
    }

    /// Hashes about `budget` more small records. Returns the hash, or nil if there is more to do. After a compaction between two steps, the
    /// job restarts, or throws if its revision was compacted.
    package func hashStep(_ job: inout HashKVJob, budget: Int) throws(KeyValueError) -> StoreHash? {
        if job.compacted != compactedRevision && !job.isForCompaction {
            if job.revision > 0 && job.revision < compactedRevision { throw .compacted }
            job = HashKVJob(job.revision, compacted: compactedRevision)
        }
        if job.revision < 0 { return finished(job) }
        let keepAt = keepRevision(&job)
        let compacted = job.compacted
        var left = budget
        var crc = job.crc
        var stoppedAt: [UInt8]?
        scanRecords(from: job.position, to: RevisionKey.encode(Revision(main: job.revision + 1))) { key, stored in
            if left <= 0 {
                stoppedAt = [UInt8](key)
                return false
            }
            left -= 1 + stored.byteCount >> 9
            if isHashed(key, stored, compacted: compacted, keepAt: keepAt) {
                crc.update(key)
                crc.update(stored)
            }
            if diskStalls.hasWaitedForDisk() { left = 0 }
            return true
        }
        job.crc = crc
        guard let stoppedAt else { return finished(job) }
        job.position = stoppedAt
        return nil
    }

    /// Computes the whole hash at once, for small stores and tests.
    package func hash(_ revision: Int64) throws(KeyValueError) -> StoreHash {
        var job = try beginHash(revision)
        while true {
            if let hash = try hashStep(&job, budget: .max) { return hash }
        }
    }

    private func finished(_ job: HashKVJob) -> StoreHash {
        StoreHash(hash: job.crc.value, compactRevision: job.compacted, revision: job.revision)
    }

    /// The revision at which to decide whether a compacted record is its key's newest, and so is hashed. It is the requested revision, or
    /// the compacted one if no key exists at the requested revision.
    private func keepRevision(_ job: inout HashKVJob) -> Int64 {
        if job.hasNoLiveKeys == nil {
            var scan = index.scanAll()
            job.hasNoLiveKeys = next(&scan, at: job.revision >= currentRevision ? newest : job.revision) == nil
        }
        return job.hasNoLiveKeys! ? job.compacted : job.revision
    }

    private func isHashed(_ key: RawSpan, _ value: RawSpan, compacted: Int64, keepAt: Int64) -> Bool {
        guard let (revision, isTombstone) = RevisionKey.decode(key) else { return false }
        if revision.main > compacted { return true }
        guard !isTombstone, let parts = StoredKeyValue(value), !parts.key.isEmpty else { return false }
        return index.version(of: value.extracting(parts.key), at: keepAt)?.revision == revision
    }

    // MARK: Hashes of compactions

    /// How many hashes of recent compactions are kept.
    private static var rememberedMax: Int { 10 }

    /// The hash from the compaction at `revision`; nil when there is none.
    package func compactionHash(_ revision: Int64) -> StoreHash? {
        rememberedHashes.last { $0.revision == revision }
    }

    func beginCompactionHash(_ revision: Int64) {
        // As in etcd, skip the hash if the previous compaction has not finished.
        guard remembersCompactionHashes, !isCompacting else {
            compactionHash = nil
            return
        }
        var job = HashKVJob(revision, compacted: compactedRevision)
        job.isForCompaction = true
        // When no key exists at this revision, etcd releases differ on whether to hash a tombstone at exactly this revision. Skip the hash
        // rather than risk a mismatch with a healthy member.
        _ = keepRevision(&job)
        compactionHash = job.hasNoLiveKeys! ? nil : job
    }

    /// Advances the compaction's hash. Returns true when it is complete or there is none to compute.
    func compactionHashStep(budget: Int) -> Bool {
        guard var job = compactionHash else { return true }
        compactionHash = nil
        guard let hash = try? hashStep(&job, budget: budget) else {
            // Not an error, because a compaction's hash never throws. It is incomplete, so keep the job for the next step.
            compactionHash = job
            return false
        }
        rememberedHashes.append(hash)
        if rememberedHashes.count > KeyValueStore.rememberedMax { rememberedHashes.removeFirst() }
        return true
    }
}
