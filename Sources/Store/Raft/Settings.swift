// The settings of raft. The defaults are etcd's. All members of a cluster must use the same tick counts.

import Primitives

package struct Settings: Sendable {
    package var id: MemberID
    /// A follower campaigns when it hears nothing for this long, plus a random time of up to the same length.
    package var electionTicks = 10
    package var heartbeatTicks = 1
    package var preVote = true
    /// The most bytes of entries in an append, and in one list of committed entries. A single larger entry is allowed.
    package var appendBytesMax = 1 << 20
    package var applyBytesMax = 1 << 20
    /// How many appends, and how many bytes, may be on their way to a member.
    package var inflightMessagesMax = 512
    package var inflightBytesMax = 64 << 20
    /// How many bytes of uncommitted proposals a leader accepts.
    package var uncommittedBytesMax = Int.max
    /// How many reads a leader keeps for all members together. Members have to repeat any further ones.
    package var readsMax = 4096
    /// Whether committed entries may be applied before they are on this member's own disk. The driver must then not store anything
    /// durably beyond `stableIndex`.
    package var appliesBeforeStable = false
    /// Whether a member with an empty log gets a snapshot although the leader has all entries. It then takes over the configuration, and
    /// does not have to decide again which of the earlier changes were valid.
    package var startsMembersFromSnapshot = false
    /// Bugs to inject on purpose. Only the simulator sets them, to prove that its checks detect them.
    package var injectedBugs: InjectedBugs = []

    package init(id: MemberID) { self.id = id }
}

/// Rules of raft that can be broken on purpose, to prove that the simulator notices. Only the simulator sets them.
package struct InjectedBugs: OptionSet, Sendable {
    package var rawValue: UInt32

    package init(rawValue: UInt32) { self.rawValue = rawValue }

    /// A leader commits entries of older terms by counting their replicas (figure 8 of the Raft paper).
    package static let commitsOlderTerms = InjectedBugs(rawValue: 1 << 0)
    /// A voter grants more than one vote in a term.
    package static let votesTwice = InjectedBugs(rawValue: 1 << 1)
    /// A voter ignores whether the candidate's log is up to date.
    package static let votesForStaleLogs = InjectedBugs(rawValue: 1 << 2)
    /// A leader serves reads without confirming that it still leads.
    package static let readsUnconfirmed = InjectedBugs(rawValue: 1 << 3)
    /// A leader serves reads before an entry of its own term is committed.
    package static let readsBeforeFirstCommit = InjectedBugs(rawValue: 1 << 4)
    /// Acknowledgements and votes are sent before they are durable.
    package static let responsesBeforeSync = InjectedBugs(rawValue: 1 << 5)
    /// A leader counts its own entries towards the commit quorum before they are durable.
    package static let countsUnsynced = InjectedBugs(rawValue: 1 << 6)
    /// Learners count for the quorum.
    package static let learnersCount = InjectedBugs(rawValue: 1 << 7)
    /// Several configuration changes may be in progress.
    package static let changesOverlap = InjectedBugs(rawValue: 1 << 8)
    /// A follower accepts an append without comparing the entry before it.
    package static let appendsUnmatched = InjectedBugs(rawValue: 1 << 9)
    /// Heartbeats contain the leader's commit index, even if the member lacks the entries.
    package static let heartbeatsOvercommit = InjectedBugs(rawValue: 1 << 10)
    /// A member whose disk was restored from an old copy ignores its ack watermark.
    package static let trustsOldCopies = InjectedBugs(rawValue: 1 << 11)
    /// A leader uses a ReadIndex request's token as the heartbeat context, as etcd does up to 3.6. That is unsafe if a token repeats.
    package static let confirmsReadsByToken = InjectedBugs(rawValue: 1 << 12)
    /// A member retries a read with the same token.
    package static let repeatsReadTokens = InjectedBugs(rawValue: 1 << 13)
}
