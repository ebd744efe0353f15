// The log with which a new member begins.

import Compatibility
import Formats
import Primitives
import Protobuf
import StateMachine

extension WALEncoder {
    /// The log of a new cluster begins with one entry per founder. All members with the same compatibility version, including etcd members,
    /// write exactly the same bytes. A member that joins has no `founders`, and gets everything from the leader.
    package static func newMemberSegment(_ identity: WALMemberIdentity, founders: [MemberRecord], level: CompatibilityVersion) -> Bytes {
        var (encoder, segment) = (WALEncoder(), Bytes())
        appendChecksum(0, to: &segment)
        encoder.append(identity, to: &segment)
        encoder.append(WALSnapshotRecord(), to: &segment)
        for (position, member) in founders.sorted(by: { $0.id < $1.id }).enumerated() {
            var data = RaftPB.ConfChange(type: .confChangeAddNode, nodeId: member.id.rawValue, context: member.additionContext).encoded()
            // Remove the ConfChange's `id` field, which is encoded first as two bytes: its tag and a zero.
            if level.omitsBootstrapID { data.removeFirst(2) }
            encoder.append(WALEntry(term: 1, index: LogIndex(position + 1), kind: 1, data: data), to: &segment)
        }
        if !founders.isEmpty { encoder.append(WALHardState(term: 1, vote: .none, commit: LogIndex(founders.count)), to: &segment) }
        return segment
    }
}
