// The short procedures, and the list of all that `covey op resume` can continue.

import Advice
import AgentProtocol
import Inventory
import Planner

package enum ProcedureRegistry {
    package static let all: [any Procedure.Type] = [
        ApplyProcedure.self, RollingRestart.self, MoveLeaderProcedure.self, CertificateRenewal.self, CADistribution.self,
        UpgradeProcedure.self,
        RollbackProcedure.self, UpgradeFinalization.self, EngineMigration.self, AdoptionProcedure.self, DisasterRecovery.self,
        HostEviction.self, ClusterDecommission.self, HostDrain.self, HostReboot.self,
    ]
}

extension Coordinator {
    /// Runs the safety checks of an operation that restarts members, and returns its impact. `inventory` defaults to the one in effect.
    package func checkRestart(
        _ view: ClusterView, inventory: Inventory? = nil, checks: [SafetyCheck] = SafetyCheck.rolling, overrides: SafetyCheckOverrides,
        only: String? = nil, isResuming: Bool
    ) async throws(OperationError) -> Impact {
        let ledger = try checking { try view.activeMembership() }
        let inventory = inventory ?? view.record?.inventory.inventory ?? self.inventory
        let context = SafetyCheckContext(inventory: inventory, ledger: ledger, restarting: only, isResuming: isResuming, checks: checks)
        try await SafetyChecker(self).run(context, overrides, view)
        var impact = Impact.restarting(among: ledger.voters.count)
        let ids = ledger.voters.map(\.memberID)
        impact.tolerance = max(0, min(impact.tolerance ?? 0, view.tolerance(of: ids)))
        return impact
    }
}

/// `covey restart`: restarts the members one by one, followers first and the leader last.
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
        return Proposal(impact: try await coordinator.checkRestart(view, overrides: options.overrides, only: only, isResuming: isResuming))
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

/// `covey member move-leader`.
package struct MoveLeaderProcedure: Procedure {
    package static let kind = "move-leader"
    package let arguments: [String]
    package let options: OperationOptions

    package init(to target: String, _ overrides: SafetyCheckOverrides) { self.init([target], OperationOptions(overrides)) }
    package init(_ arguments: [String], _ options: OperationOptions) { (self.arguments, self.options) = (arguments, options) }

    /// The member that is named, or the healthy follower with the most data. Nil if the named one already leads.
    package static func successor(_ wanted: String, _ ledger: Ledger, _ view: ClusterView) throws(OperationError) -> String? {
        let voters = ledger.voters.map(\.name)
        let healthy = voters.filter { view.members[$0]?.isHealthy == true }
        if wanted.isEmpty {
            func applied(_ name: String) -> UInt64 { view.members[name]?.facts?.appliedIndex ?? 0 }
            guard let best = healthy.filter({ $0 != view.leader }).max(by: { (applied($0), $1) < (applied($1), $0) }) else {
                throw OperationError(.refused, text: "there is no other healthy voter to transfer leadership to")
            }
            return best
        }
        guard voters.contains(wanted) else {
            throw OperationError(
                .usage, text: "\(wanted) is not a member of \(ledger.cluster); members: \(voters.joined(separator: ", "))")
        }
        guard healthy.contains(wanted) else {
            throw OperationError(.refused, text: "\(wanted) is not a healthy voter. See: \(Remedy.show(.status))")
        }
        return view.leader == wanted ? nil : wanted
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        if !isResuming { _ = try await coordinator.checkRestart(view, overrides: options.overrides, isResuming: false) }
        return Proposal()
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let target = arguments.first ?? ""
        return [
            .unlisted {
                guard let leader = await operation.probeMembers().leader else {
                    throw OperationError(.stopped, text: "the cluster has no leader")
                }
                if leader != target {
                    try await LeadershipTransfer(operation).transfer(from: leader, to: target, "\(target) has not become the leader") {
                        $0 == target
                    }
                }
                operation.console.log("\(target) is now the leader (previously \(leader))")
            }
        ]
    }
}

/// `covey certs renew` and `covey certs repair`: new keys and certificates, host by host and without a restart. It needs no Raft quorum.
package struct CertificateRenewal: Procedure {
    package static let kind = "certs"
    /// The names of members.
    package let arguments: [String]

    package init(_ hosts: [String], _ options: OperationOptions = OperationOptions()) { arguments = hosts }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let inventory = view.record?.inventory.inventory ?? coordinator.inventory
        try CertificateProvisioner.checkCanProvision(arguments, inventory, view, coordinator.environment)
        return Proposal()
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let provisioner = CertificateProvisioner(operation)
        let renewals = arguments.map { host in
            Phase("renew \(host)", "the member presents the new certificate") {
                try await provisioner.provision([host], isForced: true)
                try await provisioner.updateOwnCABundles(on: host)
                try await provisioner.verifyServedCertificates(host)
            }
        }
        return renewals + [.unlisted { try await provisioner.updateIntermediatesOfSpares() }]
    }
}

/// `covey certs distribute-cas`: gives every host of the inventory, including the spares, its intermediate CAs, so that agents can
/// bootstrap the
/// cluster and add members without an operator.
package struct CADistribution: Procedure {
    package static let kind = "ca"
    package let arguments = ["distribute"]

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        try coordinator.checking { try ChangePlanner.checkInventoryIsCurrent(coordinator.inventory, view.record?.content) }
        try coordinator.checking { for host in coordinator.inventory.hosts { try view.checkAddress(of: host) } }
        var proposal = Proposal(target: coordinator.document)
        proposal.change = { if $0.membership == nil { $0.inventory = $0.target } }
        return proposal
    }

    package func phases(_ operation: OpenOperation) async -> [Phase] {
        // A host that has died and was replaced stays in the inventory as a spare.
        let view = await operation.observe(.hosts)
        let skipped = operation.inventory.hosts.filter { $0.role == .spare && view.agents[$0.name] == nil }
        for host in skipped { operation.console.log(host.name, "! this spare is unreachable, and gets no intermediate CAs") }
        return operation.inventory.hosts.filter { !skipped.contains($0) }.map { host in
            Phase("intermediate CAs of \(host.name)", "constrained to its own names") {
                try await CertificateProvisioner(operation).installIntermediates([host.name])
            }
        }
    }
}

/// An operation that consists of one change to the record, such as a pause or a revocation.
package struct RecordUpdate: Procedure {
    package static let kind = "update"
    package let arguments: [String]
    private let change: @Sendable (inout ClusterRecord) -> Void
    private let isEmergency: Bool

    /// `words` describe the change in the audit log. An emergency update ends an open operation instead of being refused.
    package init(_ words: [String], isEmergency: Bool = false, _ change: @escaping @Sendable (inout ClusterRecord) -> Void) {
        (arguments, self.isEmergency, self.change) = (words, isEmergency, change)
    }

    package init(_ arguments: [String], _ options: OperationOptions) { self.init(arguments) { _ in } }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) -> Proposal {
        var proposal = Proposal()
        (proposal.ignoresPause, proposal.isEmergency, proposal.change) = (true, isEmergency, change)
        return proposal
    }

    package func phases(_ operation: OpenOperation) -> [Phase] { [] }
}

/// `covey decommission`: ends the timeline, and quarantines the data on every reachable host.
package struct ClusterDecommission: Procedure {
    package static let kind = "decommission"

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        if isResuming { return Proposal() }
        let members = try coordinator.checking { try view.activeMembership() }.members.map(\.name)
        try view.record?.inventory.inventory.refuseToStop(members)
        var proposal = Proposal(impact: .endingTimelines(view, clearing: members))
        let revision = view.members.values.filter(\.isHealthy).compactMap(\.facts?.revision).min() ?? 0
        (proposal.requiresAllHosts, proposal.change) = (true, { $0.raiseRevisionFloor(to: revision) })
        return proposal
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let hosts = operation.record.hosts.map(\.name).filter { operation.record.allows(.quarantine(host: $0)) }
        return [
            Phase("timeline", "the members can never start again") {
                try await operation.commit { record in if let timeline = record.membership?.timeline { record.end(timeline) } }
            }
        ]
            + hosts.map { host in
                Phase("stop \(host)", "stopped, and its data quarantined") { try await HostSteps(operation).clear(host, reason: "retired") }
            }
    }
}

/// The last part of `covey adopt`: records a running etcd cluster whose hosts have been enrolled. No member is stopped or changed.
package struct AdoptionProcedure: Procedure {
    package static let kind = "adopt"

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        try coordinator.checking { try ChangePlanner.checkInventoryIsCurrent(coordinator.inventory, view.record?.content) }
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
