// `covey certs distribute-cas`: gives every host of the inventory, including the spares, its intermediate CAs, so that agents can
// bootstrap the cluster and add members without an operator.

import AgentProtocol
import Inventory
import Rules

package struct CADistribution: Procedure {
    package static let kind = "ca"
    package let arguments = ["distribute"]

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        try coordinator.checkFileIsCurrent()
        try coordinator.checking { for host in coordinator.inventory.hosts { try view.checkAddress(of: host) } }
        try PendingOwnCAs(coordinator.inventory, view, coordinator.environment).checkCanIssue(CARole.allCases)
        var proposal = Proposal(target: coordinator.document)
        proposal.change = { if $0.membership == nil { $0.inventory = $0.target } }
        return proposal
    }

    package func phases(_ operation: OpenOperation) async -> [Phase] {
        // A dead member must not keep its replacement from being prepared.
        let view = await operation.observe(.hosts)
        let skipped = operation.inventory.hosts.filter {
            ($0.role == .spare || operation.record.activeMembership != nil) && view.agents[$0.name] == nil
        }
        for host in skipped { operation.console.log(host.name, "! this host is unreachable, and gets no intermediate CAs") }
        return operation.inventory.hosts.filter { !skipped.contains($0) }.map { host in
            Phase("intermediate CAs of \(host.name)", "constrained to its own names") {
                try await CertificateProvisioner(operation).installIntermediates([host.name])
            }
        }
    }
}
