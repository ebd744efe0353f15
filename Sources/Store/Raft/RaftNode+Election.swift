// Campaigns and votes.
//
//     follower --timeout--> preCandidate --majority would--> candidate --majority did--> leader
//         ^                      |                               |                         |
//         +---- majority won't --+------- majority did not ------+--- later term, quorum lost
//
// Vote requests and votes, including a candidate's vote for itself, count only once they are durable. A candidate that crashed and
// forgot its own vote could otherwise vote for another one in the same term.

import Primitives

enum CampaignKind { case preVote, election, transfer }

extension RaftNode {
    /// Whether this member may start an election. It must be a voter that is not fenced or paused, with no snapshot to install and no
    /// committed configuration change still to apply.
    var mayCampaign: Bool {
        role != .leader && confState.isVoter(id) && fencedAfter == nil && !isCampaignPaused && installing == nil && snapshotToWrite == nil
            && !hasDiverged && !log.containsConfChange(after: log.applied, through: log.committed)
    }

    /// Starts a campaign now, as after an election timeout. For tests, and for callers that know that there is no leader.
    package mutating func campaign() {
        if mayCampaign { campaign(settings.preVote ? .preVote : .election) }
    }

    mutating func campaign(_ campaign: CampaignKind) {
        switch campaign {
        case .preVote:
            becomePreCandidate()
            requestVotes(.preVote, term: term + 1, context: [])
            record(vote: true, from: id)
        case .election, .transfer:
            becomeCandidate()
            requestVotes(.vote, term: term, context: campaign == .transfer ? Message.campaignTransfer : [])
            ownVote = (term, nil)
        }
    }

    private mutating func requestVotes(_ kind: Message.Kind, term: Term, context: Bytes) {
        for peer in confState.members where peer != id && confState.isVoter(peer) {
            let request = addingCommit(
                to: Message(kind, to: peer, from: id, term: term, logTerm: log.lastTerm, index: log.lastIndex, context: context))
            if kind == .vote { sendWhenDurable(request) } else { send(request) }
        }
    }

    /// Adds the index and the term of the last committed entry to a vote request or rejection, in fields that etcd ignores there.
    private func addingCommit(to message: consuming Message) -> Message {
        (message.commit, message.rejectHint) = (log.committed, log.term(at: log.committed) ?? 0)
        return message
    }

    /// Learns from a vote request or rejection that a configuration change is committed. Otherwise nobody might be able to win: the member
    /// with the longest log may not know that it was promoted, or a candidate may wait for the vote of a member that was removed.
    private mutating func learnCommit(from message: Message) {
        guard role != .leader, !hasDiverged, log.matches(index: message.commit, term: message.rejectHint),
            log.containsConfChange(after: log.committed, through: message.commit)
        else { return }
        // Leaders before the sender's term may lack the entry, so this member enters that term. A pre-vote names the one after it.
        let senderTerm = message.kind == .preVote && message.term > term ? message.term - 1 : term
        guard senderTerm - term <= Self.termStepMax else { return }
        // A campaign ends, because it counts the votes of the old configuration.
        if role != .follower || senderTerm > term { becomeFollower(term: senderTerm, leader: .none) }
        log.commit(to: message.commit)
    }

    /// Called when writes up to `ticket` are durable. Counts a candidate's vote for itself, if those writes include it.
    mutating func countOwnVote(durableThrough ticket: WriteTicket) {
        guard let own = ownVote, let written = own.ticket, written <= ticket else { return }
        ownVote = nil
        if role == .candidate && own.term == term { record(vote: true, from: id) }
    }

    mutating func receiveVoteRequest(_ message: Message) {
        learnCommit(from: message)
        let isPreVote = message.kind == .preVote
        let mayVote =
            vote == message.from || (vote == .none && leader == .none) || (isPreVote && message.term > term)
            || settings.injectedBugs.contains(.votesTwice)
        let isUpToDate =
            log.isUpToDate(term: message.logTerm, index: message.index)
            || settings.injectedBugs.contains(.votesForStaleLogs)
        let response: Message.Kind = isPreVote ? .preVoteResponse : .voteResponse
        guard mayVote && isUpToDate && fencedAfter == nil else {
            return send(addingCommit(to: Message(response, to: message.from, from: id, term: term, reject: true)))
        }
        let grant = Message(response, to: message.from, from: id, term: message.term)
        if isPreVote { return send(grant) }
        electionElapsed = 0
        vote = message.from
        sendWhenDurable(grant)
    }

    mutating func receiveVote(_ message: Message) {
        if message.reject { learnCommit(from: message) }
        switch (role, message.kind) {
        case (.preCandidate, .preVoteResponse):
            // A granted pre-vote carries the term that it is for. Ignore one that belongs to an earlier campaign.
            guard message.reject || message.term == term + 1 else { return }
        case (.candidate, .voteResponse):
            // Vote requests are sent only after the candidate's own vote is durable, so an earlier response cannot be valid.
            guard ownVote == nil else { return }
        default:
            return
        }
        record(vote: !message.reject, from: message.from)
    }

    private mutating func record(vote granted: Bool, from voter: MemberID) {
        if !votes.contains(where: { $0.id == voter }) { votes.append((voter, granted)) }
        let votes = votes
        if confState.hasQuorum({ id in votes.contains { $0.id == id && $0.granted } }) {
            if role == .preCandidate { campaign(.election) } else { becomeLeader() }
        } else if !confState.hasQuorum({ id in !votes.contains { $0.id == id && !$0.granted } }) {
            becomeFollower(term: term, leader: .none)
        }
    }

    /// A leader that does not hear from a majority steps down. It could not commit anything, and others may have elected a new
    /// leader.
    mutating func checkQuorum() {
        let isReached = confState.hasQuorum { member in
            member == id || (slot(of: member).map { peers[$0].isRecentlyActive } ?? false)
        }
        for slot in peers.indices { peers[slot].isRecentlyActive = false }
        if !isReached { becomeFollower(term: term, leader: .none) }
    }

    // MARK: - Fast failover

    /// Called when a member's process is known to have exited: its connections broke, and new ones are refused. If it was the leader,
    /// followers need not wait for an election timeout. They campaign one after another, in ID order, to avoid split votes. If a campaign
    /// fails, the normal election timeout applies.
    ///
    /// A wrong report does no harm: members that still hear from the leader ignore the pre-vote, and the leader's next message cancels the
    /// campaign.
    package mutating func reportGone(_ member: MemberID) {
        guard settings.preVote, role == .follower, member != .none, leader == member else { return }
        leader = .none
        var rank = 0
        for other in confState.members where other < id && other != member && confState.isVoter(other) { rank += 1 }
        failoverTicksLeft = 1 + rank * RaftNode.failoverStaggerTicks
    }

    /// The delay between successive members' campaigns: long enough for the previous member to win its election.
    private static let failoverStaggerTicks = 2

    mutating func tickFailover() -> Bool {
        guard let left = failoverTicksLeft else { return false }
        failoverTicksLeft = left > 1 ? left - 1 : nil
        return left <= 1
    }

    // MARK: - Transfer

    /// Asks the leader, which may be this member, to transfer leadership to `transferee`.
    package mutating func transferLeader(to transferee: MemberID) {
        receiveTransfer(Message(.transferLeader, to: leader, from: transferee, term: term))
    }

    /// Like `transferLeader`, for a leader that cannot deliver the rest of its log. The transferee campaigns at once, and wins if a
    /// majority has no more than it has. The other entries are lost; they were not committed.
    package mutating func abdicate(to transferee: MemberID) {
        guard role == .leader else { return }
        transferLeader(to: transferee)
        guard leaderTransferee == transferee, let slot = slot(of: transferee), peers[slot].match < log.lastIndex else { return }
        send(Message(.timeoutNow, to: transferee, from: id, term: term))
    }

    mutating func receiveTransfer(_ message: Message) {
        guard role == .leader else {
            guard role == .follower, leader != .none else { return }
            return send(Message(.transferLeader, to: leader, from: message.from, term: term))
        }
        let transferee = message.from
        guard transferee != id, transferee != leaderTransferee, let slot = slot(of: transferee),
            confState.isVoter(transferee)
        else { return }
        leaderTransferee = transferee
        electionElapsed = 0
        completeTransferIfCaughtUp(slot)
        peers[slot].needsProbe = true
        appendsDue = true
    }

    /// Sends TimeoutNow to the transferee once it has the leader's whole log. It could not win the election before that.
    mutating func completeTransferIfCaughtUp(_ slot: Int) {
        guard peers[slot].id == leaderTransferee, peers[slot].match == log.lastIndex else { return }
        send(Message(.timeoutNow, to: leaderTransferee, from: id, term: term))
    }

    mutating func receiveTimeoutNow() {
        if role == .follower && mayCampaign { campaign(.transfer) }
    }
}
