// Assesses a cluster after a disaster from the hosts' reports: which members survive, which only need to be started, and which has the most
// recent data.
//
//     a majority of voters have their data    no data loss; start the stopped ones
//     only a minority have it                 wait for the others to come back (no data loss),
//                                             or recover from the best surviving data (possible data loss)
//     no voter has data                       restore a backup

import Primitives

/// One voter's state, as its agent and its member report it.
package struct VoterRecoveryState: Sendable, Equatable {
    package var name: String
    package var hasAgent: Bool
    /// The member's server runs, even if it cannot serve alone.
    package var isRunning: Bool
    /// Nil if the data could not be inspected or is unusable.
    package var offlineState: OfflineMemberState?
    /// Why there is no data, or why the server is not running; empty if unknown.
    package var problem: String
    /// False for a member that Raft has removed, or whose timeline has ended. Its data can still be the source of a recovery.
    package var canVote = true
    /// Its host is no longer at the address that the other members know, or a distrusted host may have disabled the member.
    package var isCutOff = false
    /// Its agent cannot tell whether there is data, as below a missing mount.
    package var isDataUnknown = false

    package init(
        name: String, hasAgent: Bool = true, isRunning: Bool = false, offlineState: OfflineMemberState? = nil, problem: String = ""
    ) {
        self.name = name
        self.hasAgent = hasAgent
        self.isRunning = isRunning
        self.offlineState = offlineState
        self.problem = problem
    }
}

package struct RecoveryAssessment: Sendable, Equatable {
    package enum Verdict: Sendable, Equatable {
        /// A majority has its data. `start`: voters that have their data but are not running.
        case hasQuorum(start: [String])
        /// Quorum can be restored without data loss if this many of the named members come back.
        case lacks(Int, of: [String])
        case noData
    }

    package let voters: [VoterRecoveryState]
    /// The members with data of this cluster, the best first.
    package let ranked: [VoterRecoveryState]
    /// The unreachable hosts among those that decide the cluster record, and how many of them it needs. Without a majority, no operation
    /// can start the members, whatever data they have.
    package var absentAcceptors: [String] = []
    package var acceptorsLacking = 0

    /// `reports` has one entry for each voter. `cluster` is the ID of the cluster to recover; nil selects the ID that most voters have.
    package init(_ reports: [VoterRecoveryState], cluster: ClusterID? = nil) {
        let wanted = cluster ?? Self.commonCluster(reports)
        self.voters = reports.map { voter in
            guard let offlineState = voter.offlineState, offlineState.cluster != wanted else { return voter }
            var voter = voter
            (voter.offlineState, voter.isRunning) = (nil, false)
            voter.problem = "it has the data of another cluster, \(offlineState.cluster)"
            return voter
        }
        ranked = self.voters.filter { $0.offlineState != nil }.sorted(by: Self.isBetter)
    }

    /// Counts the voters that the survivors' data lists, in place of those in the cluster record. They differ after an interrupted change,
    /// or after etcd's membership calls were used directly. `ids` has the ID of each host's member.
    package func usingRaftConfiguration(ids: [String: MemberID]) -> RecoveryAssessment {
        let lists = ranked.compactMap(\.offlineState).map { Set($0.voters.map(\.id)) }.filter { !$0.isEmpty }
        // The most common list, and among equally common ones that of the best data.
        guard let listed = lists.max(by: { a, b in lists.count { $0 == a } < lists.count { $0 == b } }) else { return self }
        var voters = voters
        for index in voters.indices { voters[index].canVote = ids[voters[index].name].map(listed.contains) == true }
        voters += listed.subtracting(ids.values).map { "member \($0)" }.sorted().map {
            VoterRecoveryState(name: $0, hasAgent: false, problem: "it is not in the cluster record")
        }
        return RecoveryAssessment(voters, cluster: best?.offlineState?.cluster)
    }

    package var needed: Int { voters.count(where: \.canVote) / 2 + 1 }
    package var best: VoterRecoveryState? { ranked.first }

    /// Voters whose host or disk is unreachable, and that may come back with their data.
    package var unreachable: [VoterRecoveryState] {
        voters.filter { $0.canVote && $0.offlineState == nil && (!$0.hasAgent || $0.isDataUnknown) && !$0.isRunning }
    }

    package var verdict: Verdict {
        // A fenced member cannot vote. A running member whose data cannot be inspected counts as present.
        let present = voters.filter { $0.canVote && ($0.offlineState.map { !$0.isFenced } ?? $0.isRunning) }
        // Two members can communicate as long as one of them is where the other expects it.
        if present.count >= max(2, needed), present.allSatisfy(\.isCutOff) { return .lacks(1, of: unreachable.map(\.name)) }
        if present.count >= needed, acceptorsLacking > 0 { return .lacks(acceptorsLacking, of: absentAcceptors) }
        if present.count >= needed { return .hasQuorum(start: present.filter { !$0.isRunning }.map(\.name)) }
        if ranked.isEmpty && present.isEmpty && unreachable.isEmpty { return .noData }
        return .lacks(needed - present.count, of: unreachable.map(\.name))
    }

    private static func commonCluster(_ reports: [VoterRecoveryState]) -> ClusterID? {
        var counts: [ClusterID: Int] = [:]
        for offlineState in reports.compactMap(\.offlineState) { counts[offlineState.cluster, default: 0] += 1 }
        return counts.max { ($0.value, $1.key.rawValue) < ($1.value, $0.key.rawValue) }?.key
    }

    /// Damaged stores rank last. Otherwise ranks by the end of the log, then unfenced before fenced, then by applied index.
    private static func isBetter(_ a: VoterRecoveryState, _ b: VoterRecoveryState) -> Bool {
        guard let first = a.offlineState, let second = b.offlineState else { return a.offlineState != nil }
        if first.isDamaged != second.isDamaged { return !first.isDamaged }
        if first.end != second.end { return first.end > second.end }
        if first.isFenced != second.isFenced { return !first.isFenced }
        if first.applied != second.applied { return first.applied > second.applied }
        return a.name < b.name
    }
}
