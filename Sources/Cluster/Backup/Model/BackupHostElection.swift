// Elects the host that takes the cluster's backups: the first healthy follower by name, or the leader if there is none. Every host decides
// independently from the members' status. If two hosts briefly disagree, the target gets two backups, which is harmless.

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

    /// Nil if no member is up.
    package static func host(_ members: [Member]) -> String? {
        let able = members.filter(\.isUp).sorted { $0.name < $1.name }
        return (able.first { !$0.isLeader } ?? able.first)?.name
    }
}
