// Takes new entries, from this member's clients or forwarded by other members.

import Primitives

package enum ProposalOutcome: Equatable, Sendable {
    /// The proposal is in the leader's log at this index. It can still be lost together with the leadership.
    case appended(LogIndex)
    /// The proposal was sent to the leader.
    case forwarded(MemberID)
    /// There is no leader. The proposal has to be made again.
    case noLeader
    /// The leadership is being handed over.
    case transferring
    /// This member has been removed from the cluster.
    case removed
    /// Too many bytes wait to be committed.
    case tooMuchUncommitted
}

extension RaftNode {
    /// The size of a forwarded message, which contains all proposals of a loop iteration.
    private static var forwardBytesMax: Int { 256 << 10 }

    @discardableResult
    package mutating func propose(_ data: Bytes) -> ProposalOutcome {
        propose(Entry(data: data))
    }

    /// Proposes an encoded configuration change. While another change is not applied yet, a leader replaces it by an empty entry.
    /// That uses up the index, and the proposer never sees its change.
    @discardableResult
    package mutating func proposeConfChange(_ data: Bytes, kind: Entry.Kind = .confChange) -> ProposalOutcome {
        propose(Entry(kind: kind, data: data))
    }

    private mutating func propose(_ entry: Entry) -> ProposalOutcome {
        switch role {
        case .leader:
            let admission = admitProposals(bytes: entry.data?.count ?? 0)
            if admission == .appended(0) {
                appendProposal(entry)
                return .appended(log.lastIndex)
            }
            return admission
        case .follower where leader != .none:
            forward(entry)
            return .forwarded(leader)
        default:
            return .noLeader
        }
    }

    mutating func receiveProposal(_ message: Message) {
        guard !message.entries.isEmpty else { return }
        if role == .leader {
            if leaderTransferee != .none { return hold(message) }
            let bytes = message.entries.reduce(0) { $0 + ($1.data?.count ?? 0) }
            guard admitProposals(bytes: bytes) == .appended(0) else { return }
            for entry in message.entries { appendProposal(entry) }
        } else if role == .follower && leader == .none {
            // The message was sent to this member as the leader, but meanwhile there is an election. The next leader will soon be
            // known.
            hold(message)
        } else if role == .follower && leader != message.from {
            var forwarded = message
            forwarded.to = leader
            send(forwarded)
        }
    }

    // MARK: - While the leadership is handed over

    /// How many bytes of others' proposals may wait for the end of a transfer. More are dropped, as without a leader.
    private static var heldBytesMax: Int { 4 << 20 }

    /// Keeps a proposal for the next leader. It is in no log yet, so it cannot take effect twice.
    private mutating func hold(_ message: Message) {
        let bytes = held.reduce(0) { $0 + $1.entries.reduce(0) { $0 + $1.weight } }
        guard message.entries.reduce(bytes, { $0 + $1.weight }) <= Self.heldBytesMax else { return }
        held.append(message)
    }

    /// Called when a transfer has failed or a new leader is known.
    mutating func releaseHeld() {
        guard !held.isEmpty else { return }
        let waiting = held
        held = []
        for message in waiting {
            guard role == .follower, leader != .none else { receiveProposal(message); continue }
            // The sender may be the leader now, so the message may go back to it.
            var forwarded = message
            forwarded.to = leader
            send(forwarded)
        }
    }

    /// Returns `.appended(0)` when a leader accepts this many bytes.
    private mutating func admitProposals(bytes: Int) -> ProposalOutcome {
        if slot(of: id) == nil { return .removed }
        if leaderTransferee != .none { return .transferring }
        // A proposal that is larger than the limit is accepted when no other one waits. Otherwise it never could be.
        if uncommittedBytes > 0 && bytes > settings.uncommittedBytesMax - uncommittedBytes { return .tooMuchUncommitted }
        return .appended(0)
    }

    private mutating func appendProposal(_ entry: Entry) {
        if settings.uncommittedBytesMax != .max { uncommittedBytes += entry.data?.count ?? 0 }
        guard entry.kind != .normal else { return appendOwn(kind: .normal, data: entry.data) }
        let leavesJoint = entry.kind == .confChangeV2 && (entry.data ?? []).isEmpty
        let mayChange = pendingConfIndex <= log.applied || settings.injectedBugs.contains(.changesOverlap)
        guard mayChange && confState.isJoint == leavesJoint else { return appendOwn(kind: .normal, data: nil) }
        pendingConfIndex = log.lastIndex + 1
        appendOwn(kind: entry.kind, data: entry.data)
    }

    /// Forwards only the kind and the data. All proposals of a loop iteration share a message.
    private mutating func forward(_ entry: Entry) {
        if let last = outbox.last, last.kind == .propose, last.from == id, last.to == leader,
            last.entries.reduce(entry.weight, { $0 + $1.weight }) <= Self.forwardBytesMax
        {
            outbox[outbox.count - 1].entries.append(entry)
            return
        }
        send(Message(.propose, to: leader, from: id, entries: [entry]))
    }
}
