// `covey decommission`: ends the timeline, and quarantines the data on every reachable host.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct ClusterDecommission: Procedure {
    package static let kind = "decommission"

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        if isResuming { return Proposal() }
        let members = try coordinator.checking { try view.activeMembership() }.members.map(\.name)
        try view.record?.inventory.inventory.refuseToStop(members)
        var proposal = Proposal(impact: .endingTimelines(view, clearing: members))
        let applications = Set((view.record?.content.credentials ?? []).compactMap(\.application)).sorted()
        proposal.impact.losses += applications.map { .application($0, "its cluster ends") }
        let revision = view.members.values.filter(\.isHealthy).compactMap(\.facts?.revision).min() ?? 0
        proposal.requiresAllHosts = true
        proposal.change = { $0.raiseRevisionFloor(to: revision) }
        return proposal
    }

    private func hosts(_ operation: OpenOperation) -> [String] {
        operation.record.hosts.map(\.name).filter { operation.record.allows(.quarantine(host: $0)) }
    }

    /// The end of a timeline cannot be undone. Its data can come back only from the quarantine, so that is where it goes.
    package func abort(_ operation: OpenOperation) async throws(OperationError) {
        guard operation.record.membership == nil else { return }
        for host in hosts(operation) { try await HostSteps(operation).clearIfPossible(host, reason: "retired") }
        let list = Remedy.show(.quarantine).command(file: operation.coordinator.file)
        operation.console.log("! the members had already been stopped for good. To bring the cluster back from their data: \(list)")
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        [
            Phase("timeline", "the members can never start again") {
                try await operation.commit { record in if let timeline = record.membership?.timeline { record.end(timeline) } }
            }
        ]
            + hosts(operation).map { host in
                Phase("stop \(host)", "stopped, and its data quarantined") { try await HostSteps(operation).clear(host, reason: "retired") }
            }
    }
}
