// Checks that a data directory belongs to the member that is about to run on it.
//
// If the data directories of two hosts were swapped (a disk in the wrong machine, a backup restored in the wrong place), each host would
// run the other's member. Peers would contact it at the old address while it listens on the new one, and the cluster would count voters
// that are unreachable. Such a member must not start.
//
// A configuration rendered from a ledger names its member explicitly: --expected-member-id, --expected-cluster-id. Without these flags a
// member may restart with another name and address, as in etcd. It is refused only if its own member list assigns this name and address to
// another member.

import Advice
import Formats
import Primitives
import StateMachine

package struct DataOwnershipCheck: Sendable {
    package var directory = ""
    package var name = ""
    package var peerURLs: [String] = []
    package var member: MemberID?
    package var cluster: ClusterID?

    package init() {}

    /// Nil when the data belongs to this member.
    package func mismatch(_ found: WALMemberIdentity, _ members: Membership) -> String? {
        let owner = members[found.member]
        guard isForeign(found, owner, members) else { return nil }
        return "\(directory) holds the data of \(Self.describe(found.member, owner)) in cluster \(found.cluster), and this server is to be "
            + "\(own(members)). Nothing was changed. Put each member's data back in its own place; if that of \(name) is gone, have it "
            + "fetch everything from the others: \(Remedy.rebuild(host: name)), or remove it and add it again with an empty "
            + "directory"
    }

    private func isForeign(_ found: WALMemberIdentity, _ owner: MemberRecord?, _ members: Membership) -> Bool {
        if let cluster, cluster != found.cluster { return true }
        if let member { return member != found.member }
        guard let owner, owner.name != name, !owner.peerURLs.contains(where: peerURLs.contains) else { return false }
        return configuredMember(members).map { $0.id != found.member } ?? false
    }

    /// The member in the stored member list that has this server's configured name and peer URL.
    private func configuredMember(_ members: Membership) -> MemberRecord? {
        members.members.first { $0.name == name && $0.peerURLs.contains(where: peerURLs.contains) }
    }

    private func own(_ members: Membership) -> String {
        let known = MemberRecord(id: member ?? configuredMember(members)?.id ?? .none, peerURLs: peerURLs, name: name)
        return Self.describe(known.id, known) + (cluster.map { " in cluster \($0)" } ?? "")
    }

    private static func describe(_ id: MemberID, _ known: MemberRecord?) -> String {
        let place = known.map { " (\($0.name.isEmpty ? "without a name" : $0.name), \($0.peerURLs.joined(separator: ",")))" } ?? ""
        return "member \(id)\(place)"
    }
}
