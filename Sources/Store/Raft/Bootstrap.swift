// Builds the initial Raft log of a new cluster. Every member builds it independently, so it must be byte-identical on all of them. Also
// builds the entries for --force-new-cluster. In both cases the member then starts as after any restart.

import Primitives

package enum Bootstrap {
    /// Returns the initial state of a new cluster's member: one AddNode entry per member, sorted by ID and committed in term 1. The caller
    /// encodes each `change`.
    package static func restart(members: [(id: MemberID, change: Bytes)]) -> RaftNode.InitialState {
        let sorted = members.sorted { $0.id < $1.id }
        invariant(!sorted.isEmpty, "a cluster has members")
        invariant(zip(sorted, sorted.dropFirst()).allSatisfy { $0.id != $1.id }, "a member occurs twice")
        var restart = RaftNode.InitialState()
        restart.entries = sorted.enumerated().map { position, member in
            Entry(term: 1, index: LogIndex(position) + 1, kind: .confChange, data: member.change)
        }
        restart.hardState = HardState(term: 1, vote: .none, commit: LogIndex(sorted.count))
        return restart
    }

    /// Turns a member's restart state into that of a single-member cluster. `known`: all IDs in the snapshot's configuration and the log's
    /// configuration changes (added and not removed since). Returns the appended entries, which the caller must write, with the hard state,
    /// before it starts the node.
    ///
    /// All uncommitted entries are committed. A member learns of a commit only after the fact, so its last entries may have been
    /// acknowledged to clients; the others are writes with an unknown outcome. (etcd drops them all.)
    package static func forceNewCluster(
        _ restart: inout RaftNode.InitialState, self id: MemberID, known: [MemberID], addSelf: () -> Bytes,
        remove: (MemberID) -> Bytes
    ) -> [Entry] {
        var index = max(restart.entries.last?.index ?? 0, restart.hardState.commit, restart.snapshotIndex)
        let term = max(restart.entries.last?.term ?? 0, restart.hardState.term)
        var appended: [Entry] = []
        func append(_ data: Bytes) {
            index += 1
            appended.append(Entry(term: term, index: index, kind: .confChange, data: data))
        }
        // Add this member first, so that there is always a voter.
        if !known.contains(id) { append(addSelf()) }
        for other in known.sorted() where other != id { append(remove(other)) }
        restart.entries += appended
        restart.hardState.commit = index
        if restart.hardState.term < term { restart.hardState = HardState(term: term, vote: .none, commit: index) }
        return appended
    }
}
