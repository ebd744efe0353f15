// The last part of `covey adopt`: records a running etcd cluster whose hosts have been enrolled. No member is stopped or changed.

import AgentProtocol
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
                let (cluster, ids) = try await Bootstrap(operation).identify(names)
                for name in names where view.agents[name]?.data?.memberId != ids[name] || view.agents[name]?.data?.clusterId != cluster {
                    throw OperationError(
                        .refused,
                        text:
                            "the data of \(name) is not in \(inventory.dataDirectory): "
                            + "correct spec.storage.dataDir, and adopt the cluster again"
                    )
                }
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
}
