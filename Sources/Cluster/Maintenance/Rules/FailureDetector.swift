// One host's opinion on which voters are dead. All times are on its monotonic clock.

import Advice
import AgentProtocol
import Inventory

package struct FailureDetector: Sendable {
    /// After a longer gap between two observations, a member may have been back in between.
    private static let gapMax = Duration.seconds(45)

    private let host: String
    /// The ID is 0 for a host that has yet to join.
    private var missing: [String: (id: UInt64, since: Duration)] = [:]
    private var observed = Duration.zero
    private var replacement: (stamp: Int64, at: Duration)?

    package init(host: String) { self.host = host }

    /// `view` needs detailed probes. `wall` is in seconds since 1970.
    package mutating func record(_ view: ClusterView, at now: Duration, wall: Int64) {
        let before = now - observed > Self.gapMax ? [:] : missing
        (missing, observed) = ([:], now)
        guard let record = view.record, let membership = record.activeMembership else { return }
        if replacement?.stamp != record.lastReplacement {
            // Only a replacement from before the agent's start is dated by the wall clock.
            replacement = (record.lastReplacement, now - .seconds(replacement == nil ? max(0, wall - record.lastReplacement) : 0))
        }
        // A member without a quorum may be the one that is cut off, and an operator stops members on purpose.
        guard let own = view.members[host], own.isHealthy, own.peers != nil, record.pauseReason.isEmpty,
            record.openOperation?.isOwnedByAgent != false
        else { return }
        for name in record.inventory.inventory.voters.map(\.name) where name != host && !record.drained.contains(name) {
            let id = membership.member(named: name).flatMap { $0.isLeaving ? nil : $0.memberID } ?? 0
            let isConnected = view.hosts(connectedTo: id).contains(host)
            guard id == 0 ? record.joining.contains(name) && !view.canJoin(name) : Self.isDead(name, view, isConnected: isConnected)
            else { continue }
            missing[name] = before[name]?.id == id ? before[name] : (id, now)
        }
    }

    private static func isDead(_ name: String, _ view: ClusterView, isConnected: Bool) -> Bool {
        switch view.members[name]?.health {
        case .healthy?, nil: false
        case .down?: true
        // A connected member is catching up, or only its agent has failed.
        case .unknown?, .unhealthy?: !isConnected || view.hasLostData(name)
        }
    }

    /// The voters that are missing now, for however long.
    package var suspects: [String] { missing.keys.sorted() }

    /// For how long a suspect had been missing at the last observation.
    func absence(of name: String) -> Duration { observed - (missing[name]?.since ?? observed) }

    /// The rest of the grace period; nil if the voter is not known to be missing.
    package func graceLeft(of name: String, _ record: ClusterRecord, at now: Duration) -> Duration? {
        guard now - observed <= Self.gapMax, let since = missing[name]?.since else { return nil }
        return max(.zero, record.inventory.inventory.maintenance.gracePeriod - (observed - since))
    }

    /// Why this host does not agree to a replacement; nil if it does.
    package func objection(toReplacing name: String, _ record: ClusterRecord, at now: Duration) -> String? {
        guard graceLeft(of: name, record, at: now) == .zero, let replacement, replacement.stamp == record.lastReplacement else {
            return "it has not seen \(name) dead for spec.policy.replaceAfter"
        }
        // No member can be added while another voter is dead, so its removal is part of the replacement that is under way.
        if !record.joining.isEmpty, !record.joining.contains(name) { return nil }
        guard record.lastReplacement == 0 || now - replacement.at >= record.inventory.inventory.maintenance.replacementInterval else {
            return "the last replacement was less than spec.policy.replaceInterval ago"
        }
        return nil
    }
}

extension ClusterView {
    /// Whether the host's agent reports that its member's data is gone or damaged.
    func hasLostData(_ host: String) -> Bool {
        guard let agent = agents[host] else { return false }
        let hasInvalidLog = agent.hasData && agent.data?.memberId == 0
        return agent.isProvenEmpty || hasInvalidLog
            || agent.problems.contains { [.data, .damagedData].contains(HealthProblem(rawValue: $0.name)) }
    }

    func canJoin(_ host: String) -> Bool { obstacle(toJoining: host) == nil }

    /// Why agents cannot put a new member on this host; nil if they can.
    func obstacle(toJoining host: String) -> String? {
        guard let agent = agents[host], let inventory = record?.inventory.inventory else { return "its agent is unreachable" }
        guard agent.recordProblem.isEmpty else { return agent.recordProblem }
        if let problem = [HealthProblem.disk, .missingMount].first(where: agent.has) { return problem.text }
        guard agent.data?.state == .absent || [.formerMember, .currentMember].contains(dataOwner(on: host)) else {
            return "it has data of an unknown member"
        }
        if agent.isRenewalFailing, ledger?.member(named: host) == nil { return "it cannot obtain certificates" }
        if inventory.adoptedUnit(of: host) != nil { return "its adopted unit cannot be configured" }
        if let problem = AccessOverrides.problem(on: host, self) { return problem }
        if inventory.artifact.file != nil, record?.release == nil, !hasCurrentRelease(host) {
            return "only an operator can upload spec.server.artifact.file"
        }
        if agent.intermediates.contains(where: { VoterBundles.differ(from: $0, on: host, self) }) {
            return "it has other CAs than the members (\(Remedy.distributeCAs))"
        }
        let held = agent.intermediates.filter(\.problem.isEmpty).map(\.name)
        guard !CARole.issuedByCovey(inventory).allSatisfy({ held.contains($0.rawValue) && inventory.renewsOnHosts }) else { return nil }
        return inventory.renewsOnHosts ? "it lacks intermediate CAs (\(Remedy.distributeCAs))" : "spec.tls.renewal is operator"
    }

    /// Whether the host would start the cluster's release, or without one, that of another member.
    package func hasCurrentRelease(_ host: String) -> Bool {
        guard let release = agents[host]?.activeRelease, !release.isEmpty else { return false }
        if let record, let recorded = record.content.release(for: record.inventory.inventory) {
            return release == recorded.directoryName && agents[host]?.canStartActiveRelease == true
        }
        return agents.contains { members[$0.key]?.isHealthy == true && $0.value.runningRelease == release }
    }
}
