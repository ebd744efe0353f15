// Receives every message: applies the rules about terms, then passes the message on to the code for the member's role.

import Primitives

extension RaftNode {
    package mutating func step(_ message: Message) {
        guard isWellFormed(message) else { return reject(.malformed) }
        if role == .leader, message.term <= term, let slot = slot(of: message.from), peers[slot].hasDiverged {
            return reject(.acknowledgesUnknownEntry)
        }
        switch message.kind {
        case .propose: return receiveProposal(message)
        case .readIndex: return receiveReadRequest(message)
        default: break
        }
        if message.kind.isResponse && slot(of: message.from) == nil { return }
        if message.term > term {
            guard adoptTerm(of: message) else { return }
        } else if message.term < term {
            return respondToStale(message)
        }
        switch message.kind {
        case .vote, .preVote: receiveVoteRequest(message)
        case .voteResponse, .preVoteResponse: receiveVote(message)
        case .append, .heartbeat, .snapshot: receiveFromLeader(message)
        case .appendResponse: receiveAppendResponse(message)
        case .heartbeatResponse: receiveHeartbeatResponse(message)
        case .transferLeader: receiveTransfer(message)
        case .timeoutNow: receiveTimeoutNow()
        case .readIndexResponse: receiveReadResponse(message)
        case .propose, .readIndex: break
        }
    }

    package mutating func tick() {
        electionElapsed += 1
        if role == .leader {
            tickLeader()
        } else if electionElapsed >= electionTimeout + (campaignsLast ? 2 * settings.electionTicks : 0) || tickFailover() {
            // The election timer keeps running on a member that may not campaign, so that it can vote for others once the leader has timed
            // out.
            guard mayCampaign else {
                // A voter forgets its leader by campaigning. A learner's clients must also learn that it is cut off.
                if isLearner { leader = .none }
                return
            }
            electionElapsed = 0
            campaign(settings.preVote ? .preVote : .election)
        }
    }

    private mutating func tickLeader() {
        heartbeatElapsed += 1
        for slot in peers.indices { peers[slot].silentTicks? += 1 }
        if electionElapsed >= settings.electionTicks {
            electionElapsed = 0
            checkQuorum()
            guard role == .leader else { return }
            leaderTransferee = .none  // A transfer that took a whole election timeout has failed.
            releaseHeld()
        }
        if heartbeatElapsed >= settings.heartbeatTicks {
            heartbeatElapsed = 0
            broadcastHeartbeat()
        }
    }

    /// Handles a message with a later term. False when the message must be ignored.
    private mutating func adoptTerm(of message: Message) -> Bool {
        switch message.kind {
        case .vote, .preVote:
            // Ignore vote requests while the leader was heard from within the election timeout, unless they are for a leadership transfer.
            let isInLease = leader != .none && electionElapsed < settings.electionTicks
            if isInLease && message.context != Message.campaignTransfer { return false }
            if message.kind == .preVote { return true }
        case .preVoteResponse where !message.reject:
            return true  // A granted pre-vote carries the future term, which this member has not entered yet.
        default:
            break
        }
        guard message.term - term <= Self.termStepMax else {
            becomeFollower(term: term + Self.termStepMax, leader: .none)
            return false
        }
        becomeFollower(term: message.term, leader: message.kind.isFromLeader ? message.from : .none)
        return true
    }

    /// Responds to a message with an earlier term. Its sender must learn the current term, or it would wait or disrupt the others forever.
    private mutating func respondToStale(_ message: Message) {
        switch message.kind {
        case .append, .heartbeat:
            send(Message(.appendResponse, to: message.from, from: id, term: term))
        case .preVote:
            send(Message(.preVoteResponse, to: message.from, from: id, term: term, reject: true))
        default:
            break
        }
    }

    private mutating func receiveFromLeader(_ message: Message) {
        // A term has only one leader (Raft paper, figure 3), so a second one means lost state, an impostor, or a member left over from
        // --force-new-cluster. Reject the message instead of trapping, which would let an impostor stop every member.
        if role == .leader {
            if slot(of: message.from) != nil, message.from != id { reject(.secondLeader) }
            return
        }
        guard leader == .none || leader == message.from || !confState.contains(message.from) || !confState.contains(leader) else {
            return reject(.secondLeader)
        }
        guard mayFollow(message) else {
            leader = .none
            return reject(.contradictsCommitted)
        }
        if role != .follower { becomeFollower(term: term, leader: message.from) }
        leader = message.from
        electionElapsed = 0
        failoverTicksLeft = nil
        releaseHeld()
        switch message.kind {
        case .append: receiveAppend(message)
        case .heartbeat: receiveHeartbeat(message)
        default: receiveSnapshot(message)
        }
    }

    /// Whether to accept messages from this leader. If its log contradicts entries committed here, following it would mix two histories.
    /// The member then stays without a leader, until an append matches its committed entries or a snapshot replaces them.
    private mutating func mayFollow(_ message: Message) -> Bool {
        if contradictsCommitted(message) {
            if confState.contains(message.from) { hasDiverged = true }
            return false
        }
        guard hasDiverged else { return true }
        let agrees = message.kind == .append && message.index >= log.committed && log.matches(index: message.index, term: message.logTerm)
        if agrees || message.snapshot?.metadata.index ?? 0 > log.committed { hasDiverged = false }
        return !hasDiverged
    }

    // MARK: - Sending

    /// Queues a message for the next `Ready`.
    mutating func send(_ message: Message) {
        outbox.append(message)
    }

    /// Sends a response that counts towards a quorum. It is withheld until all of this member's state so far is durable.
    mutating func sendWhenDurable(_ message: Message) {
        if settings.injectedBugs.contains(.responsesBeforeSync) { return send(message) }
        // Replace a queued acknowledgement to the same leader, because the newer one implies it.
        if message.kind == .appendResponse, !message.reject, let last = withheldNew.last, last.kind == .appendResponse,
            !last.reject, last.to == message.to, last.term == message.term, last.index <= message.index
        {
            withheldNew[withheldNew.count - 1] = message
            return
        }
        withheldNew.append(message)
    }

    // MARK: - Roles

    /// Resets everything that belongs to a term or a role.
    private mutating func reset(term newTerm: Term) {
        invariant(newTerm >= term, "the term falls from \(term) to \(newTerm)")
        if newTerm != term {
            term = newTerm
            vote = .none
            acknowledged = log.committed
        }
        leader = .none
        leaderCommit = 0
        electionElapsed = 0
        heartbeatElapsed = 0
        failoverTicksLeft = nil
        drawElectionTimeout()
        votes.removeAll(keepingCapacity: true)
        ownVote = nil
        appendsDue = false
        pendingConfIndex = 0
        leaderTransferee = .none
        uncommittedBytes = 0
        reads = ReadIndexQueue()
    }

    mutating func becomeFollower(term newTerm: Term, leader newLeader: MemberID) {
        reset(term: newTerm)
        role = .follower
        leader = newLeader
    }

    /// The term and the vote stay the same, because a pre-vote changes no durable state.
    mutating func becomePreCandidate() {
        invariant(role != .leader, "a leader does not campaign")
        reset(term: term)
        dropHeld()  // After an election timeout without a leader, the proposers of these entries will have timed out.
        role = .preCandidate
    }

    mutating func becomeCandidate() {
        invariant(role != .leader, "a leader does not campaign")
        reset(term: term + 1)
        dropHeld()
        role = .candidate
        vote = id
    }

    mutating func becomeLeader() {
        invariant(role == .candidate, "only a candidate becomes leader, not a \(role)")
        invariant(vote == id, "a leader has voted for itself, not for \(vote)")
        invariant(log.stable == log.lastIndex, "a leader's log is durable: \(log.stable) of \(log.lastIndex)")
        reset(term: term)
        role = .leader
        leader = id
        for slot in peers.indices {
            let isSelf = peers[slot].id == id
            peers[slot].reset(match: isSelf ? log.stable : 0, next: log.lastIndex + 1)
        }
        // Assume that the log has an unapplied configuration change from an earlier leader. That is cheaper than scanning the entries.
        pendingConfIndex = log.lastIndex
        appendOwn(kind: .normal, data: nil)
    }
}
