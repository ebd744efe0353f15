// Decides which host takes the cluster's backups: the first healthy follower by name, or the leader when there is no such follower.
// Every host decides for itself from what the members say. When two hosts disagree for a moment, the target gets two backups, which
// does no harm.

package struct BackupTurn: Equatable, Sendable {
    package struct Member: Equatable, Sendable {
        package var name: String
        package var isLeader: Bool
        /// The member answers, knows a leader, and is not a learner.
        package var isUp: Bool

        package init(name: String, isLeader: Bool, isUp: Bool) {
            self.name = name
            self.isLeader = isLeader
            self.isUp = isUp
        }
    }

    /// Nil when no member can.
    package static func host(_ members: [Member]) -> String? {
        let able = members.filter(\.isUp).sorted { $0.name < $1.name }
        return (able.first { !$0.isLeader } ?? able.first)?.name
    }
}
