// Checks the age of the last valid backup, and whether the targets accept what is sent. Only one host reports this: the one that
// takes the backups, or took them until its process fell silent. Other hosts may not see the files, because a folder can be local
// to each host.

import Backup
import BackupModel
import Crypto
import GRPC
import Inventory
import Linux
import Planner
import Primitives

enum BackupHealthCheck: HostHealthCheck {
    /// When a report is this old, nobody writes it any more.
    private static let staleReportSeconds: Int64 = 180

    static func evaluate(_ member: HealthCheckContext, _ host: HostState) throws(SystemError) -> HealthFinding? {
        // Before the first report there is nothing to say.
        guard let backupSettings = member.inventory?.backup, let report = try host.backupReport(member.cluster) else { return nil }
        let now = BackupTimestamp(seconds: host.now)
        let journal = "journalctl -u covey-backup@\(member.cluster)"
        let reportAge = now.seconds - report.written.seconds
        let isStale = reportAge > staleReportSeconds
        guard isStale || report.isTaking else { return nil }
        let level =
            report.isTaking
            ? BackupHealth(backupSettings.schedule, verified: report.verified?.taken, since: report.since, now: now).level : .good
        let last = report.verified.map { "the last verified backup was taken at \($0.taken)" } ?? "no backup has been verified yet"
        let problem =
            isStale
            ? "the backup process on \(host.host.name) has not reported for \(reportAge / 60) min"
            : report.targets.lazy.compactMap { $0.failure ?? $0.changesFailure }.first
        switch level {
        case .missedTwo: return HealthFinding(problem: .backups, evidence: last + (problem.map { "; \($0)" } ?? ""), remedy: journal)
        case .missedOne: return HealthFinding(problem: .backup, evidence: last + (problem.map { "; \($0)" } ?? ""), remedy: journal)
        case .good: break
        }
        if isStale { return HealthFinding(problem: .backup, evidence: problem ?? last, remedy: "on \(host.host.name): \(journal)") }
        if let problem { return HealthFinding(problem: .backupTarget, evidence: problem, remedy: "") }
        if backupSettings.changesSeconds > 0, let late = laggingTarget(report, now) {
            return HealthFinding(problem: .backupTarget, evidence: late, remedy: journal)
        }
        return HealthFinding(problem: .backupsAreGood, evidence: healthySummary(report, last), remedy: "")
    }

    /// A target that hangs reports nothing, so it counts as failed after this long.
    private static let lagSeconds: Int64 = 180

    private static func laggingTarget(_ report: BackupReport, _ now: BackupTimestamp) -> String? {
        report.targets.lazy.compactMap { target in
            guard let last = target.changesMoment ?? target.verified?.taken, now.seconds - last.seconds > lagSeconds else { return nil }
            return "no changes have been uploaded to \(target.name) since \(BackupTimestamp(seconds: last.seconds))"
        }.first
    }

    /// `the last verified backup was taken at ..., revision 918204; changes are sent up to ...; NOT ENCRYPTED`
    private static func healthySummary(_ report: BackupReport, _ last: String) -> String {
        var text = last + (report.verified.map { ", revision \($0.revision)" } ?? "")
        // Only the state of the target that is furthest behind can be relied on.
        if let until = report.targets.compactMap(\.changesMoment).min() {
            text += "; point-in-time recovery up to \(BackupTimestamp(seconds: until.seconds))"
        }
        return text + (report.isEncrypted ? "" : "; NOT ENCRYPTED")
    }
}

/// The age of backups for Prometheus, even where no rule judges it any more.
package struct BackupAge: Sendable, Equatable {
    /// Seconds since the last verified backup was taken; without one, since backups were configured.
    package var seconds: Int64
    /// The time between two scheduled backups; nil when no more are scheduled.
    package var interval: Int64?

    init(_ report: BackupReport, _ schedule: BackupSchedule, now: Int64) {
        seconds = now - (report.verified?.taken ?? report.since).seconds
        if let last = schedule.last(until: now), let next = schedule.next(after: now) { interval = next - last }
    }
}

extension HostState {
    /// Nil when no backups are configured.
    package func backupAge(_ cluster: String, _ inventory: Inventory) -> BackupAge? {
        guard let backupSettings = inventory.backup, let report = fileErrors.reporting(else: nil, { try backupReport(cluster) }) else {
            return nil
        }
        return BackupAge(report, backupSettings.schedule, now: now)
    }

    /// Like `backupReport`, but a worker that is not running does not count as taking backups. Its file outlives it, for example
    /// after the member was replaced.
    package func currentBackupReport(_ cluster: String) throws(GRPCStatus) -> BackupReport? {
        guard var report = try perform({ try backupReport(cluster) }) else { return nil }
        if report.isTaking { report.isTaking = try perform { try backend.isBackupWorkerRunning(cluster) } }
        return report
    }

    package func backupReport(_ cluster: String) throws(SystemError) -> BackupReport? {
        // Without backups there is no file.
        try FileSystem.readIfExists(directories.backups(cluster) + "/" + BackupRunner.reportName).flatMap { BackupReport($0) }
    }
}
