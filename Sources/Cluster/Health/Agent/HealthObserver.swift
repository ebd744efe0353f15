// Observes and judges the cluster as `covey status` does, confirms each change, and logs it (ADR 49). The simulator runs this part.

import Advice
import AgentProtocol
import Host
import IO
import Inventory
import Operations
import Rules

package struct HealthObserver: Sendable {
    package struct Round: Sendable {
        /// This host's name.
        let host: String
        /// For connections to members.
        let credentials: TLSCredentials
        package let view: ClusterView
        let inventory: Inventory
        /// It has not been confirmed yet.
        let report: ClusterReport
    }

    private let agent: HostActor
    private let cluster: ClusterAccess
    private let probe: ClusterProbe
    package private(set) var tracker: HealthTracker
    /// A host that can no longer read its record goes on with this one, and then reports that problem like any other.
    private var lastRecord: VerifiedRecord?

    init(_ agent: HostActor, _ cluster: ClusterAccess, _ probe: ClusterProbe, _ tracker: HealthTracker) {
        self.agent = agent
        self.cluster = cluster
        self.probe = probe
        self.tracker = tracker
    }

    /// Nil if this host has no member. Unless `isUrgent`, the other agents may respond with what they have just observed.
    package mutating func observe(isUrgent: Bool) async throws(OperationError) -> Round? {
        let (name, own, paths) = await agent.run { [lastRecord] host in
            var record = lastRecord
            // The failure is part of this host's observation.
            do throws(AgentError) { record = try host.acceptor.record() } catch {}
            return (host.machine.name, record, host.machine.paths)
        }
        lastRecord = own
        guard let known = own, known.membership?.member(named: name) != nil else {
            tracker = HealthTracker()
            return nil
        }
        let credentials = TLSCredentials(toMembersOf: known.inventory.inventory, in: paths.client)
        let reader = try cluster.coordinator(known.inventory, at: Remedy.defaultFile, uid: known.uid, known: known).reader
        let others = Set(reader.agents.hosts).subtracting([name])
        let view = await observe(through: reader, credentials, recent: isUrgent || tracker.isConfirming ? [] : others, on: name)
        let inventory = (view.record ?? known).inventory.inventory
        let report = ClusterReport(inventory, view, file: Remedy.defaultFile, now: agent.runtime.wall, isOnHost: true)

        // A cluster that is being created has no health yet.
        let isBootstrapping = view.ledger?.state == .pending && view.isOperationRunning && tracker.report == nil
        let changes = isBootstrapping ? [] : tracker.record(report, now: agent.runtime.now)
        let unreachable = (tracker.report?.symptoms ?? []).filter { $0.code == .agentUnreachable }.compactMap(\.host)
        await agent.run { host in
            for change in changes { host.machine.emit(.finding(change)) }
            host.health.backupWorkers = BackupWorkers(view)
            // An agent that cannot call itself is no witness.
            host.health.recordUnreachableAgents(view.agents[name] == nil ? [] : unreachable.filter { view.agents[$0] == nil })
        }
        return Round(host: name, credentials: credentials, view: view, inventory: inventory, report: report)
    }

    private func observe(through reader: ClusterReader, _ credentials: TLSCredentials, recent: Set<String>, on name: String) async
        -> ClusterView
    {
        #if PLANTED_DEFECTS
            if PlantedDefect.hostsSeeOnlyMembers.isPlanted {
                var view = await probe.view(through: reader, credentials, recent: recent)
                for host in view.agents.keys { view.agents[host] = view.agents[name] }
                return view
            }
        #endif
        return await probe.view(through: reader, credentials, recent: recent)
    }
}
