// The backup worker's report, kept in memory and written to a file for the agent.

import BackupModel
import Crypto
import Inventory
import Linux
import Primitives

final class BackupReportFile: Sendable {
    private let path: String
    private let report: Mutex<BackupReport>

    init(_ settings: BackupRunner.Settings) {
        path = settings.directory + "/" + BackupRunner.reportName
        let now = Self.now
        // Keep `since` from the previous report, because backup health depends on when backups were first configured. An unreadable report
        // counts as missing.
        let earlier = bestEffort { [path] in try FileSystem.read(path) }.flatMap { BackupReport($0) }
        var report = BackupReport(cluster: settings.cluster, since: earlier?.since ?? now, written: now)
        report.isEncrypted = !settings.backup.recipients.isEmpty
        report.targets = settings.backup.targets.map { target in
            var fresh = BackupReport.Target(name: target.name)
            // Until the target is listed, every backup since `since` would otherwise count as missed.
            if let known = earlier?.targets.first(where: { $0.name == target.name }) {
                fresh.verified = known.verified
                fresh.hasCAKeys = known.hasCAKeys
                fresh.snapshotBytes = known.snapshotBytes
                // Only a comparison with the target may end this.
                fresh.keptRecord = known.keptRecord
            }
            return fresh
        }
        self.report = Mutex(report)
    }

    private static var now: BackupTimestamp { BackupTimestamp(nanoseconds: Int64(Clock.wall())) }

    func targetReport(_ target: String) -> BackupReport.Target {
        report.withLock { report in report.targets.first { $0.name == target } } ?? BackupReport.Target(name: target)
    }

    func update(_ target: String, _ change: (inout BackupReport.Target) -> Void) {
        report.withLock { report in
            if let i = report.targets.firstIndex(where: { $0.name == target }) { change(&report.targets[i]) }
        }
    }

    func phase(_ text: String) {
        report.withLock { $0.phase = text }
        write()
    }

    func setElected(_ isElected: Bool) { report.withLock { $0.isTaking = isElected } }

    func write() {
        var current = report.withLock { $0 }
        current.written = Self.now
        // A sync every few seconds would slow the member down. Readers detect a failed write by the age of the report.
        bestEffort { try FileSystem.writeUnsynced(Array((current.json.text() + "\n").utf8), to: path, mode: 0o644) }
    }
}
