// Metadata collected while scanning a bbolt image.

import MVCC
import Primitives
import StateMachine

struct BoltImageMetadata {
    var revision: Int64 { max(newestRecord, compacted) }
    /// Older releases of etcd can compact the newest records away, if those are deletions.
    private(set) var newestRecord: Int64 = 1
    private var compacted: Int64 = 0
    var consistentIndex: LogIndex?
    var term: Term?
    var clusterVersion: String?
    /// The storage version; nil in databases of etcd before 3.6.
    var storageVersion: String?
    /// Raft's configuration as JSON; nil in databases of etcd before 3.5.
    var confState: String?
    /// The IDs of the current and the removed members.
    var knownMembers: Set<MemberID> = []

    mutating func collect(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan) {
        switch table {
        case .key: if let decoded = RevisionKey.decode(key) { newestRecord = max(newestRecord, decoded.revision.main) }
        case .meta:
            switch String(decoding: Bytes(key), as: UTF8.self) {
            case "consistent_index": consistentIndex = bigEndianNumber(value)
            case "term": term = bigEndianNumber(value)
            case "storageVersion": storageVersion = text(value)
            case "confState": confState = text(value)
            case "scheduledCompactRev", "finishedCompactRev":
                if let decoded = RevisionKey.decode(value) { compacted = max(compacted, decoded.revision.main) }
            default: break
            }
        case .members, .membersRemoved: if let id = MemberID(hexadecimal: text(key)) { knownMembers.insert(id) }
        case .cluster where text(key) == "clusterVersion": clusterVersion = text(value)
        default: break
        }
    }

    private func text(_ value: RawSpan) -> String { String(decoding: Bytes(value), as: UTF8.self) }
}
