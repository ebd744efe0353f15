// How a cluster is rebuilt from one copy of its data. The fields are documented in agent.proto.

import AgentProtocol
import Formats
import Primitives

package typealias ClusterRebuildSpec = AgentPB.ClusterRebuildSpec

extension ClusterRebuildSpec {
    package var identity: WALMemberIdentity { WALMemberIdentity(member: MemberID(memberId), cluster: ClusterID(clusterId)) }

    /// Only then must the members stop before the new data is created.
    package var copiesMemberData: Bool { backup == nil && quarantined.isEmpty }

    /// The digest becomes part of a path.
    package var isValid: Bool {
        !token.isEmpty && bump >= 0 && backup.map { $0.sha256.utf8.count == 64 && Hexadecimal.decode($0.sha256) != nil } != false
    }
}

extension AgentPB.BackupToRestore {
    /// The disk space for the file, the store made from it, and a log.
    package var bytesToRestore: UInt64 { 2 * bytes.bounded + 128 << 20 }
}
