// `covey backup now`: asks the host whose turn it is for a full backup, and waits until the backup is verified or has failed.

import AgentAPI
import BackupModel
import CLI
import Certificates
import Crypto
import Linux
import Operations
import Planner
import Primitives

extension Subcommand {
    static let backUpNow = Subcommand.onFleet(
        Command(
            "now", CommonOptions.inventory, "take a full backup, and wait until a test restore has verified it",
            options: CommonOptions.standard + [
                Option("timeout", .duration, default: "1h0m0s", "How long to wait. The backup continues after the timeout.")
            ]
        )
    ) { command, fleet throws(OperationError) in
        let (taker, before) = try await fleet.backupHost()
        let caSet = try command.encryptedCAs()
        try await fleet.withLock(BackupNowCommand.name, []) { lock throws(OperationError) in
            do throws(OperationError) {
                if let caSet { for host in lock.hosts { try await fleet.execute(caSet, lock, on: host) } }
                try await fleet.execute(BackupNowCommand(), lock, on: taker)
            } catch {
                // Nothing is left unfinished that somebody would have to continue.
                throw OperationError(code: 3, text: error.text)
            }
        }
        fleet.events.log(taker, "taking a backup")
        let tracker = BackupProgressTracker(before)
        try await fleet.wait(
            seconds: Int(command.values.duration("timeout") / GoDuration.second), "the backup is not verified", every: .milliseconds(500)
        ) {
            // An agent may briefly not answer; it is asked again.
            guard let json = try? await fleet.query(BackupStatusQuery(), of: taker), let report = BackupReport(json) else { return false }
            return tracker.update(report) { fleet.events.log(taker, $0) }
        }
        let failures = tracker.failures
        guard failures.isEmpty else { throw OperationError(text: failures.joined(separator: "\n")) }
        return 0
    }
}

extension FleetCommand {
    /// The authorities, sealed to the recipients of backups; nil when this machine does not have them or there are no recipients.
    /// Every later backup includes them.
    fileprivate func encryptedCAs() throws(OperationError) -> StoreCAArchiveCommand? {
        let recipients = (inventory.backup?.recipients ?? []).compactMap { AgeRecipient($0) }
        guard !recipients.isEmpty, ClusterCAs.areOnThisMachine(directory) else { return nil }
        do throws(PKIError) {
            return StoreCAArchiveCommand(encrypted: CAArchive.encrypted(try CAArchive.files(of: directory), to: recipients))
        } catch { throw OperationError(text: "\(error)") }
    }
}

extension Fleet {
    /// The host whose turn it is, and the state of its backups.
    fileprivate func backupHost() async throws(OperationError) -> (host: String, report: BackupReport) {
        guard inventory.backup != nil else {
            throw OperationError(code: 3, text: "the inventory has no backup target; add one to spec.backup.targets")
        }
        var last = "no agent is reachable"
        for host in inventory.hosts {
            do throws(OperationError) {
                guard let report = BackupReport(try await query(BackupStatusQuery(), of: host.name)) else {
                    last = "no host is taking backups yet; if you have just added targets to the inventory, run: covey apply"
                    continue
                }
                if report.isTaking { return (host.name, report) }
                last = "no host is taking backups right now; try again in a few seconds, or run: covey doctor"
            } catch { last = error.text }
        }
        throw OperationError(code: 3, text: last)
    }
}

/// The progress of a backup since it was requested.
private final class BackupProgressTracker: Sendable {
    private struct State: Sendable {
        var phase = ""
        var failures: [String] = []
    }

    private let before: BackupReport
    private let state = Mutex(State())
    var failures: [String] { state.withLock { $0.failures } }

    init(_ before: BackupReport) { self.before = before }

    /// True when every target has either a new verified backup or an error.
    func update(_ report: BackupReport, log: (String) -> Void) -> Bool {
        let isNew = state.withLock { state in
            defer { state.phase = report.phase }
            return state.phase != report.phase
        }
        if isNew && report.phase != "idle" { log(report.phase) }
        var (open, failures) = (false, [String]())
        for target in report.targets {
            let old = before.targets.first { $0.name == target.name }
            if let verified = target.verified, verified != old?.verified { continue }
            if let problem = target.failure, target.failures != old?.failures {
                failures.append("\(target.name): \(problem)")
            } else {
                open = true
            }
        }
        guard !open else { return false }
        for target in report.targets {
            if let verified = target.verified, verified != before.targets.first(where: { $0.name == target.name })?.verified {
                log("\(verified.short) is in \(target.name), verified")
            }
        }
        let found = failures
        state.withLock { $0.failures = found }
        return true
    }
}
