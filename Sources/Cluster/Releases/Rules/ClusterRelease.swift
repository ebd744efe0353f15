// Which release a cluster runs (ADR 50).

import Advice
import AgentProtocol
import Inventory

extension ClusterRecord {
    /// The release that members get. Nil if that is up to the inventory or the hosts' packages, as it is when the inventory has been
    /// changed to name another one. Self-healing never installs another one.
    package func release(for inventory: Inventory) -> ArtifactManifest? {
        #if PLANTED_DEFECTS
            if PlantedDefect.joinOnOwnPackage.isPlanted, openOperation?.kind == "apply" { return nil }
        #endif
        guard activeMembership != nil, inventory.installedBinary == nil, release?.engine == inventory.engine.name,
            inventory.releaseSettings.isEmpty || inventory.releaseSettings == releaseSettings || openOperation?.maintenance != nil
        else { return nil }
        return release
    }

    package var releases: [ArtifactManifest] { [release, previousRelease].compactMap(\.self) }

    /// No rollback returns to a release that was rolled back, or to another engine.
    package mutating func setRelease(_ new: ArtifactManifest?, under inventory: Inventory, isRollback: Bool) {
        if new != release { previousRelease = isRollback || new?.engine != release?.engine ? nil : release }
        release = new
        releaseSettings = new == nil ? "" : inventory.releaseSettings
    }
}

extension Inventory {
    fileprivate var releaseSettings: String { [artifact.file, artifact.sha256, version].compactMap(\.self).joined(separator: " ") }
}

extension ClusterView {
    /// The release that most voters are started with. One host's word is not enough, because the others would run what it names.
    package var releaseOfMostVoters: ArtifactManifest? {
        let reported = (ledger?.voters ?? []).map { voter in
            agents[voter.name].flatMap { agent in agent.releases.first { $0.name == agent.activeRelease } }
                .flatMap { ArtifactManifest($0.manifest) }
        }
        return reported.compactMap(\.self).first { one in reported.isMajority { $0 == one } }
    }

    /// Nil if there is nothing to return to. An unfinished upgrade is undone, and an unfinished rollback is completed.
    package var rollbackTarget: ArtifactManifest? {
        guard let record = record?.content else { return nil }
        let known = record.releases.map(\.directoryName) + [""]
        let used = (ledger?.members ?? []).compactMap { agents[$0.name] }.flatMap { [$0.activeRelease, $0.runningRelease] }
        return used.allSatisfy(known.contains) ? record.previousRelease : record.release
    }

    /// The name of the release that all members should run. Nil during an operation, which may be changing it.
    package var settledRelease: String? {
        guard let record = record?.content, record.openOperation == nil else { return nil }
        return record.release(for: record.inventory.inventory)?.directoryName
    }

    package var unhealthyVoters: [String] { (ledger?.voters ?? []).map(\.name).filter { members[$0]?.isHealthy != true } }

    /// Whether another release cannot be rolled out one member at a time, as when the current one crashes on all of them.
    package var needsJointRestart: Bool { unhealthyVoters.count > 1 }

    /// Replicas meet the same defect of a release at the same time, whereas the faults of hosts are independent.
    package var crashingVoters: [String] {
        unhealthyVoters.filter { agents[$0]?.has(.restarts) == true && dataOwner(on: $0) == .currentMember }
    }

    /// Their servers have been started on their own data, but have hung or given up.
    private var unresponsiveVoters: [String] {
        unhealthyVoters.filter { host in
            guard let member = members[host], member.facts == nil, !member.isRejected, let unit = agents[host]?.unit else { return false }
            return unit.active != "inactive" && dataOwner(on: host) == .currentMember
        }
    }

    /// Such an outage is ended without the hosts that are down.
    package var hasNoServingMember: Bool { !members.values.contains(where: \.isHealthy) }

    /// Whether the cluster is down, and another release may bring it back.
    package var isStoppedByCrashes: Bool { !crashingVoters.isEmpty && hasNoServingMember }

    var suspectedRelease: Symptom? {
        guard record?.openOperation == nil else { return nil }
        guard let first = crashingVoters.first else {
            guard hasNoServingMember, rollbackTarget != nil, let first = unresponsiveVoters.first else { return nil }
            let text = "if the servers on \(unresponsiveVoters.joined(separator: ", ")) stay unresponsive because of the release"
            return Symptom(.advice, on: first, .healthy, text, [.rollBack])
        }
        if crashingVoters.count == 1, let previous = record?.previousRelease?.directoryName, agents[first]?.activeRelease == previous {
            let text = "an aborted rollback has left \(first) on \(previous). To give it the cluster's release"
            return Symptom(.advice, on: first, .healthy, text, [.restart(host: first)])
        }
        // A rollback does nothing for a member that has followed it already.
        let canRollBack = rollbackTarget.map { target in crashingVoters.contains { agents[$0]?.activeRelease != target.directoryName } }
        let isUnfinished = rollbackTarget != nil && rollbackTarget == record?.release
        guard crashingVoters.count > 1 || isUnfinished || hasNoServingMember && rollbackTarget != nil else { return nil }
        let text = "if the release is the cause of the crashes on \(crashingVoters.joined(separator: ", "))"
        return Symptom(.advice, on: first, .healthy, text, [canRollBack == true ? .rollBack : .upgradeToBinary])
    }

    package func hosts(with release: ArtifactManifest) -> [String] {
        agents.filter { $0.value.releases.contains { $0.sha256 == release.sha256 && $0.problem.isEmpty } }.keys.sorted()
    }
}
