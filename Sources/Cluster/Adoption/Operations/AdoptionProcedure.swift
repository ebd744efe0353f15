// The last part of `covey adopt`: records a running etcd cluster whose hosts have been enrolled. No member is stopped or changed.

import AgentProtocol
import Formats
import Inventory
import Rules

package struct AdoptionProcedure: Procedure {
    package static let kind = "adopt"

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        try coordinator.checkFileIsCurrent()
        var proposal = Proposal(target: coordinator.document)
        proposal.requiresAllHosts = true
        return proposal
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let inventory = operation.inventory
        let names = inventory.voters.map(\.name)
        let certificates = Phase("certificates", "copied from the servers' locations, and tracked for renewals") {
            try await CertificateProvisioner(operation).provision(names)
        }
        return (CARole.inUse(inventory).isEmpty ? [] : [certificates]) + [
            Phase("verify", "all members agree on membership, and are healthy") {
                let view = await operation.observe(.hosts)
                let (cluster, ids) = try await Bootstrap(operation).identify(names, acceptsNewIDs: true)
                if let host = inventory.voters.first(where: { !$0.isMonitoredOnly && view.agents[$0.name]?.engine == "covey" }) {
                    throw OperationError(.refused, text: AdoptionDraft.refusal(ofCoveyOn: host.name))
                }
                for name in names {
                    guard let data = view.agents[name]?.data, data.state == .unknown else { continue }
                    throw OperationError(.refused, text: "the agent on \(name) cannot read the member's data: \(data.reason.reported)")
                }
                for name in names where view.agents[name]?.data?.memberId != ids[name] || view.agents[name]?.data?.clusterId != cluster {
                    throw OperationError(
                        .refused,
                        text:
                            "the data of \(name) is not in \(inventory.dataDirectory): "
                            + "correct spec.storage.dataDir, and adopt the cluster again"
                    )
                }
                try await updateIDs(cluster, ids, operation)
            },
            Phase("record", "written on every host; the members keep running under their own units") {
                if operation.record.activeMembership == nil {
                    try await Bootstrap(operation).activate(
                        .pending(inventory, token: Bootstrap.newToken(inventory.name, operation.runtime)))
                }
                try await HostSteps(operation).publish()
                try await operation.wait(seconds: 60, "not all members run under their units") {
                    await names.concurrentMap { await operation.unit(of: $0)?.active }.allSatisfy { $0 == "active" }
                }
            },
        ]
    }

    /// An adoption that is repeated records what etcd's own tools have changed. A restored cluster begins a new timeline. No
    /// former ID is retired, because the agents would stop its servers if the administrator went back to that data.
    private func updateIDs(_ cluster: UInt64, _ ids: [String: UInt64], _ operation: OpenOperation) async throws(OperationError) {
        guard let recorded = operation.record.activeMembership else { return }
        guard recorded.timeline.clusterId == cluster else {
            guard !operation.record.endedTimelines.contains(where: { $0.clusterId == cluster && !$0.mayReturn }) else {
                throw OperationError(
                    .refused, text: "the cluster has the ID of one that has ended. Restore it with a new --initial-cluster-token")
            }
            let former = AgentPB.Timeline(token: recorded.token, clusterId: recorded.timeline.clusterId, mayReturn: true)
            return try await operation.commit { $0.end(former) }
        }
        guard Set(recorded.members.map(\.memberID)) != Set(ids.values) else { return }
        var current = Ledger.pending(operation.inventory, token: recorded.token)
        for (name, id) in ids {
            current.update(name) { member in
                member.id = hex16(id)
                member.wasStarted = true
            }
        }
        try await operation.commit { [members = current.members] record in
            record.membership?.members = members
            record.membership?.generation += 1
        }
    }
}
