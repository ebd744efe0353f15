// Keeps the agent's status line in systemd up to date, and reads the member's health and sync times from its local metrics port.

import Host
import IO
import Linux
import Rules
import Systemd
import Telemetry
import Transport

struct StatusReporter: Controller {
    let agent: HostActor
    let metrics: AgentMetrics
    let http: MemberHTTPClient
    let notifier: SystemdNotifier
    var lastLine = ""

    mutating func runRound() async -> Duration {
        await probeMember()
        let line = await agent.run { [self] in statusLine($0) }
        // A lost datagram only leaves the line outdated.
        if line != lastLine { try? notifier.status(line) }
        lastLine = line
        return .seconds(5)
    }

    private func statusLine(_ host: ManagedHost) -> String {
        let machine = host.machine
        var parts = [machine.knownRecord?.membership == nil ? "\(machine.name) ready, no member" : memberStatus(host)]
        if case .failure(let error) = machine.recordState { parts = [error.message] }
        if !host.reconcileStatus.message.isEmpty, !host.reconcileStatus.isSettled {
            parts.append("inventory file: \(host.reconcileStatus.message.split(separator: "\n").joined(separator: " ").prefix(300))")
        }
        parts += host.maintenanceFindings.map { String($0.evidence.prefix(300)) }
        if case let expiry = host.identity.expiryStatus(), expiry.level > .good { parts.append(expiry.text) }
        return parts.joined(separator: " · ")
    }

    private func memberStatus(_ host: ManagedHost) -> String {
        let (machine, observation) = (host.machine, metrics.observation)
        let state = machine.fileErrors.reporting(else: "unknown") { try machine.unit().active }
        var parts = ["\(machine.cluster) \(state)"]
        if state == "active" { parts += [host.measurements.health ?? "health not known yet", observation?.text ?? ""] }
        parts.append(observation?.warning ?? "")
        if let operation = machine.knownRecord?.openOperation { parts.append("operation \(operation.kind) in progress") }
        if let expiry = host.certificates.expiryStatus(), expiry.level > .good { parts.append(expiry.text) }
        return parts.filter { !$0.isEmpty }.joined(separator: ", ")
    }

    private func probeMember() async {
        let port: Int? = await agent.run { host in
            let machine = host.machine
            if machine.fileErrors.reporting(else: false, { try machine.unit().active == "active" }) {
                return machine.renderedInventory?.hosts.first { $0.name == machine.name }?.metricsPort
            }
            (host.measurements.health, host.measurements.syncs, host.measurements.replacedLibraries) = (nil, FsyncLatencyMonitor(), nil)
            return nil
        }
        guard let port else { return }
        async let metricsPage = http.send("127.0.0.1", port, "/metrics", isTLS: false)
        let (health, page) = (Self.health(await http.send("127.0.0.1", port, "/health", isTLS: false)), await metricsPage)
        await agent.run { host in
            if let before = host.measurements.health, before != health { host.machine.emit(.health(before: before, now: health)) }
            host.measurements.health = health
            guard case .success(let response) = page else { return }
            let text = String(decoding: response.body, as: UTF8.self)
            host.measurements.syncs.record(text, at: Clock.monotonic())
            // etcd does not report this.
            let replaced = text.split(separator: "\n").first { $0.hasPrefix(ProcessMetrics.replacedLibraries + " ") }
            host.measurements.replacedLibraries = replaced?.split(separator: " ").last.flatMap { Double($0) }.flatMap { Int(exactly: $0) }
        }
    }

    private static func health(_ page: Result<MemberHTTPClient.Response, HTTPClientError>) -> String {
        switch page {
        case .failure(let error): "unreachable: \(error)"
        case .success(let response) where response.json?["health"]?.string == "true": "healthy"
        case .success(let response):
            "unhealthy: \(response.json?["reason"]?.string ?? String(decoding: response.body.prefix(80), as: UTF8.self))"
        }
    }
}
