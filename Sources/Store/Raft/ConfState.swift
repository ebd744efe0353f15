// The voters and learners of a cluster. While a change of several members is in progress, the configuration is joint:
// `votersOutgoing` holds the old voters, and every decision needs a majority of both groups. All lists are sorted, so that members
// encode and compare the same bytes.

import Primitives

package struct ConfState: Equatable, Sendable {
    package var voters: [MemberID]
    package var learners: [MemberID]
    package var votersOutgoing: [MemberID]
    /// Outgoing voters of a joint configuration that become learners when it ends.
    package var learnersNext: [MemberID]
    package var autoLeave: Bool

    package init(
        voters: [MemberID] = [], learners: [MemberID] = [], votersOutgoing: [MemberID] = [],
        learnersNext: [MemberID] = [], autoLeave: Bool = false
    ) {
        self.voters = voters.sorted()
        self.learners = learners.sorted()
        self.votersOutgoing = votersOutgoing.sorted()
        self.learnersNext = learnersNext.sorted()
        self.autoLeave = autoLeave
    }

    package var isJoint: Bool { !votersOutgoing.isEmpty }

    /// Whether the member is a voter, including an outgoing voter of a joint configuration.
    package func isVoter(_ id: MemberID) -> Bool { voters.contains(id) || votersOutgoing.contains(id) }

    package func isLearner(_ id: MemberID) -> Bool { learners.contains(id) }

    package func isOnlyVoter(_ id: MemberID) -> Bool { voters.count == 1 && voters[0] == id && !isJoint }

    package func contains(_ id: MemberID) -> Bool { isVoter(id) || isLearner(id) }

    /// All members that receive the log, in ascending order.
    package var members: [MemberID] {
        var all = voters + learners
        for id in votersOutgoing where !all.contains(id) { all.append(id) }
        return all.sorted()
    }
}

// MARK: - Quorums

extension ConfState {
    /// Whether `condition` is true for a majority, or for majorities of both halves in a joint configuration.
    package func hasQuorum(_ condition: (MemberID) -> Bool) -> Bool {
        Self.majority(of: voters, condition) && (votersOutgoing.isEmpty || Self.majority(of: votersOutgoing, condition))
    }

    /// The highest index that a quorum has reached (both majorities, in a joint configuration). `match` returns each member's index.
    package func quorumIndex(_ match: (MemberID) -> LogIndex) -> LogIndex {
        let incoming = Self.majorityIndex(of: voters, match)
        return votersOutgoing.isEmpty ? incoming : min(incoming, Self.majorityIndex(of: votersOutgoing, match))
    }

    private static func majority(of set: [MemberID], _ condition: (MemberID) -> Bool) -> Bool {
        var count = 0
        for id in set where condition(id) { count += 1 }
        return count > set.count / 2
    }

    /// The highest index that a majority of `set` has reached. For a handful of voters, trying each index is cheaper than sorting.
    private static func majorityIndex(of set: [MemberID], _ match: (MemberID) -> LogIndex) -> LogIndex {
        var best: LogIndex = 0
        for candidate in set {
            let index = match(candidate)
            if index > best && majority(of: set, { match($0) >= index }) { best = index }
        }
        return best
    }
}
