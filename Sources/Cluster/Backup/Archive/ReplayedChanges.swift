// Reads the changes made after a full backup, up to the restore point. Each revision is used once, although segments may overlap. The
// result is in the format in which a member stores it.

import BackupModel
import MVCC
import Primitives
import Protobuf

final class ReplayedChanges {
    private let restorePoint: RestoreChain.RestorePoint
    let pairs: SpooledKeyValues
    /// The granted TTL of each lease, in seconds.
    private(set) var leases: [Int64: Int64] = [:]
    private(set) var count: Int64 = 0
    private(set) var revision: Int64
    /// The time by which the last of these changes had been committed.
    private(set) var moment: BackupTimestamp?
    private var sub: Int64 = 0
    /// The revision that is being read from the current segment.
    private var currentRevision: Int64 = 0
    /// The restore point has been reached; later changes are ignored.
    private(set) var isComplete = false

    /// Collects the changes after `revision`.
    init(after revision: Int64, _ restorePoint: RestoreChain.RestorePoint, near path: String) throws(ArchiveError) {
        self.revision = revision
        self.restorePoint = restorePoint
        pairs = try SpooledKeyValues(near: path)
    }

    /// Must be called before the first record of each segment.
    func beginSegment() { currentRevision = 0 }

    func add(_ record: ChangeSegmentReader.Record) throws(ArchiveError) {
        switch record {
        case .lease(let lease): leases[lease.id] = lease.grantedSeconds
        case .change(let change, let timestamp):
            if isComplete || isBeyond(change, timestamp) {
                isComplete = true
                return
            }
            if change.revision != currentRevision {
                // An earlier segment contained this revision already.
                guard change.revision > revision else { return }
                (currentRevision, revision, sub) = (change.revision, change.revision, 0)
            }
            noteLease(change)
            let key = RevisionKey.encode(Revision(main: change.revision, sub: sub), isTombstone: change.kind == .delete)
            try pairs.append(key, change.kind == .delete ? Self.tombstone(change.pair) : change.pair)
            sub += 1
            count += 1
            moment = timestamp
        }
    }

    /// Gives a short TTL to leases that expired before their TTL was recorded. Their keys would otherwise never expire.
    private func noteLease(_ change: ChangeRecord) {
        // Decoding cannot fail, because it worked when the segment was read.
        guard change.kind == .put, let lease = (try? KeyValue(decoding: change.pair))?.lease, lease != 0, leases[lease] == nil else {
            return
        }
        leases[lease] = Self.unknownLifeSeconds
    }

    private static let unknownLifeSeconds: Int64 = 60

    private func isBeyond(_ change: ChangeRecord, _ timestamp: BackupTimestamp) -> Bool {
        switch restorePoint {
        case .revision(let wanted): change.revision > wanted
        case .moment(let wanted): timestamp > wanted
        case .newest, .backup: false
        }
    }

    /// A deletion is stored with only its key.
    private static func tombstone(_ pair: [UInt8]) -> [UInt8] {
        // Decoding cannot fail, because it worked when the segment was read.
        let key = (try? KeyValue(decoding: pair))?.key ?? []
        return KeyValue(key: key).encoded()
    }
}
