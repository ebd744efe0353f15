// The messages between members. All kinds share one flat structure, as on the wire, because versions of etcd differ in which fields
// they fill. In short, these fields have a meaning:
//
//   append            term, index and logTerm of the entry before, entries, commit
//   appendResponse    index (matched), or reject: index echoes, rejectHint and logTerm show where to retry
//   vote, preVote     term (pre-vote: own + 1), index and logTerm of the last entry, context on a transfer
//   heartbeat(R.)     commit (never beyond what the target acknowledged), context = confirmation round of reads;
//                     a Covey member's response also carries a `FollowerReport`
//   propose           term 0, entries with kind and data only
//   readIndex(R.)     term 0 in the request; entries[0].data = token; index in the response
//   transferLeader    from = the member that shall lead
//   snapshot          snapshot

import Primitives

package struct Message: Equatable, Sendable {
    /// The message types that are sent between members, with raftpb's values. etcd's local types, such as MsgHup, are method calls here.
    package enum Kind: UInt8, Sendable, CaseIterable {
        case propose = 2
        case append = 3
        case appendResponse = 4
        case vote = 5
        case voteResponse = 6
        case snapshot = 7
        case heartbeat = 8
        case heartbeatResponse = 9
        case transferLeader = 13
        case timeoutNow = 14
        case readIndex = 15
        case readIndexResponse = 16
        case preVote = 17
        case preVoteResponse = 18

        /// Whether this is a response to an append, heartbeat or vote. Such responses are ignored unless the sender is in the
        /// configuration.
        var isResponse: Bool {
            switch self {
            case .appendResponse, .voteResponse, .heartbeatResponse, .preVoteResponse: true
            default: false
            }
        }

        /// Whether this is an append, heartbeat or snapshot, which only a leader sends.
        var isFromLeader: Bool { self == .append || self == .heartbeat || self == .snapshot }
    }

    package var kind: Kind
    package var to: MemberID
    package var from: MemberID
    package var term: Term
    package var logTerm: Term
    package var index: LogIndex
    package var entries: [Entry]
    package var commit: LogIndex
    package var snapshot: Snapshot?
    package var reject: Bool
    package var rejectHint: LogIndex
    package var context: Bytes

    package init(
        _ kind: Kind, to: MemberID, from: MemberID, term: Term = 0, logTerm: Term = 0, index: LogIndex = 0,
        entries: [Entry] = [], commit: LogIndex = 0, snapshot: Snapshot? = nil, reject: Bool = false,
        rejectHint: LogIndex = 0, context: Bytes = []
    ) {
        self.kind = kind
        self.to = to
        self.from = from
        self.term = term
        self.logTerm = logTerm
        self.index = index
        self.entries = entries
        self.commit = commit
        self.snapshot = snapshot
        self.reject = reject
        self.rejectHint = rejectHint
        self.context = context
    }

    /// The context of a vote request caused by a leadership transfer. Voters respond to it even while they still hear from the leader.
    package static let campaignTransfer = Bytes("CampaignTransfer".utf8)
}

/// The position of a snapshot in the log, and the configuration at that point.
package struct SnapshotMetadata: Equatable, Sendable {
    package var index: LogIndex
    package var term: Term
    package var confState: ConfState

    package init(index: LogIndex = 0, term: Term = 0, confState: ConfState = ConfState()) {
        self.index = index
        self.term = term
        self.confState = confState
    }
}

/// A Raft snapshot. Raft does not interpret `data`: etcd stores the membership there, and sends the database separately.
package struct Snapshot: Equatable, Sendable {
    package var metadata: SnapshotMetadata
    package var data: Bytes

    package init(metadata: SnapshotMetadata, data: Bytes = []) {
        self.metadata = metadata
        self.data = data
    }
}
