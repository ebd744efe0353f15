// `covey restart`: restarts the members one by one, followers first and the leader last.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct RollingRestart: Procedure {
    package static let kind = "restart"
    package let arguments: [String]
    package let options: OperationOptions
    private var only: String? { arguments.first }

    /// `only` is the one member to restart; nil for all.
    package init(only: String?, _ overrides: SafetyCheckOverrides) { self.init(only.map { [$0] } ?? [], OperationOptions(overrides)) }
    package init(_ arguments: [String], _ options: OperationOptions) { (self.arguments, self.options) = (arguments, options) }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        if let host = view.record?.drained.first(where: { $0 == only ?? $0 }) {
            let text = "\(host) is drained. To start it: \(Remedy.apply.command(file: coordinator.file))"
            throw OperationError(.refused, text: text)
        }
        return try await proposeStop(coordinator, view, isResuming: isResuming)
    }

    /// Checks that the members can be stopped one at a time.
    func proposeStop(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let voters = try coordinator.checking { try view.activeMembership() }.voters.map(\.name)
        if let only, !voters.contains(only) { throw OperationError(.usage, text: "\(only) is not a member") }
        let (current, hosts) = (view.record?.inventory.inventory ?? coordinator.inventory, only.map { [$0] } ?? voters)
        try current.refuseToStop(hosts)
        try coordinator.checking { try view.checkEngine(of: current, on: hosts) }
        // A restart is what completes the upgrade of an installed etcd, which a reboot of one host may have begun.
        let impact = try await coordinator.checkRestart(
            view, overrides: options.overrides, only: only, allowsMixedServers: current.installedBinary != nil, isResuming: isResuming)
        return Proposal(impact: impact)
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        [
            .unlisted {
                let members = await operation.probeMembers().members
                let done = operation.hosts(past: "restart").filter { members[$0]?.isHealthy == true }
                if !done.isEmpty { operation.console.log("already restarted: \(done.joined(separator: ", "))") }
                // The release of an artifact is only reinstalled from this machine's own file.
                let hasRelease = operation.inventory.artifact == operation.coordinator.inventory.artifact
                let names = Set(only.map { [$0] } ?? operation.voters).subtracting(done)
                try await MemberRestarter(operation).roll(names, into: hasRelease ? .inventory : .unchanged)
            }
        ]
    }
}
