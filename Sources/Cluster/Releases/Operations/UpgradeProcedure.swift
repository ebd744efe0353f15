// `covey upgrade`, `covey release rollback` and `covey release finalize`: give the cluster another release. The old one can be restored
// until the upgrade is finalized, which lets the members write their data in the newest format.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct UpgradeProcedure: Procedure {
    package static let kind = "upgrade"
    package private(set) var options: OperationOptions
    private var binary: LocalRelease?

    /// `canary` is how long the first member is observed, in seconds. Without `binary`, the inventory or the hosts' packages decide.
    package init(to binary: LocalRelease? = nil, canary: Int64, _ overrides: SafetyCheckOverrides) {
        self.binary = binary
        options = OperationOptions(overrides)
        options.canarySeconds = canary
        options.release = binary?.manifestText ?? []
    }

    package init(_ arguments: [String], _ options: OperationOptions) { self.options = options }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let target = isResuming ? view.record?.target ?? coordinator.document : coordinator.document
        if !isResuming { try coordinator.checkFileIsCurrent() }
        try coordinator.checking { try view.checkEngine(of: target.inventory, on: view.agents.keys.sorted()) }
        if !isResuming { try coordinator.checkFileChanges(only: ["spec.server.artifact", "spec.server.version"], view) }
        for host in target.inventory.voters {
            guard target.inventory.artifact.file != nil, let unit = target.inventory.adoptedUnit(of: host.name) else { continue }
            throw OperationError(
                .refused,
                text: "UNIT: \(unit) on \(host.name) would not run spec.server.artifact.file.\nLeave that out, upgrade the etcd that the "
                    + "units start, and run: \(Remedy.restart(host: nil).command(file: coordinator.file))")
        }
        // Mixed versions are expected in a partly completed upgrade.
        let isBegun = isResuming || Set((view.ledger?.voters ?? []).compactMap { view.agents[$0.name]?.runningRelease }).count > 1
        let checks = SafetyCheck.change.filter { !isBegun || $0 != .version }
        // The checks would refuse the fix for a release that has taken the cluster down.
        let isOverridden = view.hasNoServingMember && options.overrides.checks.contains(SafetyCheck.quorum.rawValue)
        if view.isStoppedByCrashes || view.crashingVoters.count > 1 || isOverridden {
            coordinator.agents.exclude(view.unreachable.keys)
            return Proposal(impact: Impact(losses: [.outage], tolerance: 0), target: target)
        }
        var impact = try await coordinator.checkRestart(
            view, inventory: target.inventory, checks: checks, overrides: options.overrides, isResuming: isResuming)
        if view.needsJointRestart { impact.losses = [.outage] }
        return Proposal(impact: impact, target: target)
    }

    package func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase] {
        if !operation.isResumed { try await ReleaseDistributor(operation).recordIfUnknown() }
        let releases = try await install(operation)
        let agents = await operation.observe(.hosts).agents
        let behind = Set(Self.hosts(operation).filter { agents[$0]?.runningRelease != releases[$0] ?? "" })
        let changed = operation.hosts(past: "activate").filter { !behind.contains($0) }
        let canary = Duration.seconds(options.canarySeconds)
        let names = Set(releases.values).sorted().joined(separator: ", ")
        let (restarter, soak) = (MemberRestarter(operation), operation.environment.soak)
        return [
            // A member whose canary period was interrupted completes it before the next one is touched.
            .unlisted { if let last = changed.last { try await restarter.resumeCanary(last, for: changed.count > 1 ? soak : canary) } },
            .unlisted {
                let restart = Remedy.restart(host: nil).command(file: operation.coordinator.file)
                let current = names.isEmpty ? "its host's etcd. After installing another one, run: \(restart)" : names
                guard !behind.isEmpty else { return operation.console.log("every member already runs \(current)") }
                try await restarter.roll(behind, into: .staged(releases, canary: changed.isEmpty ? canary : soak))
            },
            .unlisted {
                try await ReleaseDistributor(operation).record(under: operation.inventory)
                let isFileNew = operation.record.inventory.inventory.digest != operation.inventory.digest
                if isFileNew { try await HostSteps(operation).publish() }
                try await AgentReplacer(operation).replaceAll()
                if Set(releases.values).count > 1 {
                    operation.console.log(
                        "! the members run different builds (\(names)). Unless their architectures differ, install the same package on "
                            + "each host, and run again: \(Remedy.upgrade)")
                }
                if behind.isEmpty, changed.isEmpty { return }
                operation.console.log("to revert: \(Remedy.rollBack). To make the upgrade permanent: \(Remedy.finalize)")
            },
        ]
    }

    /// An outage is ended without the hosts that are down.
    private static func hosts(_ operation: OpenOperation) -> [String] {
        operation.voters.filter { !operation.agents.excluded.contains($0) }
    }

    /// Returns the name of the release by host.
    private func install(_ operation: OpenOperation) async throws(OperationError) -> [String: String] {
        let distributor = ReleaseDistributor(operation)
        let hosts = Self.hosts(operation)
        if let binary { return try await distributor.install(binary, on: hosts) }
        guard let chosen = ArtifactManifest(options.release) else {
            return try await distributor.install(try operation.coordinator.artifact(of: operation.inventory), on: hosts)
        }
        guard try await distributor.copy(chosen, to: hosts) else {
            throw OperationError(
                text: "no host has received \(chosen.directoryName), so the upgrade has to start again", cause: .stepFailed)
        }
        return Dictionary(uniqueKeysWithValues: hosts.map { ($0, chosen.directoryName) })
    }

    package var completionOfAbort: Remedy { .rollBack }

    /// Members that this operation has switched get their old release back.
    package func abort(_ operation: OpenOperation) async throws(OperationError) {
        try await RollbackProcedure.rollBack(try await operation.agents.previousReleases(operation.hosts(past: "activate")), operation)
    }
}

package struct RollbackProcedure: Procedure {
    package static let kind = "rollback"
    package let options: OperationOptions
    package var arguments: [String] { options.rollbacks.map(\.host) }

    private static let noTarget = OperationError(
        .refused,
        text: "there is nothing to roll back: the last upgrade is finalized or already undone. To choose a release: "
            + Remedy.upgradeToBinary.description)

    package init(planningWith coordinator: Coordinator) async throws(OperationError) {
        let view = await coordinator.reader.observe(.health)
        let members = try coordinator.checking { try view.activeMembership() }.members.map(\.name)
            .filter { view.agents[$0] != nil || !view.hasNoServingMember }
        if let target = view.rollbackTarget {
            coordinator.console.show("The cluster returns to \(target.directoryName).\n")
            options = OperationOptions(rollbacks: members.map { .init(host: $0, release: target.directoryName) }, release: target.bytes)
            return
        }
        guard view.record?.release == nil || Set(members.compactMap { view.agents[$0]?.activeRelease }).count > 1 else {
            throw Self.noTarget
        }
        // Agents of release 0.1 do not tell enough for a release to be recorded, but each knows its member's previous one.
        let previous = try await coordinator.agents.previousReleases(members)
        // An unfinished upgrade has left some members as they were. Their previous release is that of an earlier upgrade.
        let upgraded = previous.filter { _, release in members.contains { view.agents[$0]?.activeRelease == release } }
        let reverted = upgraded.isEmpty ? previous : upgraded
        let former = reverted.sorted { $0.key < $1.key }.map { AgentPB.HostRelease(host: $0.key, release: $0.value) }
        guard !former.isEmpty else { throw Self.noTarget }
        let results = Set(members.compactMap { reverted[$0] ?? view.agents[$0]?.activeRelease }).subtracting([""])
        guard results.count == 1 else {
            throw OperationError(
                .refused,
                text: "a rollback would leave the members on different releases: \(results.sorted().joined(separator: ", ")). Nothing was "
                    + "changed.\nName the binary that you want in spec.server.artifact, and run: \(Remedy.upgrade)")
        }
        options = OperationOptions(rollbacks: former)
    }

    package init(_ arguments: [String], _ options: OperationOptions) { self.options = options }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let voters = try coordinator.checking { try view.activeMembership() }.voters
        if let host = arguments.first(where: { view.agents[$0] == nil }) {
            let refusal = Refusal(
                "AGENTS", "the agent on \(host) is unreachable, so its member cannot be rolled back",
                "Start it. If the host is lost, replace it as the status advises", .startAgent(host: host, unit: view.instance.unit),
                .show(.status))
            throw OperationError(refusal, file: coordinator.file)
        }
        let losses = view.needsJointRestart ? [.outage] : Impact.restarting(among: voters.count).losses
        return Proposal(impact: Impact(losses: losses, tolerance: 0))
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let former = Dictionary(options.rollbacks.map { ($0.host, $0.release) }) { first, _ in first }
        let copying = Phase.unlisted {
            // Members that have joined since the upgrade never had it.
            guard let target = ArtifactManifest(options.release), try await !ReleaseDistributor(operation).copy(target, to: arguments)
            else { return }
            throw OperationError(.refused, text: "no reachable host has \(target.directoryName). Name its file: \(Remedy.upgradeToBinary)")
        }
        return [copying, .unlisted { try await Self.rollBack(former, operation) }]
    }

    package var completionOfAbort: Remedy { .show(.status) }

    /// Until a member has served with the earlier release, the cluster keeps its own, and the members that were switched get it back.
    package func abort(_ operation: OpenOperation) async throws(OperationError) {
        guard let target = ArtifactManifest(options.release), let kept = operation.record.release, kept != target else { return }
        let switched = operation.hosts(past: "activate")
        let view = await operation.observe(.hosts)
        let withData = switched.filter { view.dataOwner(on: $0) == .currentMember }
        for host in switched where !withData.contains(host) {
            try await ReleaseDistributor(operation).activate(kept.directoryName, on: host)
        }
        guard !withData.isEmpty else { return }
        let releases = Dictionary(withData.map { ($0, kept.directoryName) }) { first, _ in first }
        try await MemberRestarter(operation).roll(Set(withData), into: .previous(releases))
    }

    /// Afterwards these members have no previous release.
    static func rollBack(_ former: [String: String], _ operation: OpenOperation) async throws(OperationError) {
        let agents = await operation.observe(.hosts).agents
        let behind = Set(former.filter { agents[$0.key]?.runningRelease != $0.value }.keys)
        if !behind.isEmpty { try await MemberRestarter(operation).roll(behind, into: .previous(former)) }
        for (name, release) in former.sorted(by: { $0.key < $1.key }) {
            // A member may have been switched, but not restarted yet.
            if !behind.contains(name) { try await ReleaseDistributor(operation).activate(release, on: name) }
            try await ReleaseDistributor(operation).setRollbackTarget(nil, on: name)
        }
        guard !former.isEmpty else { return }
        try await ReleaseDistributor(operation).record(under: operation.record.inventory.inventory, isRollback: true)
        try await AgentReplacer(operation).replaceAll()
    }
}

package struct UpgradeFinalization: Procedure {
    package static let kind = "finalize"

    package init() {}
    package init(_ arguments: [String], _ options: OperationOptions) {}

    package func phases(_ operation: OpenOperation) async -> [Phase] {
        let (agents, voters) = (operation.agents, operation.voters)
        let formats = await voters.concurrentMap { await agents.storageFormat(of: $0) }
        // The format is raised only if every member reports that it can write the new one. etcd has none.
        let newest = formats.contains(nil) ? nil : formats.compactMap { $0?.newest }.min()
        // Rollback is disabled first, because an older release would refuse data in the new format.
        let disabling = Phase("disable rollback", "rollback targets removed") {
            try await operation.commit { $0.previousRelease = nil }
            for name in voters { try await ReleaseDistributor(operation).setRollbackTarget(nil, on: name) }
        }
        guard let newest else { return [disabling] }
        return [disabling]
            + voters.map { name in
                Phase("storage format of \(name)", "\(newest)") {
                    try await HostSteps(operation).changeCluster(.raiseStorageFormat, "storage-format", on: name, format: newest)
                }
            }
    }
}
