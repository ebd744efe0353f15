// `covey backup now`: requests a full backup from the elected backup host, and waits until it is verified or has failed.

import Advice
import BackupModel
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Rules

extension Subcommand {
    static let backUpNow = Subcommand.onCluster(
        Command(
            "now", CommonOptions.inventory, "take a full backup, and wait until a test restore has verified it",
            options: CommonOptions.standard + [
                Option(
                    "timeout", .duration, default: "1h0m0s",
                    "How long to wait; by default, longer for a large store. The backup continues after the timeout."),
                Option("pin", .bool, "Keep this backup until `covey backup unpin`, whatever the retention policy says."),
            ]
        )
    ) { command, session throws(OperationError) in
        guard command.inventory.backup != nil else {
            throw OperationError(.refused, text: "the inventory has no backup target; add one to spec.backup.targets")
        }
        let given = command.values.duration("timeout") / GoDuration.second
        try await session.backUp(command) {
            command.values.isSet("timeout") ? given : Int64(session.reader.storeTimeout(seconds: Int(given)))
        }
        return 0
    }
}

extension OperatorSession {
    /// `seconds` gives the timeout, once the size of the store is known.
    fileprivate func backUp(_ command: ClusterCommand, seconds: () -> Int64) async throws(OperationError) {
        for _ in 0..<5 {
            let tracker = try await attemptBackup(command, seconds: seconds)
            guard tracker.failures.isEmpty else { throw OperationError(text: tracker.failures.joined(separator: "\n")) }
            if !tracker.wasInterrupted { return }
            console.log("the backup worker restarted, or another host took over")
        }
        throw OperationError(text: "the backup was interrupted five times. To find out why: \(Remedy.show(.diagnosis))")
    }

    private func attemptBackup(_ command: ClusterCommand, seconds: () -> Int64) async throws(OperationError) -> BackupProgressTracker {
        let view = await reader.observe(.health)
        _ = try membership(view)
        agents.exclude(view.unreachable.keys)
        try coordinator.retireReplacedCAs(view.record?.content)
        let (taker, before) = try await workingBackupHost(view)
        let requested = view.agents[taker]?.wallClock ?? 0
        try await coordinator.run(
            BackupRequest(
                host: taker, archive: try RecoveryKit.archiveForBackups(command),
                pins: command.flag("pin"),
                number: requested), view: view)
        console.log(taker, "taking a backup")
        let tracker = BackupProgressTracker(before, requested: requested)
        var nextCheck = runtime.monotonic
        try await poll(seconds: seconds(), "the backup is not verified") { () async throws(OperationError) in
            if runtime.monotonic >= nextCheck {
                try checkWorkers(on: [taker], await reader.observe(.hosts, policy: .probe))
                nextCheck = runtime.monotonic + Duration.seconds(5).nanoseconds
            }
            // An agent that does not respond is polled again.
            guard let report = try? await agents.backupReport(of: taker) else { return false }
            return tracker.update(report) { console.log(taker, $0.reported) }
        }
        return tracker
    }
}

extension RecoveryKit {
    /// The recovery kit, encrypted to the backup recipients, for inclusion in every later backup. Nil without CA keys or recipients.
    fileprivate static func archiveForBackups(_ command: ClusterCommand) throws(OperationError) -> [UInt8]? {
        guard ClusterCAs.areOnThisMachine(command.directory), case let recipients = try usualRecipients(command), !recipients.isEmpty else {
            return nil
        }
        do {
            if let notice = try command.directory.exclusionNotice() {
                ProgressLog(command.inventory).log("! the CAs in the backups stay as they are, because \(notice)")
                return nil
            }
            let inEffect = try command.directory.knownRecord()?.content.inventory.inventory.backup?.caRecipients ?? []
            guard Set(inEffect).isSubset(of: command.inventory.backup?.caRecipients ?? []) else {
                ProgressLog(command.inventory).log(
                    "! the CAs in the backups stay as they are, because \(command.file.path) lacks a backup key that is in effect")
                return nil
            }
            return encrypted(try files(of: command.directory), to: recipients)
        } catch { throw OperationError(text: "\(error)") }
    }
}

extension OperatorSession {
    /// A request to a worker that has failed would never be served.
    fileprivate func checkWorkers(on hosts: [String], _ view: ClusterView) throws(OperationError) {
        try coordinator.checking { try view.checkStartObstacles(on: hosts, among: HealthProblem.backupObstacles) }
    }

    fileprivate func workingBackupHost(_ view: ClusterView) async throws(OperationError) -> (host: String, report: BackupReport) {
        let elected: (host: String, report: BackupReport)
        do throws(OperationError) { elected = try await backupHost() } catch {
            try checkWorkers(on: view.agents.keys.sorted(), view)
            throw error
        }
        try checkWorkers(on: [elected.host], view)
        return elected
    }

    /// The elected backup host, and the state of its backups.
    private func backupHost() async throws(OperationError) -> (host: String, report: BackupReport) {
        // After a bootstrap or a change of members, the hosts need a moment to elect one.
        let end = runtime.monotonic + (reader.record?.inventory.inventory.backup == nil ? 0 : 20_000_000_000)
        var reporter = WaitReporter(since: runtime.monotonic)
        while true {
            do throws(OperationError) { return try await findBackupHost() } catch {
                guard runtime.monotonic < end, !runtime.isInterrupted else { throw error }
                if let line = reporter.line("no host is taking backups yet", at: runtime.monotonic) { console.log(line) }
                await runtime.sleep(.milliseconds(250))
            }
        }
    }

    private func findBackupHost() async throws(OperationError) -> (host: String, report: BackupReport) {
        var last = "no agent is reachable"
        for host in agents.hosts {
            do throws(OperationError) {
                guard let report = try await agents.backupReport(of: host) else {
                    last = "no host is taking backups yet; if you have just added targets to the inventory, run: \(Remedy.apply)"
                    continue
                }
                if report.isTaking { return (host, report) }
                last = "no host is taking backups right now; try again in a few seconds, or run: \(Remedy.show(.diagnosis))"
            } catch { last = error.text }
        }
        throw OperationError(.refused, text: last)
    }
}

/// The progress of a backup since it was requested.
private final class BackupProgressTracker: Sendable {
    private struct State: Sendable {
        var phase = ""
        var failures: [String] = []
        var wasInterrupted = false
    }

    private let before: BackupReport
    /// The request's number: the backup host's clock, in nanoseconds. A backup that was already under way does not count.
    private let requested: Int64
    private let state = Mutex(State())
    var failures: [String] { state.withLock { $0.failures } }
    var wasInterrupted: Bool { state.withLock { $0.wasInterrupted } }

    init(_ before: BackupReport, requested: Int64) { (self.before, self.requested) = (before, requested) }

    /// True when every target has either a new verified backup or an error, or the host has stopped taking backups.
    func update(_ report: BackupReport, log: (String) -> Void) -> Bool {
        let isNew = state.withLock { state in
            defer { state.phase = report.phase }
            return state.phase != report.phase
        }
        if isNew && report.phase != "idle" { log(report.phase) }
        var (open, failures) = (false, [String]())
        for target in report.targets {
            let old = before.targets.first { $0.name == target.name }
            if let served = target.request {
                if served != old?.request, served >= requested { continue }
            } else if let verified = target.verified, verified != old?.verified, verified.taken.seconds >= requested / 1_000_000_000 {
                continue
            }
            if let problem = target.failure, target.failures != old?.failures {
                failures.append("\(target.name): \(problem)")
            } else if !report.isTaking {
                state.withLock { $0.wasInterrupted = true }
                return true
            } else {
                open = true
            }
        }
        guard !open else { return false }
        for target in report.targets {
            if let verified = target.verified, !failures.contains(where: { $0.hasPrefix(target.name + ":") }) {
                log("\(verified.short) is in \(target.name), verified")
            }
        }
        let found = failures
        state.withLock { $0.failures = found }
        return true
    }
}
