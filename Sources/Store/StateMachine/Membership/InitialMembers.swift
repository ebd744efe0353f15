// The initial members of a new or restored cluster, and the log entries that add them. Every member writes these entries independently, so
// they must be byte-identical on all of them.

import Primitives
import Protobuf

package struct InitialMembers: Sendable {
    /// The members, sorted by ID, which is also the order of their log entries.
    package let members: [MemberRecord]

    package init(token: String, members: [(name: String, peerURLs: [String])]) {
        self.members = members.map {
            MemberRecord(id: .atBootstrap(peerURLs: $0.peerURLs, token: token), peerURLs: $0.peerURLs, name: $0.name)
        }.sorted { $0.id < $1.id }
    }

    package var cluster: ClusterID { ClusterID(bootstrapMembers: members.map(\.id)) }

    package func member(named name: String) -> MemberRecord? { members.first { $0.name == name } }

    /// The encoded ConfChange that adds each member. These become log entries 1, 2 and so on, in term 1.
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
