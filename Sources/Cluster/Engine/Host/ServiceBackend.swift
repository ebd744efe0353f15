// The interface to the supervisor of the member: systemd, or the agent itself with child processes. It is used only on the host's actor.

import AgentProtocol
import Linux
import Rules

package struct SupervisorError: Error, Equatable, CustomStringConvertible {
    package var description: String

    package init(description: String) { self.description = description }
}

package protocol BackupWorkerBackend: AnyObject {
    /// Whether the backup worker runs.
    func isBackupWorkerRunning(_ cluster: String) throws(SupervisorError) -> Bool
    func setBackupWorkerRunning(_ cluster: String, _ on: Bool) throws(SupervisorError)
    /// How the backup worker has ended; nil unless it has failed, and has not been started again.
    func backupWorkerFailure(_ cluster: String) throws(SupervisorError) -> String?
}

extension BackupWorkerBackend {
    package func isBackupWorkerRunning(_ cluster: String) throws(SupervisorError) -> Bool { false }
    package func setBackupWorkerRunning(_ cluster: String, _ on: Bool) throws(SupervisorError) {}
    package func backupWorkerFailure(_ cluster: String) throws(SupervisorError) -> String? { nil }
}

package protocol HealthCheckBackend: AnyObject {
    /// Enables the periodic health check on this host. `ServiceBackend.setEnabled` includes it.
    func setHealthTimerEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError)
    /// What keeps the host from being monitored, now or after a reboot. `ServiceBackend.setEnabled` repairs it.
    func monitoringProblems(_ cluster: String) throws(SupervisorError) -> [String]
    /// Runs that check now, if it is enabled.
    func runHealthCheck(_ cluster: String) throws(SupervisorError)
}

extension HealthCheckBackend {
    package func setHealthTimerEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError) {}
    package func monitoringProblems(_ cluster: String) throws(SupervisorError) -> [String] { [] }
    package func runHealthCheck(_ cluster: String) throws(SupervisorError) {}
}

/// The last start of a server since its host has booted.
package enum ServerStart: Sendable {
    case never, made
    /// Something that the unit asserts, such as a mount, was missing.
    case refused
}

package protocol ServiceBackend: BackupWorkerBackend, HealthCheckBackend {
    /// `systemd` or `processes`.
    var name: String { get }
    func state(_ cluster: String) throws(SupervisorError) -> AgentPB.UnitState
    /// Whether the unit's files are newer than what the supervisor has loaded.
    func needsReload(_ cluster: String) throws(SupervisorError) -> Bool
    /// What Covey has installed for the supervisor and is gone: unit files, or the server's user.
    func missingParts() throws(SystemError) -> [String]
    /// Those of the host, outside the agent's sandbox. Nil if the supervisor cannot make a server depend on them.
    func mounts() throws(SystemError) -> MountTable?
    /// The account that the member's unit names; nil if the server runs as the agent does.
    func account(_ cluster: String) throws(SupervisorError) -> (user: UInt32, group: UInt32)?
    func lastStart(_ cluster: String) throws(SupervisorError) -> ServerStart
    /// The unit's files have changed.
    func reload() throws(SupervisorError)
    /// Throws if the supervisor could not start a process as it would start the server. Leaves nothing behind.
    func tryStart(_ cluster: String) throws(SupervisorError)
    /// Returns before the server has started; `state` reports the progress.
    func start(_ cluster: String) throws(SupervisorError)
    func stop(_ cluster: String) throws(SupervisorError)
    func restart(_ cluster: String) throws(SupervisorError)
    func setEnabled(_ cluster: String, _ on: Bool) throws(SupervisorError)
    /// The unit alone: it starts with the host, or does not.
    func setStartsAtBoot(_ cluster: String, _ on: Bool) throws(SupervisorError)
    /// A masked unit cannot be started.
    func setMasked(_ cluster: String, _ on: Bool) throws(SupervisorError)
    /// The server's last error message; empty when unknown. `hasCrashed` comes from the state that the message is to explain.
    func lastErrorMessage(_ cluster: String, hasCrashed: Bool) -> String
    /// The newest entries of the logs, oldest first. `agent` is the name of the agent's unit.
    func recentLog(_ cluster: String, agent: String) throws -> [RedactedLogEntry]
    /// Reboots the host, unless it is already shutting down. Other programs may delay that.
    func reboot() throws(SupervisorError)
    /// Begins to install a binary as the host's own. If its agent does not start, the other one is installed again.
    func replaceAgent(with binary: String, orElse old: String) throws(SupervisorError)
    /// Called from time to time to restart children that have ended.
    func tick()
}

extension ServiceBackend {
    package func missingParts() throws(SystemError) -> [String] { [] }
    package func mounts() throws(SystemError) -> MountTable? { nil }
    package func account(_ cluster: String) throws(SupervisorError) -> (user: UInt32, group: UInt32)? { nil }
    package func lastStart(_ cluster: String) throws(SupervisorError) -> ServerStart { .made }
    package func tryStart(_ cluster: String) throws(SupervisorError) {}
    package func setStartsAtBoot(_ cluster: String, _ on: Bool) throws(SupervisorError) {}
    package func recentLog(_ cluster: String, agent: String) throws -> [RedactedLogEntry] { [] }
}
