// Raft's hard state, which must survive a crash, and its soft state, which need not.

import Primitives

/// The term, vote and commit index. It must be durable before any message that depends on it is sent: a member that forgets its vote may
/// vote twice.
package struct HardState: Equatable, Sendable {
    package var term: Term
    package var vote: MemberID
    package var commit: LogIndex

    package init(term: Term = 0, vote: MemberID = .none, commit: LogIndex = 0) {
        self.term = term
        self.vote = vote
        self.commit = commit
    }
}

package enum RaftRole: UInt8, Sendable {
    case follower, preCandidate, candidate, leader
}

package struct SoftState: Equatable, Sendable {
    package var role: RaftRole
    package var leader: MemberID

    package init(role: RaftRole = .follower, leader: MemberID = .none) {
        self.role = role
        self.leader = leader
    }
}

/// The result of a ReadIndex request. The reads waiting under `token` may run once the member has applied up to `index`.
package struct ReadState: Equatable, Sendable {
    package var index: LogIndex
    package var token: Bytes

    package init(index: LogIndex, token: Bytes) {
        self.index = index
        self.token = token
    }
}
