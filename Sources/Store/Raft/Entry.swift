// One entry of the replicated log. Raft neither interprets nor copies the payload: the same bytes travel from the proposer to the log, the
// disk, the peers and the state machine.

import Primitives

package struct Entry: Equatable, Sendable {
    /// The raw values are those of raftpb.EntryType.
    package enum Kind: UInt8, Sendable {
        case normal = 0
        case confChange = 1
        /// A configuration change that can use joint consensus. Covey can apply it, but no etcd server proposes one.
        case confChangeV2 = 2
    }

    package var term: Term
    package var index: LogIndex
    package var kind: Kind
    /// The payload; nil for an entry without one, such as a new leader's first entry. Nil and empty are encoded differently.
    package var data: Bytes?

    package init(term: Term = 0, index: LogIndex = 0, kind: Kind = .normal, data: Bytes? = nil) {
        self.term = term
        self.index = index
        self.kind = kind
        self.data = data
    }

    /// The entry's size for the purpose of limits: its payload, plus 24 bytes for the other fields.
    package var weight: Int { (data?.count ?? 0) + 24 }
}
