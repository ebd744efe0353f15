// Metadata collected while scanning a bbolt image.

import MVCC
import Primitives
import StateMachine

struct BoltImageMetadata {
    var revision: Int64 = 1
    var consistentIndex: LogIndex?
    var term: Term?
    var clusterVersion: String?
    /// The storage version; nil in databases of etcd before 3.6.
    var storageVersion: String?

    mutating func collect(_ table: StoreTable, _ key: RawSpan, _ value: RawSpan) {
        switch table {
        case .key: if let decoded = RevisionKey.decode(key) { revision = max(revision, decoded.revision.main) }
        case .meta:
            switch String(decoding: Bytes(key), as: UTF8.self) {
            case "consistent_index": consistentIndex = bigEndianNumber(value)
            case "term": term = bigEndianNumber(value)
            case "storageVersion": storageVersion = text(value)
            case "scheduledCompactRev", "finishedCompactRev":
                if let decoded = RevisionKey.decode(value) { revision = max(revision, decoded.revision.main) }
            default: break
            }
        case .cluster where text(key) == "clusterVersion": clusterVersion = text(value)
        default: break
        }
    }

    private func text(_ value: RawSpan) -> String { String(decoding: Bytes(value), as: UTF8.self) }
}
