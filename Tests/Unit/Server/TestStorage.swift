// The data directory of a one-member cluster, for tests.

import Formats
import Linux
import Primitives
import Replica
import StateMachine

@testable import Daemon

struct NoPasswords: PasswordHasher {
    func hash(_ password: Bytes) -> Bytes? { nil }
    func matches(_ password: Bytes, hash: Bytes) -> Bool { false }
}

extension RecoveredStorage {
    /// Opens the member below `directory`, after creating it if there is none.
    init(in directory: String, _ loop: EventLoop) throws {
        let disk = try LockedDataDirectory(directory + "/data", wal: nil)
        let own = MemberRecord(id: .atBootstrap(peerURLs: ["http://localhost:1"], token: "t"), peerURLs: ["http://localhost:1"], name: "n")
        if disk.isNew {
            try disk.create(WALMemberIdentity(member: own.id, cluster: ClusterID(bootstrapMembers: [own.id])), founders: [own])
        }
        try self.init(disk, loop: loop, hasher: NoPasswords())
    }
}

extension Replica {
    convenience init(in directory: String, _ loop: EventLoop, settings: ReplicaSettings = ReplicaSettings()) throws {
        self.init(try RecoveredStorage(in: directory, loop), settings: settings, loop: loop)
    }
}
