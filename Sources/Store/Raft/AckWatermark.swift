// The ack watermark records, outside the log, the newest vote and entry that a member has acknowledged. A member whose log is behind its
// watermark has been rolled back, and fences itself.
//
// Raft assumes that acknowledged state is durable. A member whose disk was restored from an old copy has lost entries that it acknowledged
// and votes that it cast. With its vote, a leader could be elected that lacks committed data.
//
//     n1 (leader)  1 2 3 4 5      4 and 5 are committed: n1 and n2 have them.
//     n2           1 2 3 4 5  ->  an old copy: 1 2 3. n1 fails. n3 asks n2 for its vote, and 4 and 5 would be gone.
//     n3           1 2 3
//
// A fenced member neither votes nor campaigns, and it skips the terms in which it may have voted. It still accepts entries. Any leader
// elected meanwhile was elected by intact members, and the first entry of that leader's term comes after everything committed before. Once
// the member has that entry in its log, it is unfenced.

import Primitives

package struct AckWatermark: Equatable, Sendable {
    /// The last term in which the member acknowledged an entry or voted, and its vote in that term.
    package var term: Term
    package var vote: MemberID
    /// The index and term of the last entry that the member acknowledged. All earlier entries are acknowledged too.
    package var index: LogIndex
    package var logTerm: Term

    package init(term: Term, vote: MemberID, index: LogIndex, logTerm: Term) {
        self.term = term
        self.vote = vote
        self.index = index
        self.logTerm = logTerm
    }

    /// Whether this watermark is newer than another one of the same member.
    package func isLater(than other: AckWatermark) -> Bool { (term, index) > (other.term, other.index) }
}

extension RaftNode {
    /// This member's watermark. It covers only durable state, and is nil while the newest term or vote is not durable yet.
    package var ackWatermark: AckWatermark? {
        guard lastHardState.term == term, lastHardState.vote == vote else { return nil }
        if let oldest = writes.first, oldest.ticket <= hardStateTicket { return nil }
        let index = min(role == .leader ? log.stable : max(acknowledged, log.committed), log.stable)
        return log.term(at: index).map { AckWatermark(term: term, vote: vote, index: index, logTerm: $0) }
    }

    /// On the leader: the last entry that `member` has acknowledged in this term, as a watermark. Nil on other members, or if there is
    /// none.
    package func ackWatermark(of member: MemberID) -> AckWatermark? {
        guard role == .leader, let slot = slot(of: member), peers[slot].match > 0, let logTerm = log.term(at: peers[slot].match)
        else { return nil }
        return AckWatermark(term: term, vote: .none, index: peers[slot].match, logTerm: logTerm)
    }

    /// Whether this member still has the vote and the entry that the watermark records. Always true if its term is later than the
    /// watermark's.
    func covers(_ watermark: AckWatermark) -> Bool {
        if term != watermark.term { return term > watermark.term }
        if watermark.vote != .none && vote == .none { return false }
        return watermark.index <= log.snapshotIndex || log.matches(index: watermark.index, term: watermark.logTerm)
    }

    /// Checks the log against a watermark that peers have recorded for this member. If the log is behind, fences the member and returns
    /// false.
    @discardableResult
    package mutating func checkWatermark(_ watermark: AckWatermark) -> Bool {
        guard !settings.injectedBugs.contains(.trustsOldCopies), !covers(watermark) else { return true }
        // Ignore a watermark whose term is implausibly far ahead (see `termStepMax`).
        guard watermark.term - term <= Self.termStepMax else { return true }
        fence(after: watermark.term)
        return false
    }

    /// Stops this member from voting and campaigning, because it has lost state that it acknowledged in term `lost`.
    mutating func fence(after lost: Term) {
        fencedAfter = max(fencedAfter ?? 0, lost)
        // A leader of that term assumes that this member has the lost entries, and would not resend them. Moving to a later term ends its
        // leadership, and the next leader probes every member.
        becomeFollower(term: max(term, lost + 1), leader: .none)
    }

    mutating func unfenceIfCaughtUp() {
        guard let lost = fencedAfter, let newest = log.term(at: log.stable), newest > lost else { return }
        fencedAfter = nil
    }
}
