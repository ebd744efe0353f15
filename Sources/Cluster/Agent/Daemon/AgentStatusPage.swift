// The agent's status page. It shows its clusters as the agent's own checks find them (`ClusterMonitor`), the plots of the last hours,
// the current operation and the end of this host's audit log. By default only this machine can open it; elsewhere operators need
// their certificates.

import Console
import Crypto
import Host
import Inventory
import JSON
import Linux
import Operations
import Planner
import Primitives
import Protobuf
import TLS
import Transport

// Used on the loop's thread only.
final class AgentStatusPage: @unchecked Sendable {
    private let server: StatusPageServer
    private let directories: AgentPaths
    private let host: HostRecord
    private var samplers: [String: MetricsSampler] = [:]
    private var documents: [String: StatusPageModel] = [:]

    init(_ loop: EventLoop, _ directories: AgentPaths, _ host: HostRecord) {
        server = StatusPageServer(loop)
        self.directories = directories
        self.host = host
    }

    /// `wanted`: HOST:PORT; empty for the usual place, which another program may already use without harm to the agent. Returns
    /// what to tell people then.
    func listen(_ wanted: String) throws -> String? {
        let usual = AddressText.isLoopback(host.address) ? host.address : "127.0.0.1"
        let place = wanted.isEmpty ? "\(AddressText.inURL(usual)):\(HostMetrics.browserPort)" : wanted
        guard let address = try SocketAddress.listening(at: place) else {
            throw AgentDaemon.StartupError(description: "--status-page \(wanted): expected HOST:PORT or off")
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

    /// A page of metrics costs a member some work, so it is requested only while somebody looks, or when a point of the plots is
    /// due.
    func needsMetrics(of cluster: String, at now: UInt64) -> Bool { isWatched || samplers[cluster]?.isDue(at: now) ?? true }

    /// Removes clusters without a member on this host.
    func retainClusters(_ clusters: [String]) {
        samplers = samplers.filter { clusters.contains($0.key) }
        documents = documents.filter { clusters.contains($0.key) }
    }

    func update(
        _ observation: ClusterObservation, _ counts: [String: MemberCounters], _ words: HostFindingMessages, audit: [JSONValue],
        at now: UInt64
    ) {
        guard let report = observation.report else { return }
        let (cluster, time) = (observation.cluster, Int64(Clock.wall() / 1_000_000_000))
        if samplers[cluster] == nil {
            let file = PlotHistoryFile(directories.records(cluster) + "/pace")
            samplers[cluster] = MetricsSampler(file)
            server.show(plots: file.read(now: time), of: cluster)
        }
        var document = StatusPageModel(report, source: "the agent of \(host.name)")
        if let (members, point) = samplers[cluster]?.record(counts, at: now, time: time) {
            document.rates = members
            if let point { server.add(point, to: cluster) }
        }
        document.setPrefixes(from: counts, isAnonymous: true)
        document.operation = observation.operation
        document.audit = audit
        document.hostFindings = words
        document.backupAge = observation.backup?.seconds
        documents[cluster] = document
        server.show(documents.sorted { $0.key < $1.key }.map(\.value))
    }
}
