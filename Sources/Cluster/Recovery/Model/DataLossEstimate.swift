// Estimates which writes are lost if the cluster is recovered from one member's data.
//
// A write is acknowledged once a majority has logged it. Members exchange their ack watermarks every second, so a survivor knows how far
// the lost members had got. An entry that a majority had but the best surviving log lacks is certainly lost. An entry that fewer members
// had may never have been acknowledged.
//
//     h1 (left)   ... 1040 1041                  h1 ends at 1041
//     h2 (lost)   ... 1040 1041 1042 1043        h2 and h3 had 1042: lost for certain
//     h3 (lost)   ... 1040 1041 1042             1043: perhaps
//
// A former leader has every write acknowledged during its term, because entries are replicated from its log.

import Primitives

package struct DataLossEstimate: Sendable, Equatable {
    /// The end of the log with which the cluster would continue.
    package var best: OfflineMemberState.LogPosition
    /// The last entry that a majority had but the best log lacks; nil when no survivor knows of one.
    package var certain: OfflineMemberState.LogPosition?
    /// The last entry that any lost member had but the best log lacks; nil when no survivor knows of one.
    package var possible: OfflineMemberState.LogPosition?
    /// The member with the best log was the leader when the others were lost.
    package var wasLeader: Bool
    /// Every majority includes a survivor whose log is intact, so the best log has every acknowledged write.
    package var isComplete: Bool
    /// Entries at the end of its log that may never have been confirmed to a client. They take effect from now on.
    package var uncommitted: LogIndex

    package init(of best: OfflineMemberState, among states: [OfflineMemberState]) {
        let end = best.end
        self.best = end
        let voters = best.voters.map(\.id)
        let watermarks = states.flatMap(\.acknowledged)
        let had = voters.map { voter -> OfflineMemberState.LogPosition in
            let own = states.filter { $0.member == voter }.map(\.end)
            return (own + watermarks.filter { $0.member == voter }.map(\.end)).max() ?? OfflineMemberState.LogPosition()
        }.sorted(by: >)
        let majority = voters.count / 2
        let settled = majority < had.count && had[majority] > end ? had[majority] : nil
        certain = settled
        let intact = states.count { voters.contains($0.member) && !$0.isFenced && $0.end <= end }
        isComplete = settled == nil && !voters.isEmpty && voters.count - intact <= majority
        possible = had.first.flatMap { $0 > end && $0 != settled ? $0 : nil }
        let followers = Set(watermarks.filter { $0.term == best.term && $0.vote == best.member && $0.member != best.member }.map(\.member))
        // A follower that joined after the election cast no vote, so votes alone would not identify the leader.
        let wasElected = best.lastLeaderTerm == best.term || best.vote == best.member && followers.count >= majority
        wasLeader = best.end.term == best.term && wasElected && !watermarks.contains { $0.term > best.term }
        uncommitted = best.end.index - min(best.end.index, max(best.commit, best.applied))
    }

    /// Describes the possible data loss to the operator. `name`: the member whose data is used; `lost`: the other members; `changed`: when
    /// the store of `name` was last written.
    package func messages(_ name: String, lost: [String], changed: String) -> [String] {
        let others = lost.isEmpty ? "the others" : lost.joined(separator: " and ")
        var all: [String] = []
        if let certain {
            all.append(
                "CERTAIN DATA LOSS: \(Self.count(from: best, to: certain)) that a majority had acknowledged, up to \(certain); the "
                    + "log of \(name) ends at \(best).")
        }
        if let possible {
            let from = certain ?? best
            all.append("Possible data loss: \(Self.count(from: from, to: possible)) that only a minority had logged, up to \(possible).")
        }
        if isComplete {
            all.append("Data loss: none. The hosts that were inspected include a member of every majority.")
        } else {
            all.append(
                "Data loss\(all.isEmpty ? "" : " beyond that"): unknown since \(changed), or since earlier if \(name) was behind. "
                    + "Any writes that only \(others) had are lost."
            )
            if wasLeader { all.append("\(name) was the leader, so it has every write that was acknowledged until it lost contact.") }
        }
        if uncommitted > 0 {
            all.append(
                "\(uncommitted) \(uncommitted == 1 ? "entry" : "entries") at the end of its log may never have been confirmed to a client; "
                    + "they will be committed.")
        }
        return all
    }

    /// Describes how many changes lie between two log positions. Each entry is at most one change; across terms, the number may be unknown.
    private static func count(from: OfflineMemberState.LogPosition, to: OfflineMemberState.LogPosition) -> String {
        guard to.index > from.index else { return "changes" }
        let count = to.index - from.index
        return count == 1 ? "1 change" : "up to \(count) changes"
    }
}
