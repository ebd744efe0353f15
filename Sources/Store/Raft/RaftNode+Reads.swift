// Linearizable reads that write nothing to the log (ReadIndex).

import Primitives

package enum ReadIndexOutcome: Equatable, Sendable {
    /// A `ReadState` with the token will follow, unless messages get lost or the leader changes. After a timeout, retry with a new token.
    case requested
    /// No leader is known.
    case noLeader
    /// Too many reads are waiting.
    case busy
}

extension RaftNode {
    /// Starts a ReadIndex request, for reads that have already arrived. `token` identifies it. The token must be unique across all members
    /// and never be reused, even for a retry, because older etcd leaders use it as the heartbeat context.
    @discardableResult
    package mutating func readIndex(_ token: Bytes) -> ReadIndexOutcome {
        switch role {
        case .leader:
            return leaderRead(token, requester: .none)
        case .follower where leader != .none:
            send(Message(.readIndex, to: leader, from: id, entries: [Entry(data: token)]))
            return .requested
        default:
            return .noLeader
        }
    }

    mutating func receiveReadRequest(_ message: Message) {
        guard message.entries.count == 1, let token = message.entries[0].data, message.term <= term else { return }
        if role == .leader {
            _ = leaderRead(token, requester: message.from == id ? .none : message.from)
        } else if role == .follower && leader != .none && leader != message.from {
            var forwarded = message
            forwarded.to = leader
            send(forwarded)
        }
    }

    private mutating func leaderRead(_ token: Bytes, requester: MemberID) -> ReadIndexOutcome {
        let isCurrent = log.term(at: log.committed) == term || settings.injectedBugs.contains(.readsBeforeFirstCommit)
        if (isOnlyVoter && isCurrent) || (settings.injectedBugs.contains(.readsUnconfirmed) && isCurrent) {
            respondToRead(token, requester, index: log.committed)
            return .requested
        }
        guard reads.count < settings.readsMax else { return .busy }
        if isCurrent {
            startRead(token, requester)
            broadcastHeartbeat()
        } else {
            reads.early.append((token, requester))
        }
        return .requested
    }

    private mutating func startRead(_ token: Bytes, _ requester: MemberID) {
        reads.add(token: token, requester: requester, index: log.committed)
    }

    /// Starts the reads that were queued until the leader committed an entry of its own term. Only then is its commit index known to be
    /// current.
    mutating func startEarlyReads() {
        guard !reads.early.isEmpty else { return }
        let early = reads.early
        reads.early = []
        for read in early {
            if isOnlyVoter {
                respondToRead(read.token, read.requester, index: log.committed)
            } else {
                startRead(read.token, read.requester)
            }
        }
        if !isOnlyVoter { broadcastHeartbeat() }
    }

    mutating func receiveReadConfirmation(_ context: Bytes, from member: MemberID) {
        let usesTokens = settings.injectedBugs.contains(.confirmsReadsByToken)
        guard let round = usesTokens ? reads.waiting.last(where: { $0.token == context })?.round : reads.round(in: context) else { return }
        reads.recordEcho(of: round, by: member)
        completeConfirmedReads()
    }

    /// Responds to the reads for which a quorum has confirmed the leadership. Called after heartbeat responses and configuration changes.
    mutating func completeConfirmedReads() {
        guard !reads.waiting.isEmpty else { return }
        for read in reads.takeConfirmed(confState, leader: id) { respondToRead(read.token, read.requester, index: read.index) }
    }

    private mutating func respondToRead(_ token: Bytes, _ requester: MemberID, index: LogIndex) {
        if requester == .none {
            readStates.append(ReadState(index: index, token: token))
        } else {
            send(
                Message(
                    .readIndexResponse, to: requester, from: id, term: term, index: index, entries: [Entry(data: token)]))
        }
    }

    mutating func receiveReadResponse(_ message: Message) {
        guard message.entries.count == 1, let token = message.entries[0].data else { return }
        readStates.append(ReadState(index: message.index, token: token))
    }
}
