// Opens the store and builds the state machine from it: at startup, and on a worker when a snapshot has replaced the store.

import Linux
import Primitives
import Protobuf
import Raft
import StateMachine

// Sendable: it is immutable, and loading only stores the signer, which is then used on the replica's thread.
struct StateLoader: @unchecked Sendable {
    let disk: any ReplicaDisk
    let settings: StateMachine.Settings
    let hasher: any PasswordHasher
    let signer: (any TokenSigner)?
    /// Receives the commits of every store that is opened here.
    let commits: LoopCallback<DiskCompletion>

    func load() throws -> (store: any ReplicaStore, state: StateMachine) {
        let store = try disk.openStore { [commits] in commits($0) }
        let state = try StateMachine(store, settings: settings, hasher: hasher, signer: signer)
        state.kv.releaseView()
        return (store, state)
    }
}

extension Raft.ConfState {
    init(_ membership: Membership) {
        self.init(voters: membership.voters.map(\.id), learners: membership.members.filter(\.isLearner).map(\.id))
    }

    var encoded: Bytes {
        var conf = RaftPB.ConfState()
        conf.voters = voters.map(\.rawValue)
        conf.learners = learners.map(\.rawValue)
        conf.votersOutgoing = votersOutgoing.map(\.rawValue)
        conf.learnersNext = learnersNext.map(\.rawValue)
        conf.autoLeave = autoLeave
        return conf.encoded()
    }
}
