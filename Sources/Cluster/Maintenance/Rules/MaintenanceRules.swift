// Decides what maintenance one voter's agent should start, from one observation (ADR 33).

import Advice
import AgentProtocol
import Inventory

package struct MaintenanceRules: Sendable {
    package enum Decision: Sendable, Equatable {
        case start(MaintenanceAction)
        /// It will happen without an operator.
        case waiting(String)
        case needsOperator(String)
    }

    private let host: String
    private let view: ClusterView
    private let record: ClusterRecord
    private var inventory: Inventory { record.inventory.inventory }
    private var own: MemberView? { view.members[host] }

    /// Nil unless the host has a voter of a cluster that is open to clients.
    package init?(host: String, _ view: ClusterView) {
        guard let record = view.record?.content, let membership = record.activeMembership, !membership.isClosed,
            membership.member(named: host)?.wasStarted == true
        else { return nil }
        (self.host, self.view, self.record) = (host, view, record)
    }

    /// Whether the own member's report alone suggests work. The decisions below need a full view.
    package func mayHaveWork(wall: Int64) -> Bool {
        record.pauseReason.isEmpty && (isLeaderMisplaced || isFull || shouldDefragment(wall: wall))
    }

    /// The most urgent first. After failed `attempts`, another spare is tried.
    package func decisions(_ detector: FailureDetector, attempts: Int, at now: Duration, wall: Int64) -> [Decision] {
        guard record.pauseReason.isEmpty, own?.isHealthy == true, view.forks.isEmpty else { return [] }
        return replacements(detector, attempts, now, wall: wall) + [space(wall: wall), leader()].compactMap(\.self)
    }

    // MARK: Replacement

    private func replacements(_ detector: FailureDetector, _ attempts: Int, _ now: Duration, wall: Int64) -> [Decision] {
        guard inventory.maintenance.replacesMembers else { return [] }
        guard record.membership?.isMigrating != true else { return [.needsOperator("no member is replaced during a migration")] }
        var found = detector.suspects.map { name -> Decision in
            // No member can be added while another one is missing, so a removal would only take away a voter that may return.
            guard detector.suspects.allSatisfy({ detector.graceLeft(of: $0, record, at: now) == .zero }) else {
                return .waiting(HealthProblem.pendingReplacement(of: name))
            }
            // The host may return, whereas a replacement would cut these off for good.
            let applications = Applications(view, now: wall)
            let dependent = applications?.dependingOn(name, missing: detector.suspects).first
            let connector = applications?.connectors(missingForMoreThan: detector.absence(of: name), besides: name).first
            let candidates = candidates(for: name).filter { dependent == nil && connector == nil || $0 == name }
            if let connector, candidates.isEmpty {
                return .needsOperator("\(name) is dead, and is not replaced: the connector of \(connector) reaches no other member")
            }
            if let dependent, candidates.isEmpty {
                let update = Remedy.printEndpoints(application: dependent)
                return .needsOperator(
                    "\(name) is dead, and is not replaced: it may be the last endpoint of \(dependent). First update it: \(update)")
            }
            let reason =
                record.drained.first.map { "\($0) is drained" }
                ?? (candidates.isEmpty ? whyNoSpare : detector.objection(toReplacing: name, record, at: now))
            if let reason { return .needsOperator("\(name) is dead, and is not replaced: \(reason)") }
            return .start(.replace(Replacement(old: name, new: candidates[attempts / 3 % candidates.count])))
        }
        let hasLeaving = record.membership?.members.contains(where: \.isLeaving) == true
        let isReady = detector.suspects.allSatisfy { record.joining.contains($0) && view.canJoin($0) }
        if !record.joining.isEmpty, hasLeaving || isReady { found.append(.start(.replace(nil))) }
        // A host that reaches few of the voters' agents learns nothing from not reaching the spares.
        let isConnected = inventory.voters.isMajority { view.agents[$0.name] != nil }
        if found.isEmpty, view.leader == host, isConnected, !spares.contains(where: { view.canJoin($0.name) }) {
            found.append(.needsOperator("the next dead member cannot be replaced: \(whyNoSpare)"))
        }
        return found
    }

    private var spares: [Inventory.Host] {
        inventory.hosts.filter { $0.role == .spare && record.membership?.member(named: $0.name) == nil }
    }

    private var whyNoSpare: String {
        let reasons = spares.map { "\($0.name): \(view.obstacle(toJoining: $0.name) ?? "ready"); " }.joined()
        return "no spare is ready (\(reasons)add one with role: spare, and run \(Remedy.apply))"
    }

    /// The host itself if only its data is lost, and then the spares: those in the emptiest zone first, and unused ones before others.
    private func candidates(for dead: String) -> [String] {
        func rank(_ spare: Inventory.Host) -> (Int, Int, String) {
            let neighbors = inventory.voters.count { $0.name != dead && ($0.zone == spare.zone || spare.zone == nil) }
            return (neighbors, view.agents[spare.name]?.hasData == true ? 1 : 0, spare.name)
        }
        let isRebuilt = view.hasLostData(dead) && (!record.joining.contains(dead) || !spares.contains { view.canJoin($0.name) })
        return ((isRebuilt ? [dead] : []) + spares.sorted { rank($0) < rank($1) }.map(\.name)).filter(view.canJoin)
    }

    // MARK: Space

    private var isFull: Bool { inventory.maintenance.reclaimsSpace && own?.hasNoSpaceAlarm == true }

    private func shouldDefragment(wall: Int64) -> Bool {
        guard inventory.maintenance.reclaimsSpace, inventory.maintenance.isInWindow(wall), let facts = own?.facts else { return false }
        return facts.storeBytes - facts.storeBytesInUse >= max(facts.storeBytes / 2, min(inventory.quotaBytes / 4, 512 << 20))
    }

    private func space(wall: Int64) -> Decision? {
        // One host is enough, and each futile attempt would lock out the operator who wants to raise the quota.
        if isFull { return view.members.contains { $0.key < host && $0.value.isHealthy } ? nil : .start(.space(host: nil)) }
        // etcd does not serve while it defragments.
        guard shouldDefragment(wall: wall), absentVoters.isEmpty, inventory.engine == .covey || hasMargin else { return nil }
        return .start(.space(host: host))
    }

    // MARK: Leadership

    private var isLeaderMisplaced: Bool {
        guard let zone = inventory.maintenance.leaderZone, own?.facts?.isLeader == true else { return false }
        return inventory.hosts.first { $0.name == host }?.zone != zone
    }

    private func leader() -> Decision? {
        guard isLeaderMisplaced else { return nil }
        let target = inventory.voters.first { voter in
            voter.zone == inventory.maintenance.leaderZone && !absentVoters.contains(voter.name)
                && view.agents[voter.name]?.syncTime ?? .max <= inventory.syncTimeRefused
        }
        return target.map { .start(.leader(to: $0.name)) }
    }

    // MARK: Reboots

    /// Whether a reboot of this host has anything to wait for.
    package var delaysReboot: Bool { inventory.maintenance.coordinatesReboots && inventory.voters.count > 2 }

    package func reboot() -> Decision {
        if let open = record.openOperation {
            return .waiting("its reboot waits for \(open.owner), which is \(open.maintenance?.text ?? "running \(open.id)")")
        }
        guard !hasMargin else { return .start(.reboot(host: host)) }
        let others = absentVoters.filter { $0 != host }.joined(separator: ", ")
        return .needsOperator("its reboot would cost the quorum, and waits for \(others), but only as long as logind allows")
    }

    /// The inventory's voters that do not serve, are cut off or are behind.
    private var absentVoters: [String] {
        let working = view.workingGroup(among: view.raftVoters)
        return inventory.voters.map(\.name).filter { name in
            !working.contains(record.membership?.member(named: name)?.memberID ?? 0) || view.members.lag(of: name) ?? 0 > MemberView.lagMax
        }
    }

    private var hasMargin: Bool { view.tolerance(of: view.raftVoters, stopped: record.membership?.member(named: host)?.memberID) >= 0 }
}
