// `covey host evict`: removes a compromised host without contacting it or believing anything that it says. Its certificates are revoked by
// the opening record, so it is cut off before its member is removed. No open operation and no pause can delay this.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct HostEviction: EmergencyProcedure {
    package static let kind = "evict"
    private let name: String
    /// The caller replaces the client CA afterwards, and one confirmation may have to cover both.
    private var precedesClientCARotation = false

    private init(_ name: String) { self.name = name }
    package init(_ arguments: [String], _ options: OperationOptions) { name = arguments.first ?? "" }
    package var arguments: [String] { [name] }
    package var options: OperationOptions { OperationOptions(distrusted: [name]) }

    package static func run(_ name: String, _ coordinator: Coordinator, precedesClientCARotation: Bool = false)
        async throws(OperationError)
    {
        coordinator.agents.exclude([name])
        var eviction = HostEviction(name)
        eviction.precedesClientCARotation = precedesClientCARotation
        try await coordinator.run(eviction)
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        guard let record = view.record?.content, wasEnrolled(record) || coordinator.agents.address(of: name) != nil else {
            throw OperationError(.usage, text: "\(name) is not a host of this cluster")
        }
        let current = record.inventory.inventory
        let others = (record.membership?.voters ?? []).filter { $0.name != name }
        var impact = Impact()
        if let membership = record.activeMembership, let member = membership.member(named: name) {
            let working = view.workingGroup(among: others.map(\.memberID)).count
            guard (others.count { view.agents[$0.name] != nil }) > membership.voters.count / 2 || !member.wasStarted else {
                throw OperationError(
                    .refused,
                    text: "the other voters' hosts are no majority without \(name).\nBring them back, or continue "
                        + "without \(name) and then evict it: \(Remedy.planRecovery(excluding: [name]).command(file: coordinator.file))")
            }
            // The eviction goes on as long as a quorum is left.
            impact = Impact(losses: [.removeMember(name: name, id: member.memberID)], tolerance: 0)
            // The host can tamper with the members, so their state must not prevent the revocation. Until it is removed, its member counts
            // towards the quorum like a dead one.
            if working <= max(membership.voters.count, view.raftVoters.count) / 2, member.wasStarted {
                impact.losses.append(.outage)
                coordinator.console.show(
                    "The other members have no quorum without \(name). Check first whether you can repair that: \(Remedy.show(.status))\n")
            }
        }
        if record.activeMembership != nil, mayHaveConnections(record), others.contains(where: { Self.runsEtcd($0.name, current, view) }) {
            let restarts = Impact.restarting(among: others.count)
            impact.losses += restarts.losses.filter { !impact.losses.contains($0) }
            impact.tolerance = impact.tolerance ?? restarts.tolerance
        }
        if current.backup != nil, !record.evicted.contains(name) { impact.losses.append(.backups(signedBy: name)) }
        if precedesClientCARotation { impact.losses += [.clientCA] + Loss.applicationsOfClientCA(record) }
        let target = try coordinator.checking {
            guard current.hosts.contains(where: { $0.name == name }) else { return record.inventory }
            return try record.inventory.withoutHost(name)
        }
        var proposal = Proposal(impact: impact, target: target)
        let (now, local) = (coordinator.environment.runtime.now, try coordinator.environment.certificates?.issued() ?? [])
        // Ending a recovery would leave the cluster down. One that the host obstructs is started again without it.
        proposal.isEmergency = record.openOperation?.isRecovery != true
        proposal.change = { [name, hadAccess = mayHaveConnections(record)] record in
            if !record.evicted.contains(name) {
                record.evicted.append(name)
                if hadAccess { record.accessReductions &+= 1 }
            }
            record.revoke((record.issued + local).filter { $0.owner == name }, now: now)
            if record.inventory != target { record.deviations.evicted = Set(record.deviations.evicted + [name]).sorted() }
            record.deviations.roles.removeAll { $0 == name }
            record.inventory = target
            record.membership?.adopt(target.inventory)
        }
        return proposal
    }

    package func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase] {
        let members = MembershipChanger(operation)
        operation.noteChange()
        var phases = [Phase.unlisted { operation.console.log(name, "its certificates are revoked") }]
        let member = operation.record.activeMembership?.member(named: name)
        if let member {
            phases.append(
                Phase("remove \(name)", outcome: { await members.summary() }) {
                    do throws(OperationError) { try await members.remove(name, id: member.memberID, tolerance: 0) } catch {
                        guard operation.record.allows(.outage), error.cause != .fenced else { throw error }
                        // The operation is closed, because repairing the other members needs the lock.
                        let file = operation.coordinator.file
                        throw OperationError(
                            .stopped,
                            text: "\(error.text)\nThe certificates of \(name) are revoked, but it is still a member.\n"
                                + "Repair the other members (\(Remedy.show(.status))), then: "
                                + "\(Remedy.evict(host: name).command(file: file))\n"
                                + "If they cannot regain a quorum: \(Remedy.recover.command(file: file))", cause: .rolledBack)
                    }
                })
        }
        guard operation.record.activeMembership != nil else { return phases }
        let hadAccess = mayHaveConnections(operation.record) || operation.isResumed
        if hadAccess { phases.append(.unlisted { try await members.restorePeerURLs() }) }
        phases.append(
            Phase("configuration", "the hosts' files no longer list \(name)") {
                try await HostSteps(operation).render(await HostSteps(operation).configurable(operation.voters))
            })
        if hadAccess {
            phases.append(
                .unlisted {
                    let (view, done) = (await operation.observe(.hosts), operation.hosts(past: "restart"))
                    let names = operation.voters.filter { Self.runsEtcd($0, operation.inventory, view) && !done.contains($0) }
                    guard !names.isEmpty else { return }
                    guard !operation.inventory.hosts.contains(where: \.isMonitoredOnly) else {
                        return operation.console.log(
                            "! \(names.joined(separator: ", ")) KEEP the connections that \(name) has open. Restart them one by one")
                    }
                    try await MemberRestarter(operation).roll(Set(names), into: .unchanged)
                })
        }
        phases.append(Phase("verify", outcome: { outcome(operation) }) { try await verify(operation) })
        return phases
    }

    /// A host that the inventory no longer lists may still have signed backups.
    private func wasEnrolled(_ record: ClusterRecord) -> Bool {
        record.evicted.contains(name) || (record.issued + record.revoked).contains { $0.belongsToHost && $0.owner == name }
    }

    /// etcd checks certificates only when a connection is opened, so a former member or a spare may still have one.
    private func mayHaveConnections(_ record: ClusterRecord) -> Bool {
        record.membership?.member(named: name) != nil
            || (record.issued + record.revoked).contains { $0.owner == name && CARole(rawValue: $0.ca) != nil }
    }

    /// During a migration, the inventory does not say which engine a member runs.
    private static func runsEtcd(_ host: String, _ inventory: Inventory, _ view: ClusterView) -> Bool {
        (inventory.engine.binary != nil) != view.membersOfOtherEngine(than: inventory).contains(host)
    }

    private func revoked(_ operation: OpenOperation) -> [AgentPB.IssuedCertificate] { operation.record.revoked.filter { $0.owner == name } }

    /// The revoked certificates whose rejection can be tested, which needs the key of their CA.
    private func testable(_ operation: OpenOperation) -> [AgentPB.IssuedCertificate] {
        guard let issuer = operation.environment.certificates else { return [] }
        return revoked(operation).filter { CARole(rawValue: $0.ca).map { issuer.fingerprint($0) != nil } ?? true }
    }

    private func outcome(_ operation: OpenOperation) -> String {
        let (all, tested) = (Set(revoked(operation).map(\.ca)), Set(testable(operation).map(\.ca)))
        guard !all.isEmpty else { return "NOT VERIFIED: Covey issued no certificate to \(name)" }
        let (good, unknown) = (tested.sorted().joined(separator: ", "), all.subtracting(tested).sorted().joined(separator: ", "))
        let parts = [
            good.isEmpty ? nil : "every reachable voter rejects the \(good) certificates of \(name)",
            unknown.isEmpty ? nil : "NOT VERIFIED for \(unknown): that needs CA keys that are not on this machine",
        ]
        return parts.compactMap(\.self).joined(separator: "; ")
    }

    private func verify(_ operation: OpenOperation) async throws(OperationError) {
        let view = await operation.observe(.hosts)
        let reachable = operation.voters.filter { view.agents[$0] != nil }
        for name in operation.voters where !reachable.contains(name) && !operation.record.evicted.contains(name) {
            operation.console.log(name, "is unreachable; it learns of the eviction from the other agents when it is back")
        }
        let hosts = operation.record.hosts.filter { reachable.contains($0.name) }.map { host in
            // A host may have been enrolled at a new address since.
            var current = host
            current.address = operation.agents.address(of: host.name) ?? host.address
            return current
        }
        let accepting = try await operation.environment.certificates?.checkRejection(of: testable(operation), by: hosts) ?? []
        guard accepting.isEmpty else {
            // The test needs certificates that the hosts consider valid.
            try operation.environment.checkOwnClock(view)
            throw OperationError(.stopped, text: "the credentials of \(name) may still work: \(accepting.joined(separator: "; "))")
        }
    }
}
