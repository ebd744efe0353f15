// One entry of the replicated log. Raft neither interprets nor copies the payload: the same bytes travel from the proposer to the log, the
// disk, the peers and the state machine.

import Primitives

package struct Entry: Equatable, Sendable {
    /// Raw values as on the wire.
    package enum Kind: UInt8, Sendable {
        case normal = 0
        case confChange = 1
        /// A change in joint consensus. Covey understands it, but no etcd server proposes one.
        case confChangeV2 = 2
    }

    package var term: Term
    package var index: LogIndex
    package var kind: Kind
    /// Nil for an entry without a payload, such as a leader's first one. An empty payload is encoded differently.
    package var data: Bytes?

    package init(term: Term = 0, index: LogIndex = 0, kind: Kind = .normal, data: Bytes? = nil) {
        self.term = term
        self.index = index
        self.kind = kind
        self.data = data
    }

    /// The size that counts towards limits: the payload, and the most that the other fields can take.
    package var weight: Int { (data?.count ?? 0) + 24 }
}
