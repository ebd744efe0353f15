// Keeps the agent's status line in systemd up to date, and reads the member's health and sync times from its local metrics port.

import Host
import IO
import Linux
import Rules
import Telemetry
import Transport

struct StatusReporter: Controller {
    let agent: HostActor
    let statusLine: StatusLine
    let http: MemberHTTPClient

    func runRound() async -> Duration {
        await probeMember()
        await agent.run { [statusLine] in statusLine.update($0) }
        return .seconds(5)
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
            host.measurements.health = health
            guard case .success(let response) = page else { return }
            let lines = MetricsPage(response.body)
            host.measurements.syncs.record(lines.starting(with: FsyncLatencyMonitor.family).joined(separator: "\n"), at: Clock.monotonic())
            // etcd does not report this.
            let replaced = lines.starting(with: ProcessMetrics.replacedLibraries + " ").first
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
