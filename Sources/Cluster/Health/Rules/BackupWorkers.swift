// The state of the hosts' backup workers, as their agents report it.

package struct BackupWorkers: Sendable, Equatable {
    /// The hosts whose workers do not start, or hang.
    package private(set) var failed: [String] = []
    /// A worker that has not failed takes the backups, and its host judges them.
    package private(set) var hasWorkingTaker = false

    package init() {}

    package init(_ view: ClusterView) {
        failed = view.agents.filter { HealthProblem.backupObstacles.contains(where: $0.value.has) }.keys.sorted()
        let verdicts: [HealthProblem] = [.backupsAreGood, .backups, .backup, .backupTarget, .backupDamage, .backupRival, .backupKey]
        hasWorkingTaker = view.agents.contains { !failed.contains($0.key) && verdicts.contains(where: $0.value.has) }
    }
}
