// Carries out one `MaintenanceAction` under the lock. Everything follows from the record and from observations, so it can be repeated.

import AgentProtocol
import Formats
import Inventory
import Protobuf
import Rules

package struct MaintenanceSteps: Sendable {
    private let operation: OpenOperation
    private var members: MembershipChanger { MembershipChanger(operation) }
    private var inventory: Inventory { operation.inventory }

    /// For a compaction or a defragmentation.
    private var timeoutSeconds: Int { operation.storeTimeout(seconds: 1_800) }

    /// The operation is closed even after a failure. Only that of a reboot stays open, until the host is back.
    package static func run(_ action: MaintenanceAction, _ coordinator: Coordinator, _ view: ClusterView) async throws(OperationError) {
        if case .replace(let hosts?) = action, let ledger = view.ledger {
            coordinator.agents.exclude(view.unreachable.keys)
            let dead = ledger.members.map(\.name).filter { view.members[$0]?.isHealthy != true }
            if hosts.new != hosts.old {
                try await coordinator.checkCanStartMembers(on: [hosts.new], coordinator.inventory)
                let staying = ledger.members.map(\.name).filter { !dead.contains($0) && $0 != hosts.old && view.agents[$0] != nil }
                try await coordinator.checkCanJoin(hosts.new, members: staying)
            }
            let context = SafetyCheckContext(
                inventory: coordinator.inventory, ledger: ledger, joining: [hosts.new], leaving: dead,
                checks: [.quorum, .hash, .disk, .version])
            try await SafetyChecker(coordinator).run(context, SafetyCheckOverrides(), view)
        }
        let operation = try await coordinator.begin(action, view)
        let phases = Self(operation: operation).phases(action, view)
        do throws(OperationError) {
            try await operation.withHeartbeats { () async throws(OperationError) in try await operation.run(phases) }
        } catch {
            do throws(OperationError) { try await operation.close("aborted", error.text) } catch let second {
                operation.console.log("\(operation.id) stays open for now: \(second.text)")
            }
            throw error
        }
        if !action.isReboot { try await operation.close("done", "") }
    }

    private func phases(_ action: MaintenanceAction, _ view: ClusterView) -> [Phase] {
        switch action {
        case .replace(let hosts):
            let decision = hosts.map { hosts in
                Phase("prepare \(hosts.new)", "it takes the place of \(hosts.old)") { try await decide(hosts) }
            }
            return [decision].compactMap(\.self) + [
                Phase("remove dead members", outcome: members.summary) { try await removeLeaving() },
                Phase("add new members", outcome: members.summary) { try await addJoining() },
            ]
        case .space(let host?): return [defragmentation(of: host)]
        case .space(nil): return phasesToClearNoSpace(view)
        case .reboot(let host):
            return [Phase("release \(host)", "it may reboot") { try await MemberRestarter(operation).prepareToStop(host) }]
        case .leader(let host): return MoveLeaderProcedure(to: host, SafetyCheckOverrides()).phases(operation)
        }
    }

    // MARK: Replacement

    private func decide(_ hosts: Replacement) async throws {
        if hosts.new != hosts.old {
            try await prepare(hosts.new)
            try await operation.checkIsAccepted(hosts.new, ignoring: [hosts.old])
        }
        // The hosts' votes are a few seconds old, and the member may just have returned.
        let id = operation.record.membership?.member(named: hosts.old)?.memberID ?? 0
        let view = await operation.probeMembers(isDetailed: true)
        if let old = view.members[hosts.old], old.isHealthy || old.isUnknown && !view.hosts(connectedTo: id).isEmpty {
            throw OperationError(text: "\(hosts.old) has returned")
        }
        let decided = try hosts.applied(to: operation.record, at: operation.runtime.now)
        try await operation.commit { $0 = decided }
    }

    private func prepare(_ host: String) async throws(OperationError) {
        try await CertificateProvisioner(operation).provision([host])
        if await !operation.observe().hasCurrentRelease(host) { try await ReleaseDistributor(operation).stageAndActivate([host]) }
    }

    private func removeLeaving() async throws(OperationError) {
        for member in operation.record.membership?.members ?? [] where member.isLeaving {
            try await members.remove(member.name, id: member.memberID, tolerance: 0)
        }
        // An earlier attempt may have added a spare as a learner, which was replaced before that was recorded.
        let spares = inventory.hosts.filter { $0.role == .spare }.map(\.peerURL)
        for learner in await operation.probeMembers(isDetailed: true).agreedMembers ?? []
        where learner.isLearner && learner.name.isEmpty && spares.contains(learner.peerUrl) {
            try await members.remove(hex16(learner.id), id: learner.id, tolerance: 0)
        }
    }

    private func addJoining() async throws(OperationError) {
        let (hosts, view) = (HostSteps(operation), await operation.probeMembers(isDetailed: true))
        let connected = Set(view.members.values.filter(\.isHealthy).flatMap { $0.peers ?? [] })
        if let missing = operation.record.membership?.voters.first(where: { !connected.contains($0.memberID) }) {
            throw OperationError(text: "no member can be added while \(missing.name) is missing")
        }
        for name in operation.record.joining where !operation.voters.contains(name) {
            if operation.record.membership?.member(named: name) == nil { try await hosts.clear(name, reason: "returned") }
            try await prepare(name)
            try await members.add(name, tolerance: 0)
        }
        // This comes first, because nothing is repeated after the publication.
        try await hosts.render(await hosts.configurable(operation.voters))
        try await hosts.publish()
    }

    // MARK: Space

    private func phasesToClearNoSpace(_ view: ClusterView) -> [Phase] {
        let healthy = operation.voters.filter { view.members[$0]?.isHealthy == true }
        let ordered = healthy.filter { $0 != view.leader } + healthy.filter { $0 == view.leader }
        let first = ordered.first ?? ""
        let compaction = Phase("compact", "the history is discarded") {
            try await HostSteps(operation).changeCluster(.compact, "compact", on: first, seconds: timeoutSeconds)
        }

        var phases = inventory.compaction == .off ? [] : [compaction]
        if inventory.engine == .covey {
            phases.append(.unlisted { try await waitUntilDataFits(ordered) })
            phases += ordered.map(defragmentation)
        } else {
            // etcd counts freed pages as in use until its next write, which the alarm prevents. Only a defragmented member shows its size.
            phases += [defragmentation(of: first), .unlisted { try await waitUntilDataFits([first]) }]
            phases += ordered.dropFirst().map(defragmentation)
        }
        phases.append(
            Phase("clear the alarm", "writes are accepted") {
                try await HostSteps(operation).changeCluster(.clearNoSpace, "alarm-disarm", on: first)
            })
        return phases
    }

    /// The members compact in the background. The margin keeps the alarm from returning at once.
    private func waitUntilDataFits(_ hosts: [String]) async throws(OperationError) {
        let (quota, setting) = try await smallestQuota()
        let advice =
            inventory.compaction == .off
            ? "spec.tuning.autoCompaction is off, so the history was kept. Compact it" : "it still does after a compaction. Delete keys"
        do throws(OperationError) {
            // The first member has finished its compaction, so only the others can need long.
            for (group, seconds) in [(hosts.prefix(1), 15), (hosts[...], operation.storeTimeout(seconds: 15))] {
                try await operation.wait(seconds: inventory.compaction == .off ? 0 : seconds, "the store has not shrunk") {
                    let members = await operation.probeMembers().members
                    return group.allSatisfy { members[$0]?.facts?.storeBytesInUse ?? .max < quota / 10 * 9 }
                }
            }
        } catch {
            throw OperationError(.refused, text: "the data takes over 90 % of the quota, and \(advice), or raise \(setting)")
        }
    }

    /// An adopted unit has a quota of its own, which the inventory does not change.
    private func smallestQuota() async throws(OperationError) -> (bytes: Int64, setting: String) {
        var smallest = (bytes: inventory.quotaBytes, setting: "spec.storage.quota")
        let members = await operation.probeMembers().members
        for host in operation.voters where inventory.adoptedUnit(of: host) != nil && members[host]?.isHealthy == true {
            let own = Int64(MemberCounters(try await operation.agents.memberPage("/metrics", of: host))?.quotaBytes ?? 0)
            if own > 0, own < smallest.bytes { smallest = (own, "--quota-backend-bytes in the adopted unit on \(host)") }
        }
        return smallest
    }

    private func defragmentation(of host: String) -> Phase {
        Phase("defragment \(host)", "its free space is returned") {
            if inventory.engine != .covey { try await MemberRestarter(operation).prepareToStop(host) }
            try await HostSteps(operation).changeCluster(.defragment, "defragment", on: host, seconds: timeoutSeconds)
            try await HostSteps(operation).waitUntilHealthy(host)
        }
    }
}
