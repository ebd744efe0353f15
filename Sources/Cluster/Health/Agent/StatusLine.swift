// The agent's status line in systemd.

import Advice
import Host
import Linux
import Rules
import Systemd

final class StatusLine: Sendable {
    private let metrics: AgentMetrics
    private let notifier: SystemdNotifier
    private let last = Mutex("")

    init(_ metrics: AgentMetrics, _ notifier: SystemdNotifier) {
        self.metrics = metrics
        self.notifier = notifier
    }

    func update(_ host: ManagedHost) {
        let line = text(host)
        last.withLock { last in
            // A lost datagram is sent again at the next update.
            if line != last, (try? notifier.status(line)) != nil { last = line }
        }
    }

    private func text(_ host: ManagedHost) -> String {
        let machine = host.machine
        var parts = [machine.knownRecord?.membership == nil ? "\(machine.name) ready, no member" : memberStatus(host)]
        if case .failure(let error) = machine.recordState { parts = [error.message] }
        if !host.reconcileStatus.message.isEmpty, !host.reconcileStatus.isSettled {
            parts.append("inventory file: \(host.reconcileStatus.message.split(separator: "\n").joined(separator: " ").prefix(300))")
        }
        // The reason for a delayed reboot is shown even if another finding is more serious.
        parts += host.maintenanceFindings.map { String($0.evidence.prefix(200)) }.filter { !parts[0].contains($0) }
        return parts.joined(separator: " · ")
    }

    private func memberStatus(_ host: ManagedHost) -> String {
        let machine = host.machine
        let observation = metrics.observation
        let state = observation?.unit.active ?? machine.fileErrors.reporting(else: "unknown") { try machine.unit().active }
        var parts = ["\(machine.cluster) \(state)"]
        if state == "active" { parts.append(host.measurements.health ?? "health not known yet") }
        parts.append(observation?.text ?? "")
        if observation?.differences ?? 0 > 0, observation?.report?.level == .healthy {
            parts.append("differs from the inventory: \(Remedy.apply)")
        }
        if let operation = observation?.report?.runningOperation { parts.append("operation \(operation) in progress") }
        return parts.filter { !$0.isEmpty }.joined(separator: ", ")
    }
}
