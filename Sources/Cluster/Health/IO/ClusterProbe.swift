// Collects the view that the health rules judge: through the agents, and directly from the members whose agents are unreachable.

import AgentProtocol
import Inventory
import Linux
import Operations
import Rules

package protocol MemberProbing: Sendable {
    func probe(isDetailed: Bool) async -> AgentPB.MemberReport
    func close()
}

extension MemberClient: MemberProbing {}

package final class ClusterProbe: Sendable {
    /// By client URL. The connections are kept for the next observation.
    private let clients = Mutex<[String: any MemberProbing]>([:])
    private let isRoutine: Bool
    private let executor: (any TaskExecutor)?
    private let connect: @Sendable (Inventory.Host, TLSCredentials) -> any MemberProbing

    /// A routine probe connects only to the members that it needs, and so takes longer when an agent has just become unreachable.
    package init(
        isRoutine: Bool = false, executor: (any TaskExecutor)? = nil,
        connect: @escaping @Sendable (Inventory.Host, TLSCredentials) -> any MemberProbing = {
            MemberClient(host: $0, address: $0.address, credentials: $1)
        }
    ) {
        self.isRoutine = isRoutine
        self.executor = executor
        self.connect = connect
    }

    /// The agents of the hosts in `recent` may respond with an observation that they have just made.
    package func view(through reader: ClusterReader, _ credentials: TLSCredentials, recent: Set<String> = []) async -> ClusterView {
        // The direct probes start now, so that a dead host costs one timeout and not two. Only those that are needed are awaited.
        let connected = clients.withLock { Set($0.keys) }
        let early = (reader.record?.hosts ?? reader.agents.inventoryHosts)
            .filter { !reader.agents.excluded.contains($0.name) && (!isRoutine || connected.contains($0.clientURL)) }
            .map { host in (host: host, report: Task(executorPreference: executor) { [self] in await probe(host, credentials) }) }
        var view = await reader.observe(.full, policy: .probe, recent: recent)

        let members = view.ledger?.members.map(\.name) ?? reader.agents.inventoryHosts.filter { $0.role == .voter }.map(\.name)
        let unseen = (view.record?.hosts ?? reader.agents.inventoryHosts).filter {
            view.agents[$0.name] == nil && members.contains($0.name)
        }
        let reports = await unseen.concurrentMap { [self] host in
            if let started = early.first(where: { $0.host.clientURL == host.clientURL }) { return await started.report.value }
            return await probe(host, credentials)
        }
        if isRoutine { closeConnections(except: unseen) }

        // A failed TLS handshake shows that the member runs, and its reason explains more than the agent's timeout.
        func isRejected(_ report: AgentPB.MemberReport) -> Bool { report.rejection == .handshake }
        // An agent beside a running member may only be busy, so it gets a second chance. A routine probe is repeated anyway.
        if !isRoutine, reports.contains(where: { MemberView($0).isReachable || isRejected($0) }) {
            view = await reader.observe(.full, policy: .probe)
        }
        for (host, report) in zip(unseen, reports) where view.agents[host.name] == nil && Self.isConclusive(report) {
            view.add(report, of: host.name)
        }
        return view
    }

    /// Silence on an open connection shows a hung server only to its own host. From here, the path may be dropping large packets.
    private static func isConclusive(_ report: AgentPB.MemberReport) -> Bool {
        switch report.state {
        case .unknown: report.rejection == .handshake
        case .unhealthy: report.memberId != 0 || report.rejection != .notRejected
        default: true
        }
    }

    private func probe(_ host: Inventory.Host, _ credentials: TLSCredentials) async -> AgentPB.MemberReport {
        let client = clients.withLock { clients in
            let client = clients[host.clientURL] ?? connect(host, credentials)
            clients[host.clientURL] = client
            return client
        }
        return await client.probe(isDetailed: true)
    }

    private func closeConnections(except hosts: [Inventory.Host]) {
        clients.withLock { clients in
            for url in clients.keys where !hosts.contains(where: { $0.clientURL == url }) { clients.removeValue(forKey: url)?.close() }
        }
    }
}
