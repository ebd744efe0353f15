// Remembers outside of the log what a member has promised to others, and decides what the member does when its log no longer knows
// about it.
//
// Raft relies on members that remember. A member whose disk was restored from an old copy has forgotten entries that it
// acknowledged and votes that it gave. With its help a leader could be elected that lacks committed data.
//
//     n1 (leader)  1 2 3 4 5      4 and 5 are committed: n1 and n2 have them.
//     n2           1 2 3 4 5  ->  an old copy: 1 2 3. n1 fails. n3 asks n2 for its vote, and 4 and 5 would be gone.
//     n3           1 2 3
//
// Such a member neither votes nor campaigns, and it skips the terms in which it may have voted. It still accepts entries. Any
// leader elected meanwhile was elected by members that remember, and the first entry of that leader's term comes after everything
// committed before. Once the member has that entry in its log, it takes part in votes again.

import Primitives

package struct Promise: Equatable, Sendable {
    /// The last term in which the member took part, and its vote there.
    package var term: Term
    package var vote: MemberID
    /// The last entry that the member acknowledged in that term. This includes all earlier entries.
    package var index: LogIndex
    package var logTerm: Term

    package init(term: Term, vote: MemberID, index: LogIndex, logTerm: Term) {
        self.term = term
        self.vote = vote
        self.index = index
        self.logTerm = logTerm
    }

    /// Compares two promises of the same member: this one was given later.
    package func isLater(than other: Promise) -> Bool { (term, index) > (other.term, other.index) }
}

extension RaftNode {
    /// Covers only what is durable. Nil while the disk does not have the newest term or vote yet.
    package var promise: Promise? {
        guard lastHardState.term == term, lastHardState.vote == vote else { return nil }
        if let oldest = writes.first, oldest.ticket <= hardStateTicket { return nil }
        let index = min(role == .leader ? log.stable : max(acknowledged, log.committed), log.stable)
        return log.term(at: index).map { Promise(term: term, vote: vote, index: index, logTerm: $0) }
    }

    /// What a member has acknowledged to this one as its leader.
    package func promise(of member: MemberID) -> Promise? {
        guard role == .leader, let slot = slot(of: member), peers[slot].match > 0, let logTerm = log.term(at: peers[slot].match)
        else { return nil }
        return Promise(term: term, vote: .none, index: peers[slot].match, logTerm: logTerm)
    }

    /// Whether log and vote match the promise. In a later term than the promise's, its outcome is already known.
    func keeps(_ promise: Promise) -> Bool {
        if term != promise.term { return term > promise.term }
        if promise.vote != .none && vote == .none { return false }
        return promise.index <= log.snapshotIndex || log.matches(index: promise.index, term: promise.logTerm)
    }

    /// Reminds the member of a promise that others remember. False when the member does not know it, and falls silent.
    @discardableResult
    package mutating func remind(_ promise: Promise) -> Bool {
        guard !settings.sabotage.contains(.trustsOldCopies), !keeps(promise) else { return true }
        // No member has missed so many elections; see `termStepMax`.
        guard promise.term - term <= Self.termStepMax else { return true }
        fallSilent(after: promise.term)
        return false
    }

    /// `lost`: the last term of a promise that the log does not fulfil.
    mutating func fallSilent(after lost: Term) {
        silentAfter = max(silentAfter ?? 0, lost)
        // A leader of that term still counts on the lost entries, and does not send them again. The later term ends its leadership,
        // and the next leader asks every member what it has.
        becomeFollower(term: max(term, lost + 1), leader: .none)
    }

    mutating func speakAgainIfWhole() {
        guard let lost = silentAfter, let newest = log.term(at: log.stable), newest > lost else { return }
        silentAfter = nil
    }
}
