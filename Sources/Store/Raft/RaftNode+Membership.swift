// Changes of the configuration. They take effect when they are applied.

import Primitives

extension RaftNode {
    /// Applies the change in the committed entry at `index`. All earlier entries must have been applied. Returns the new
    /// configuration.
    @discardableResult
    package mutating func applyConfChange(_ change: ConfChange, at index: LogIndex) -> ConfState {
        invariant(index > log.applied, "a configuration change at \(index) applied twice, applied \(log.applied)")
        log.markApplied(to: index)
        // Only with the new configuration: this change may be the one that leaves the joint configuration.
        defer { proposeLeavingJoint() }
        let next = confState.applying(change)
        guard next != confState else { return next }
        let hadVote = confState.isVoter(id)
        confState = next
        updatePeers()
        if role == .leader {
            updateLeaderAfterConfChange()
        } else if hadVote && !confState.isVoter(id) && role != .follower {
            becomeFollower(term: term, leader: .none)  // A member that is no longer a voter abandons its campaign.
        }
        return next
    }

    /// Updates the list of peers. The progress of remaining members is kept.
    private mutating func updatePeers() {
        let old = peers
        peers = confState.members.map { member in
            if let known = old.first(where: { $0.id == member }) { return known }
            var new = makeProgress(member)
            // A new member counts as active at first, so that the leader does not lose its quorum.
            new.isRecentlyActive = true
            new.needsProbe = true
            return new
        }
    }

    /// Updates the leader after a configuration change: a smaller quorum may commit more entries and confirm more reads. A leader that has
    /// removed itself keeps leading until it is stopped.
    private mutating func updateLeaderAfterConfChange() {
        appendsDue = true
        if slot(of: leaderTransferee) == nil || !confState.isVoter(leaderTransferee) { leaderTransferee = .none }
        if leaderTransferee == .none { releaseHeld() }
        advanceCommit()
        completeConfirmedReads()
    }

    /// Proposes the empty change that ends a joint configuration, if this member leads and `autoLeave` is set.
    mutating func proposeLeavingJoint() {
        guard role == .leader, confState.isJoint, confState.autoLeave, pendingConfIndex <= log.applied else { return }
        pendingConfIndex = log.lastIndex + 1
        appendOwn(kind: .confChangeV2, data: nil)
    }
}
