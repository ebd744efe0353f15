// Holds proposals until the end of the loop iteration, so that many share one write, or until there is a leader.
//
// Most proposals are valid under any leader, so they are forwarded. Others are decisions that only the current leader can make, for example
// that a lease has expired. The next leader restarts the lease's TTL, and may already have confirmed a renewal to the client. Such
// proposals are therefore dropped when the leadership changes.

import Primitives
import Raft

package struct ProposalQueue {
    package struct Proposal {
        package var kind: Entry.Kind
        package var data: Bytes
        /// When the proposal was made, by the caller's clock.
        package var started: UInt64
        /// The only term in which the proposal is valid; 0 if it is valid in any term.
        package var term: Term

        package init(kind: Entry.Kind = .normal, data: Bytes, started: UInt64, onlyIn term: Term = 0) {
            self.kind = kind
            self.data = data
            self.started = started
            self.term = term
        }
    }

    private var waiting: [Proposal] = []

    package init() {}

    package var first: Proposal? { waiting.first }

    package mutating func add(_ proposal: Proposal) { waiting.append(proposal) }

    /// Passes the waiting proposals to raft. Without a leader they keep waiting.
    package mutating func offer(to raft: inout RaftNode) {
        guard !waiting.isEmpty else { return }
        var taken = 0
        loop: for proposal in waiting {
            if proposal.term != 0, !raft.isLeader || raft.term != proposal.term {
                taken += 1
                continue
            }
            let outcome =
                proposal.kind == .normal ? raft.propose(proposal.data) : raft.proposeConfChange(proposal.data, kind: proposal.kind)
            switch outcome {
            case .appended, .forwarded, .removed: taken += 1
            case .noLeader, .transferring, .tooMuchUncommitted: break loop
            }
        }
        if taken == waiting.count { waiting.removeAll(keepingCapacity: true) } else { waiting.removeFirst(taken) }
    }

    /// Drops proposals that began before `moment`, because nobody waits for them any more.
    package mutating func expire(before moment: UInt64) {
        guard let first = waiting.first, first.started < moment else { return }
        waiting.removeAll { $0.started < moment }
    }
}
