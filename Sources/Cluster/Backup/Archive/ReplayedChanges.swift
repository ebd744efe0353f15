// Collects the changes made after a full backup, up to the restore point. Each revision is used once, although runs may overlap. The
// result is in the format in which a member stores it.

import BackupModel
import Crypto
import MVCC
import Primitives
import Protobuf

final class ReplayedChanges {
    private let restorePoint: RestoreChain.RestorePoint
    let history: ReplayedHistory
    private(set) var count: Int64 = 0
    private(set) var revision: Int64
    /// The time by which the last of these changes had been committed.
    private(set) var moment: BackupTimestamp
    private var sub: Int64 = 0
    /// The revision that is being read from the current segment.
    private var currentRevision: Int64 = 0
    /// The restore point has been passed; later changes of the run are ignored.
    private(set) var isComplete = false

    private static let noChange = RecoveryPoint(revision: 0, moment: BackupTimestamp(seconds: 0))

    /// The state according to the current run, and when it last changed.
    private var run = (state: ClusterState(), changed: noChange)
    /// The most recent state of the earlier runs. It has no buckets while that of the full backup is the most recent.
    private var newest: (state: ClusterState, changed: RecoveryPoint)
    /// The keys whose lease had not been recorded when they were written, because the state is read only at intervals.
    private var unrecordedLeases: [[UInt8]: Int64] = [:]
    /// What later records say about those leases.
    private var laterLeases: [[UInt8]: [UInt8]] = [:]
    /// For a lease that ended before it was recorded. Its keys would otherwise never expire.
    private static let unknownLeaseSeconds: Int64 = 60

    init(_ chain: RestoreChain, keepingHistoryFrom first: Int64, near path: String) throws(ArchiveError) {
        (revision, moment, restorePoint) = (chain.base.facts.revision, chain.base.taken, chain.restorePoint)
        newest = (ClusterState(), chain.base.point)
        history = try ReplayedHistory(after: chain.base.facts.revision, keepingFrom: first, near: path)
    }

    /// The buckets that replace those of the full backup.
    var state: ClusterState {
        var state = newest.state
        // A run that has followed an etcd member knows only the leases, so the users stay those of an earlier run.
        if run.changed >= newest.changed { state.buckets.merge(run.state.buckets) { _, newer in newer } }
        return state
    }

    /// The leases to add unless they exist.
    var referencedLeases: [([UInt8], [UInt8])] {
        Set(unrecordedLeases.values).map { id in
            let key = ClusterState.leaseKey(id)
            return (key, run.state.lease(id) ?? laterLeases[key] ?? LeasePB.Lease(id: id, ttl: Self.unknownLeaseSeconds).encoded())
        }
    }

    func add(_ segment: ChangeSegment, with identities: [AgeIdentity]) throws(ArchiveError) {
        guard segment.header.content != nil else { return }
        let name = "the changes after revision \(segment.header.first - 1)"
        if segment.header.isEncrypted && identities.isEmpty { throw .needsKey(name: name, recipients: ["the cluster's recipients"]) }
        if segment.header.sequence == 0 {
            if run.changed >= newest.changed { newest = (state, run.changed) }
            run = (ClusterState(), Self.noChange)
            // A timestamp is only an upper bound, and this run may have an earlier one for the next revision.
            if segment.header.first <= revision + 1 { isComplete = false }
        }
        currentRevision = 0
        let packed = PackedFileReader(segment.content, name, with: segment.header.isEncrypted ? identities : nil)
        var reader = ChangeSegmentReader(segment.header)
        func next() throws(ArchiveError) -> ChangeSegmentReader.Record? {
            do throws(ChangeSegmentCorruption) { return try reader.next() } catch { throw .damaged(name: name, what: error.what) }
        }
        while let chunk = try packed.next() {
            reader.feed(chunk.rawSpan)
            while let record = try next() {
                switch record {
                case .lease(let id, let seconds): laterLeases[ClusterState.leaseKey(id)] = LeasePB.Lease(id: id, ttl: seconds).encoded()
                case .state(let difference): add(difference, index: segment.header.index)
                case .change(let change, let timestamp): try add(change, timestamp)
                }
            }
        }
        do throws(ChangeSegmentCorruption) { try reader.finish() } catch { throw .damaged(name: name, what: error.what) }
    }

    private func add(_ difference: CoveyPB.State, index: UInt64) {
        let time = BackupTimestamp(nanoseconds: difference.time)
        guard difference.revision <= revision, !isBeyond(difference.revision, time) else {
            for entry in difference.entries where entry.bucket == ClusterState.leases && laterLeases[entry.key] == nil {
                laterLeases[entry.key] = entry.value
            }
            return
        }
        run.state.apply(difference)
        run.changed = RecoveryPoint(revision: difference.revision, index: index, moment: time)
        unrecordedLeases = unrecordedLeases.filter { run.state.lease($0.value) == nil }
    }

    private func add(_ change: ChangeRecord, _ timestamp: BackupTimestamp) throws(ArchiveError) {
        // The full backup or an earlier run has this revision already.
        guard change.revision > revision || change.revision == currentRevision else { return }
        if isComplete || isBeyond(change.revision, timestamp) {
            isComplete = true
            return
        }
        if change.revision != currentRevision { (currentRevision, revision, sub) = (change.revision, change.revision, 0) }
        guard let pair = try? KeyValue(decoding: change.pair) else { unreachable("the segment reader has decoded this change") }
        unrecordedLeases[pair.key] = pair.lease != 0 && run.state.lease(pair.lease) == nil ? pair.lease : nil
        // A deletion is stored with only its key.
        let value = change.kind == .delete ? KeyValue(key: pair.key).encoded() : change.pair
        try history.append(Revision(main: change.revision, sub: sub), isTombstone: change.kind == .delete, value)
        sub += 1
        count += 1
        moment = timestamp
    }

    private func isBeyond(_ revision: Int64, _ timestamp: BackupTimestamp) -> Bool {
        switch restorePoint {
        case .revision(let wanted): revision > wanted
        case .moment(let wanted): timestamp > wanted
        case .newest, .backup: false
        }
    }
}
