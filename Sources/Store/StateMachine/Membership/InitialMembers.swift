// The members with which a cluster is created, by flags at its first start or by a restore, and the log entries that record them.
// Every member writes these entries by itself, so they must be identical to the byte on all of them.

import Primitives
import Protobuf

package struct InitialMembers: Sendable {
    /// The members, sorted by id like their entries.
    package let members: [MemberRecord]

    package init(token: String, members: [(name: String, peerURLs: [String])]) {
        self.members = members.map {
            MemberRecord(id: .atBootstrap(peerURLs: $0.peerURLs, token: token), peerURLs: $0.peerURLs, name: $0.name)
        }.sorted { $0.id < $1.id }
    }

    package var cluster: ClusterID { ClusterID(bootstrapMembers: members.map(\.id)) }

    package func member(named name: String) -> MemberRecord? { members.first { $0.name == name } }

    /// The data of the membership entries 1, 2 and so on of term 1.
    package var entries: [Bytes] {
        members.map { member in
            var change = RaftPB.ConfChange()
            change.type = .confChangeAddNode
            change.nodeId = member.id.rawValue
            change.context = member.additionContext
            return change.encoded()
        }
    }

    /// Raft's configuration after these entries were applied.
    package var confState: RaftPB.ConfState { RaftPB.ConfState(voters: members.map(\.id.rawValue)) }

    package var membership: Membership { Membership(members: members, removed: [], version: nil) }
}
