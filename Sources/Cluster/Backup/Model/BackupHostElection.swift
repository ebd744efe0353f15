// Elects the host that takes the cluster's backups: the first healthy follower by name, or the leader if there is none. Hosts whose workers
// have failed are passed over. Every host decides independently. If two briefly disagree, the target gets two backups, which is harmless.

package struct BackupHostElection: Equatable, Sendable {
    package struct Member: Equatable, Sendable {
        package var name: String
        package var isLeader: Bool
        /// The member is reachable, knows a leader, and is not a learner.
        package var isUp: Bool

        package init(name: String, isLeader: Bool, isUp: Bool) {
            self.name = name
            self.isLeader = isLeader
            self.isUp = isUp
        }
    }

    /// Nil if no member is up. The caller never counts itself among `failedWorkers`, so an outdated list cannot leave nobody elected.
    package static func host(_ members: [Member], failedWorkers: Set<String> = []) -> String? {
        let able = members.filter { $0.isUp && !failedWorkers.contains($0.name) }.sorted { $0.name < $1.name }
        return (able.first { !$0.isLeader } ?? able.first)?.name
    }
}
