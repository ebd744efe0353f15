// Checks the age of the last verified backup, and whether the targets accept uploads. Only the host that takes the backups reports this,
// because a target directory can be local to each host.

import Advice
import Backup
import BackupModel
import Inventory
import Linux
import Rules

enum BackupHealthCheck: HostHealthCheck {
    static func evaluate(_ member: HealthCheckContext, _ machine: Machine) throws(SystemError) -> HealthFinding? {
        guard let backupSettings = member.inventory?.backup, let report = try machine.backupReport(), report.isTaking else { return nil }
        let now = BackupTimestamp(seconds: machine.now)

        // The last report of a failed worker says nothing about the backups that another host has taken since.
        if member.backupWorkers.failed.contains(machine.name), member.backupWorkers.hasWorkingTaker { return nil }
        // A worker that has just been started may still have to replace the report of its predecessor.
        let isStale = now.seconds - report.written.seconds > BackupWorkerCheck.silenceSecondsMax
        if isStale, member.secondsWithBackups <= BackupWorkerCheck.silenceSecondsMax { return nil }
        let last = report.verified.map { "the last verified backup was taken at \($0.taken)" } ?? "no backup has been verified yet"
        let problem = report.targets.lazy.compactMap { $0.failure ?? $0.changesFailure ?? $0.recordFailure }.first
        switch report.health(backupSettings.schedule, now: now).level {
        case .missedTwo: return HealthFinding(problem: .backups, evidence: last + (problem.map { "; \($0)" } ?? ""))
        case .missedOne: return HealthFinding(problem: .backup, evidence: last + (problem.map { "; \($0)" } ?? ""))
        case .good: break
        }
        if isStale { return nil }
        if case let schedule = backupSettings.schedule, schedule.next(after: now.seconds) == nil {
            return HealthFinding(problem: .backup, evidence: "\(last); spec.backup.schedule has no further date: \(schedule.text)")
        }
        if let problem { return HealthFinding(problem: .backupTarget, evidence: problem) }
        if let target = report.targets.first(where: { $0.rival != nil }), let rival = target.rival {
            return HealthFinding(
                problem: .backupRival,
                evidence: "a second cluster with this identity has written \(rival) in \(target.name), because one was restored as the "
                    + "other's successor. Switch one off. If that is the successor, move its directory out of the target")
        }
        if let target = report.targets.first(where: { $0.damage != nil }), let damage = target.damage {
            return HealthFinding(
                problem: .backupDamage,
                evidence: "\(target.name): \(damage). See \(Remedy.show(.backupIntegrity)), and then take a new backup")
        }
        if backupSettings.changesSeconds > 0, let late = laggingTarget(report, now) {
            return HealthFinding(problem: .backupTarget, evidence: late)
        }
        let keys = Set((backupSettings.recipients + backupSettings.caRecipients).map { $0.lowercased() })
        if case let exposed = keys.intersection(machine.knownRecord?.exposedRecipients ?? []), !exposed.isEmpty {
            return HealthFinding(
                problem: .backupKey,
                evidence: "spec.backup still lists keys that were exposed together with a CA: \(exposed.sorted().joined(separator: ", ")). "
                    + "Replace them, apply that, and run: \(Remedy.backUpNow)")
        }
        let stored = try machine.disk.readIfExists(machine.paths.encryptedCAsVersion).map { String(decoding: $0, as: UTF8.self) }
        let storedAt = try machine.disk.statusIfExists(machine.paths.encryptedCAsVersion)?.modified ?? .max
        let areCurrent = stored == machine.knownRecord?.caVersion && report.verified?.taken.seconds ?? 0 >= storedAt
        return HealthFinding(problem: .backupsAreGood, evidence: healthySummary(report, last, areCAKeysCurrent: areCurrent))
    }

    /// A target that hangs reports nothing, so it counts as failed after this long.
    private static let lagSeconds: Int64 = 180

    private static func laggingTarget(_ report: BackupReport, _ now: BackupTimestamp) -> String? {
        report.targets.lazy.compactMap { target in
            // A time in the future is no evidence of a recent upload.
            guard let last = target.changesMoment ?? target.verified?.taken, abs(now.seconds - last.seconds) > lagSeconds else {
                return nil
            }
            return "no changes have been uploaded to \(target.name) since \(BackupTimestamp(seconds: last.seconds))"
        }.first
    }

    /// `the last verified backup was taken at ..., revision 918204; changes are sent up to ...; NOT ENCRYPTED`
    private static func healthySummary(_ report: BackupReport, _ last: String, areCAKeysCurrent: Bool) -> String {
        var text = last + (report.verified.map { ", revision \($0.revision)" } ?? "")
        // Only the state of the target that is furthest behind can be relied on.
        if let until = report.targets.compactMap(\.changesMoment).min() {
            text += "; point-in-time recovery up to \(BackupTimestamp(seconds: until.seconds))"
        }
        if report.isEncrypted, report.verified != nil {
            let hasKeys = areCAKeysCurrent && report.targets.allSatisfy(\.hasCAKeys)
            text += hasKeys ? "; with the CA keys" : "; WITHOUT the current CA keys (\(Remedy.backUpNow) adds them)"
        }
        if !report.isEncrypted { text += "; NOT ENCRYPTED" }
        for target in report.targets where target.unauthenticatedFiles > 0 {
            text += "; \(target.name): " + BackupReport.notice(unauthenticatedFiles: target.unauthenticatedFiles)
        }
        return text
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

extension Machine {
    /// Nil when no backups are configured.
    package func backupAge(_ inventory: Inventory) -> BackupAge? {
        guard let backupSettings = inventory.backup, let report = fileErrors.reporting(else: nil, { try backupReport() }) else {
            return nil
        }
        return BackupAge(report, backupSettings.schedule, now: now)
    }

    /// Like `backupReport`, but a worker that has ended or hangs does not count as taking backups. Its file outlives it, for example
    /// after the member was replaced.
    package func currentBackupReport() throws(AgentError) -> BackupReport? {
        guard var report = try perform({ try backupReport() }) else { return nil }
        guard report.isTaking else { return report }
        let isRunning = try perform { try backend.isBackupWorkerRunning(cluster) && backend.backupWorkerFailure(cluster) == nil }
        report.isTaking = isRunning && now - report.written.seconds <= BackupWorkerCheck.silenceSecondsMax
        return report
    }

    package func backupReport() throws(SystemError) -> BackupReport? {
        // Without backups there is no file.
        guard var report = try disk.readIfExists(paths.backups + "/" + BackupRunner.reportName).flatMap({ BackupReport($0) }) else {
            return nil
        }
        // A recovery starts a timeline without backups, which cannot have missed those that were due before it began.
        if let began = knownRecord?.membership?.bootstrapped, began > report.since.seconds, began <= now {
            report.since = BackupTimestamp(seconds: began)
        }
        return report
    }
}
