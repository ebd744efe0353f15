// One missed backup degrades the cluster and two put it at risk, even when the backup process is gone. Hosts that do not take the backups
// report nothing, because the files may be in another host's local directory.

import AgentProtocol
import BackupModel
import IO
import Inventory
import Linux
import TestSupport
import Testing

@testable import Agent
@testable import Host
@testable import Rules

@Suite struct BackupHealthCheckTests {
    private static let text = """
        metadata: {name: main}
        spec:
          backup: {targets: {near: /srv/backup}, schedule: hourly}
          hosts: {kv1: 10.0.0.1, kv2: 10.0.0.2, kv3: 10.0.0.3}
        """

    private struct Case: Sendable {
        var minutes: Int64
        /// Whether this host takes the backups, and the age of its last report.
        var isTaking = true
        var reportAgeMinutes: Int64 = 0
        var schedule = "hourly"
        var problem: HealthProblem?
    }

    /// Minutes after the last verified backup.
    private static let cases = [
        Case(minutes: 20, problem: .backupsAreGood), Case(minutes: 95, problem: .backup), Case(minutes: 155, problem: .backups),
        Case(minutes: 20, isTaking: false), Case(minutes: 165, isTaking: false),
        Case(minutes: 165, isTaking: false, reportAgeMinutes: 5), Case(minutes: 20, reportAgeMinutes: 5),
        Case(minutes: 155, reportAgeMinutes: 150, problem: .backups), Case(minutes: 20, schedule: "2025-01-01", problem: .backup),
    ]

    @Test func `one missed backup degrades the cluster, two put it at risk`() throws {
        let directory = temporaryDirectory("backup-check")
        let start = try #require(BackupTimestamp.parse("2026-12-18T12:00:00Z")).seconds
        for one in Self.cases {
            let now = start + one.minutes * 60
            let host = ManagedHost.make(directory, RecordingBackend(), time: { now })
            var report = BackupReport(
                cluster: "main", since: BackupTimestamp(seconds: start - 86_400),
                written: BackupTimestamp(seconds: now - one.reportAgeMinutes * 60))
            report.isTaking = one.isTaking
            var target = BackupReport.Target(name: "near")
            target.verified = BackupName(BackupTimeline(cluster: "main", id: 1), revision: 7, taken: BackupTimestamp(seconds: start))
            target.changesMoment = report.written
            report.targets = [target]
            let place = host.paths.backups
            try FileSystem.makeDirectories(place)
            try FileSystem.write(Array(report.json.text().utf8), to: place + "/report.json", mode: 0o600)
            let inventory = try InventoryFile.parse(Array(Self.text.replacing("hourly", with: one.schedule).utf8), "test").inventory
            var site = HealthCheckContext(inventory: inventory, unit: AgentPB.UnitState(), data: "", log: "")
            #expect(try BackupWorkerCheck.evaluate(site, host.machine) == nil, "a worker gets a minute for its first report")
            site.secondsWithBackups = 61
            #expect(
                try BackupWorkerCheck.evaluate(site, host.machine)?.problem == (one.reportAgeMinutes > 1 ? .backupWorker : nil), "\(one)")
            #expect(try BackupHealthCheck.evaluate(site, host.machine)?.problem == one.problem, "\(one)")
            #expect(try host.machine.currentBackupReport()?.isTaking == false, "no worker runs on this host")
        }
        #expect(HealthProblem.backup.verdict == .warn && HealthProblem.backups.verdict == .fail)
    }

    @Test(arguments: [(1, HealthProblem.backupsAreGood), (155, .backups), (-60, .backups)])
    func `a new timeline has missed only the backups since it began`(ageMinutes: Int, problem: HealthProblem) throws {
        let now = try #require(BackupTimestamp.parse("2026-12-18T14:35:00Z")).seconds
        let host = ManagedHost.make(temporaryDirectory("backup-timeline"), RecordingBackend(), time: { now })
        var report = BackupReport(cluster: "main", since: BackupTimestamp(seconds: now - 86_400), written: BackupTimestamp(seconds: now))
        report.isTaking = true
        try FileSystem.makeDirectories(host.paths.backups)
        try FileSystem.write(Array(report.json.text().utf8), to: host.paths.backups + "/report.json", mode: 0o600)
        var record = ClusterRecord(uid: testUID, inventory: try InventoryDocument(parsing: Self.text))
        record.membership = Ledger.pending(record.inventory.inventory, token: "main-2")
        record.membership?.bootstrapped = now - Int64(ageMinutes) * 60
        host.machine.recordState = .success(record)

        let member = HealthCheckContext(inventory: record.inventory.inventory, unit: AgentPB.UnitState(), data: "", log: "")
        #expect(try BackupHealthCheck.evaluate(member, host.machine)?.problem == problem)
    }
}
