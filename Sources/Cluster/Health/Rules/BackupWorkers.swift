// The state of the hosts' backup workers, as their agents report it.

package struct BackupWorkers: Sendable, Equatable {
    /// The hosts whose workers do not start, hang, or have a wrong clock.
    package private(set) var failed: [String] = []
    /// The hosts whose clocks are outvoted by those of at least two others.
    package private(set) var wrongClocks: [String] = []
    /// A worker that has not failed takes the backups, and its host judges them.
    package private(set) var hasWorkingTaker = false

    package init() {}

    package init(_ view: ClusterView) {
        let clocks = view.agents.mapValues { $0.wallClock / 1_000_000_000 }
        wrongClocks = clocks.filter { host, own in
            let offsets = clocks.filter { $0.key != host }.map { own - $0.value }
            return offsets.count > 1 && RenewalRules.clockProblem(offsets, limit: ClusterReport.clockSkewMax) != nil
        }.keys.sorted()
        failed = Set(view.agents.filter { HealthProblem.backupObstacles.contains(where: $0.value.has) }.keys).union(wrongClocks).sorted()
        let verdicts: [HealthProblem] = [.backupsAreGood, .backups, .backup, .backupTarget, .backupDamage, .backupRival, .backupKey]
        hasWorkingTaker = view.agents.contains { !failed.contains($0.key) && verdicts.contains(where: $0.value.has) }
    }
}
