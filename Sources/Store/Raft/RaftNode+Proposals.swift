// Takes new entries, from this member's clients or forwarded by other members.

import Primitives

package enum ProposalOutcome: Equatable, Sendable {
    /// The proposal was appended to the leader's log at this index. It can still be lost if the leader changes.
    case appended(LogIndex)
    /// The proposal was sent to the leader.
    case forwarded(MemberID)
    /// There is no leader. The proposal has to be made again.
    case noLeader
    /// The proposal was refused because a leadership transfer is in progress.
    case transferring
    /// This member has been removed from the cluster.
    case removed
    /// The proposal was refused because the uncommitted entries would exceed `Settings.uncommittedBytesMax`.
    case tooMuchUncommitted
}

extension RaftNode {
    /// The size limit for one message of proposals that a follower forwards to the leader.
    private static var forwardBytesMax: Int { 256 << 10 }

    @discardableResult
    package mutating func propose(_ data: Bytes) -> ProposalOutcome {
        propose(Entry(data: data))
    }

    /// Proposes an encoded configuration change. If an earlier change is not applied yet, the leader appends an empty entry instead, so the
    /// change is silently dropped, as in etcd.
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
            guard admitProposals(bytes: bytes) == .appended(0) else { return drop(message) }
            for entry in message.entries { appendProposal(entry) }
        } else if role == .follower && leader == .none {
            // The sender took this member for the leader, but an election is in progress. Keep the proposal until the new leader is known.
            hold(message)
        } else if role == .follower && leader != message.from {
            var forwarded = message
            forwarded.to = leader
            send(forwarded)
        } else {
            drop(message)
        }
    }

    private mutating func drop(_ proposals: Message) { droppedProposals += UInt64(proposals.entries.count) }

    // MARK: - While the leadership is handed over

    /// The most bytes of forwarded proposals kept during a leadership transfer or an election. Any more are dropped.
    private static var heldBytesMax: Int { 4 << 20 }

    /// Keeps a forwarded proposal for the next leader. This is safe: it is in no log yet, so it cannot take effect twice.
    private mutating func hold(_ message: Message) {
        let bytes = held.reduce(0) { $0 + $1.entries.reduce(0) { $0 + $1.weight } }
        guard message.entries.reduce(bytes, { $0 + $1.weight }) <= Self.heldBytesMax else { return drop(message) }
        held.append(message)
    }

    mutating func dropHeld() { for message in exchange(&held, with: []) { drop(message) } }

    /// Appends or forwards the proposals that were held back. Called when a leadership transfer has failed or a new leader is known.
    mutating func releaseHeld() {
        guard !held.isEmpty else { return }
        let waiting = held
        held = []
        for message in waiting {
            guard role == .follower, leader != .none else { receiveProposal(message); continue }
            // Forward even if the original sender is now the leader, which `receiveProposal` would not do.
            var forwarded = message
            forwarded.to = leader
            send(forwarded)
        }
    }

    /// Checks whether the leader can accept proposals of this size. Returns `.appended(0)` if so, and otherwise the reason for refusing.
    private mutating func admitProposals(bytes: Int) -> ProposalOutcome {
        if slot(of: id) == nil { return .removed }
        if leaderTransferee != .none { return .transferring }
        // The limit applies only while other proposals are uncommitted. Otherwise a proposal larger than the limit could never be accepted.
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

    /// Forwards a proposal to the leader. Proposals of the same loop iteration are combined into one message.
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
