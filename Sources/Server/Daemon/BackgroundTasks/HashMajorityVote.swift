// Decides which members are wrong when their hashes of one compaction differ: those that disagree with a majority of all members.
// If no hash has a majority, the corrupt member cannot be identified, and the whole cluster is suspected.
//
//     A (leader) 7, B 7, C 9           C is corrupt
//     A (leader) 7, B 9, C 9           A, the leader itself, is corrupt
//     A (leader) 7, B 9, C unreachable   undecided
//
// Hashes are only comparable if they cover the same revision range. A member is therefore skipped if its previous compaction was at a
// different revision, if it has restarted since, or if its release lacks this check.

import MVCC
import Primitives

package struct HashMajorityVote {
    /// A member's response when asked for its hash at the leader's compacted revision.
    package enum PeerHashResult: Equatable, Sendable {
        case hash(UInt32, compactRevision: Int64)
        case none(reason: String)
    }

    package enum Verdict: Equatable, Sendable {
        /// All members have the leader's hash.
        case allMatch
        /// All members that could be compared agree.
        case comparedMatch
        /// The members that differ from the majority, in ascending order.
        case corrupt([MemberID])
        /// There are several hashes, and no majority has the same one.
        case undecided
    }

    package var verdict: Verdict
    /// Whether a majority of all members has the same hash.
    package var hasMajority: Bool
    /// How many other members could be compared.
    package var compared: Int
    /// The members that could not be compared, and why.
    package var skipped: [(member: MemberID, reason: String)]
    /// Every hash that was found with the members that have it: the leader's first, then in the order of the responses.
    package var membersByHash: [(hash: UInt32, members: [MemberID])]

    /// `responses` must contain every other member of the cluster, including learners and those that did not respond.
    package init(leader: MemberID, _ own: StoreHash, _ responses: [(member: MemberID, response: PeerHashResult)]) {
        var holders = [(hash: own.hash, members: [leader])]
        var skipped: [(member: MemberID, reason: String)] = []
        for (member, response) in responses {
            switch response {
            case .none(let reason):
                skipped.append((member, reason))
            case .hash(_, let since) where since != own.compactRevision:
                skipped.append(
                    (member, "the peer's compact revision \(since) does not match the leader's \(own.compactRevision)"))
            case .hash(let hash, _):
                if let known = holders.firstIndex(where: { $0.hash == hash }) {
                    holders[known].members.append(member)
                } else {
                    holders.append((hash, [member]))
                }
            }
        }
        (self.membersByHash, self.skipped) = (holders, skipped)
        compared = responses.count - skipped.count
        let quorum = (responses.count + 1) / 2 + 1
        hasMajority = holders.contains { $0.members.count >= quorum }
        if holders.count == 1 {
            verdict = skipped.isEmpty ? .allMatch : .comparedMatch
        } else if let majority = holders.firstIndex(where: { $0.members.count >= quorum }) {
            verdict = .corrupt(holders.indices.filter { $0 != majority }.flatMap { holders[$0].members }.sorted())
        } else {
            verdict = .undecided
        }
    }
}
