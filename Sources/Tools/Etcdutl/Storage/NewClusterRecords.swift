// The changes that turn an old cluster's store into that of a new cluster's founding member: new members, a new log position, and
// optionally a revision above any that clients have seen. They apply to snapshots and to a surviving member's data alike.

import EtcdToolSupport
import Formats
import MVCC
import Primitives
import Protobuf
import StateMachine

struct NewClusterRecords {
    typealias Record = (table: StoreTable, key: Bytes, value: Bytes, isLast: Bool)

    let founders: InitialMembers
    /// The number to add to the revision. Everything before the new revision is compacted.
    let bump: UInt64
    /// Leases and their keys are deleted, in a revision that the bump skips.
    let dropsLeases: Bool
    let format: DataFormat

    /// The last index of the new log, which has one entry for each founding member.
    var index: LogIndex { LogIndex(founders.members.count) }

    /// The highest revision allowed after the bump. Half of the key index's revision range is left for later writes.
    private static let revisionMax = RevisionKey.mainMax / 2

    var bumpTooLargeError: ToolError {
        ToolError(.error, "--bump-revision=\(bump) would exceed the greatest revision, \(Self.revisionMax)")
    }

    /// The records to write, given the store's current `revision`. Nil if the bump would exceed `revisionMax`.
    func records(after revision: Int64, deleting leased: LeasedKeys) -> [Record]? {
        var records: [Record] = [
            (.meta, Bytes("consistent_index".utf8), bigEndian(index), false), (.meta, Bytes("term".utf8), bigEndian(1), false),
            (.meta, Bytes("confState".utf8), confState, false),
        ]
        records += founders.members.map { (.members, Bytes($0.id.description.utf8), $0.json, false) }
        guard bump > 0 else { return records }
        let (main, isOver) = UInt64(revision).addingReportingOverflow(bump)
        guard !isOver, let main = Int64(exactly: main), main <= Self.revisionMax else { return nil }
        for (number, key) in leased.keys.sorted(by: { $0.lexicographicallyPrecedes($1) }).enumerated() {
            let deletion = RevisionKey.encode(Revision(main: revision + 1, sub: .init(number)), isTombstone: true)
            records.append((.key, deletion, KeyValue(key: key).encoded(), true))
        }
        // Members that etcdutl has restored must get the same hash, and it marks the new revision with a put without a key. Covey 0.1.0,
        // which can return to the older formats, does not hash that put. Nobody hashes a tombstone.
        let bumped = Revision(main: main, sub: 0)
        return records + [
            (.key, RevisionKey.encode(bumped, isTombstone: format < .compression), [], true),
            (.meta, Bytes("scheduledCompactRev".utf8), RevisionKey.encode(bumped), false),
        ]
    }

    private var confState: Bytes {
        let voters = founders.members.map { "\($0.id.rawValue)" }.joined(separator: ",")
        return Bytes("{\"voters\":[\(voters)],\"auto_leave\":false}".utf8)
    }
}

/// Finds the highest revision of a store without reading all of them.
enum LatestRevisionSearch {
    static func newest(in view: any StoreView) -> Int64 {
        // Binary search. Invariant: a record exists at or after revision `low` (unless `low` is 0), and none at or after `high`.
        var (low, high): (Int64, Int64) = (0, .max)
        while low + 1 < high {
            let middle = low + (high - low) / 2
            var found: Int64?
            view.scan(.key, from: RevisionKey.encode(Revision(main: middle, sub: 0)), to: nil) { key, _ in
                found = RevisionKey.decode(key)?.revision.main
                return false
            }
            if let found { low = found } else { high = middle }
        }
        // The compacted revision may be higher than any record, if a compaction has removed the newest tombstones.
        var newest = max(1, low)
        for name in ["scheduledCompactRev", "finishedCompactRev"] {
            view.get(.meta, Bytes(name.utf8).rawSpan) { value in
                if let value, let decoded = RevisionKey.decode(value) { newest = max(newest, decoded.revision.main) }
            }
        }
        return newest
    }
}
