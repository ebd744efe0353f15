// The agent's status page: the cluster as `ClusterMonitor` finds it, the plots of the last hours, the current operation and the end of
// the audit log. Other machines need an operator certificate.

import Console
import Host
import Inventory
import JSON
import Linux
import Rules
import TLS
import Transport

/// Used only on the event loop's thread.
final class AgentStatusPage {
    private let server: StatusPageServer
    private let directories: AgentPaths
    private let host: HostRecord
    private var sampler: MetricsSampler?
    private var timeline = EventTimeline()
    private var counters: [String: MemberCounters] = [:]

    init(_ loop: EventLoop, _ directories: AgentPaths, _ host: HostRecord) {
        server = StatusPageServer(loop)
        self.directories = directories
        self.host = host
    }

    /// `wanted` is HOST:PORT, or empty for the default address. If the default is in use, the page is disabled, and the reason is
    /// returned.
    func listen(_ wanted: String) throws -> String? {
        let usual = AddressText.isLoopback(host.address) ? host.address : "127.0.0.1"
        let place = wanted.isEmpty ? "\(AddressText.inURL(usual)):\(directories.instance.statusPagePort)" : wanted
        guard let address = try SocketAddress.listening(at: place) else {
            throw AgentError(.failed, "--status-page \(wanted): expected HOST:PORT or off")
        }
        do {
            if AddressText.isLoopback(address.host) {
                try server.listen(address, .thisMachine)
            } else {
                try server.listen(address, .certificate(accessDenialReason), tls: try TLSContext(configuration))
            }
        } catch let error as SystemError where wanted.isEmpty { return "status page disabled: \(error)" }
        return nil
    }

    private var configuration: TLSConfiguration {
        var configuration = TLSConfiguration.server(certificate: directories.certificate, key: directories.key, trustedCA: directories.ca)
        configuration.applicationProtocols = ["http/1.1"]
        configuration.revocationFile = directories.revokedIdentities
        return configuration
    }

    private func accessDenialReason(_ peer: PeerIdentity) -> String? {
        peer.isOperator(by: directories.ca)
            ? nil : "this page requires an operator certificate, and \"\(peer.commonName ?? "")\" is not an operator"
    }

    func stop() { server.stop() }

    var isWatched: Bool { server.isWatched }

    /// Scraping metrics costs the members some work, so it is done only while the page is open, or when the plots need a point.
    func needsMetrics(at now: UInt64) -> Bool { isWatched || sampler?.isDue(at: now) ?? true }

    func clear() {
        sampler = nil
        server.show([])
    }

    func update(
        _ observation: ClusterObservation, _ counts: [String: MemberCounters], audit: [JSONValue],
        at now: UInt64
    ) {
        guard let report = observation.report else { return }
        let (cluster, time) = (observation.cluster, Int64(Clock.wall() / 1_000_000_000))
        let directory = ConsoleHistoryDirectory(directories[cluster].plots)
        if sampler == nil {
            let history = directory.read(now: time)
            (sampler, timeline) = (MetricsSampler(directory), history.timeline)
            server.show(plots: history.plots)
        }
        var document = StatusPageModel(report, source: "the agent of \(host.name)")
        if let (members, points) = sampler?.record(counts, at: now, time: time) {
            document.rates = members
            server.add(points)
        }
        document.setPrefixes(from: counts, isAnonymous: true)
        document.operation = observation.operation
        document.audit = audit
        document.backupAge = observation.backup?.seconds
        // Not every observation includes the metrics.
        if !counts.isEmpty { counters = counts }
        document.counters = counters
        directory.record(document, in: &timeline, time: time)
        document.timeline = timeline
        server.show([document])
    }
}
