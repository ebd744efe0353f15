// Adds and removes members. When the outcome of such a call is unknown it is never simply repeated. The list of members, read from
// the majority, shows what happened.

import AgentAPI
import CoveyClient
import Formats
import Inventory
import Linux
import Planner
import Protobuf

package struct MembershipChanger: FleetComponent {
    package let fleet: Fleet

    /// Performs the steps of the plan in order. The plan was made under the claim. `ready`: new hosts that already have certificates and a
    /// program from this operation. `isLast`: no other plan follows in the operation.
    package func perform(
        _ plan: ChangePlan, _ lock: LockToken, attestedDead: Set<String>, ready: Set<String> = [], isLast: Bool = true
    ) async throws(OperationError) {
        guard var ledger = plan.ledger else { throw OperationError(code: 3, text: "the cluster has no membership ledger") }
        let behind = plan.steps.compactMap { step in if case .roll(let name, _) = step.action { name } else { nil } }
        // This comes first, so that a refused program leaves everything unchanged.
        if !behind.isEmpty { try await fleet.releaseDistribution.stage(lock, behind) }
        // Restarts come last and print their own lines for each member.
        let steps = plan.steps.filter { !$0.action.isLast }
        // A learner that is too slow is removed again, but only before the first step that cannot be undone.
        var mayGoBack = true
        var isChanged = false
        // What every host that answers was told last.
        var published: Ledger?
        let isQuorumOverridden = SafetyCheckOverrides(recorded: lock.operation.arguments).checks.contains(SafetyCheck.quorum.rawValue)
        let progress = StepProgress(fleet, lock.operation.id, steps.count)
        for step in steps {
            let wanted = isQuorumOverridden ? 0 : step.toleranceAfter
            let before = isChanged
            if step.isIrreversible { mayGoBack = false }
            let goesBack = mayGoBack
            try await progress.run(ChangePlan.describe(step.action), { await fleet.quorum.quorumSummary(step) }) {
                () async throws(OperationError) in
                switch step.action {
                case .prepare(let name):
                    try await fleet.bootstrapper.compareHosts(
                        [name]
                            + (ledger.members.first.map { [$0.name] } ?? []).filter {
                                attestedDead.isEmpty || !attestedDead.contains($0)
                            })
                    if ready.contains(name) { return }
                    try await fleet.issueCertificates(lock, [name])
                    try await fleet.releaseDistribution.stageAndActivate(lock, [name])
                case .remove(let name, let isDead):
                    ledger = try await self.remove(name, isDead, ledger, lock, plan, tolerance: wanted, isChanged: before)
                case .add(let name):
                    do throws(OperationError) { ledger = try await self.add(name, ledger, lock, tolerance: wanted) } catch {
                        guard error.isCatchUpFailure && goesBack else { throw error }
                        try await self.removeLearners(lock)
                        throw OperationError(
                            text: error.text + "; the learner was removed, so membership is unchanged", wasRolledBack: true)
                    }
                    mayGoBack = false
                case .render, .restart, .roll, .repair: break
                case .makeCluster: throw OperationError(code: 3, text: "an existing cluster cannot be bootstrapped again")
                }
            }
            switch step.action {
            case .add: (isChanged, published) = (true, ledger)
            case .remove: (isChanged, published) = (true, nil)
            default: break
            }
        }
        ledger.adopt(inventory)
        if isLast || ledger != published { try await fleet.publish(ledger, lock) }
        if isLast { _ = await fleet.intermediateCAs.distribute(lock) }
        try await repair(plan, lock)
        if !behind.isEmpty { try await fleet.restarts.roll(lock, only: nil, among: Set(behind)) }
        if plan.steps.contains(where: { $0.action == .restart }) { try await fleet.restarts.restartChanged(lock, ledger) }
    }

    private func healthyVoters(_ ledger: Ledger, without: String? = nil) async throws(OperationError) -> (
        names: [String], client: Client
    ) {
        let hosts = inventory.hosts.filter { host in
            ledger.members.contains { $0.name == host.name } && host.name != without
        }
        let healthy = await fleet.members(hosts).filter { $0.value.isHealthy && $0.value.facts?.isLearner == false }.keys
            .sorted()
        return (healthy, try fleet.memberClient(healthy))
    }

    /// When too few voters answer: which are missing, and how to get the quorum back. Nil while there is one.
    package func quorumAdvice() async -> String? {
        let view = await fleet.observe()
        guard let ledger = view.ledger, ledger.state == .active else { return nil }
        let voters = inventory.hosts.filter(ledger.has).filter { view.members[$0.name]?.facts?.isLearner != true }
        // A learner that has not been started yet is in the ledger, but does not count.
        let counted = voters.filter { host in ledger.members.contains { $0.name == host.name && $0.wasStarted } }
        // A member that answers but has no leader is present; it is waiting, too.
        let missing = counted.filter { view.members[$0.name]?.facts == nil }.map(\.name)
        let needed = counted.count / 2 + 1
        let present = counted.count - missing.count
        guard present < needed else { return nil }
        return "NO-QUORUM: \(present) of \(counted.count) voters are reachable, \(needed) are needed; start "
            + "\(missing.joined(separator: ", ")) (systemctl start covey-server@\(cluster)). Waiting does not lose data"
    }

    private func list(_ client: Client) async throws(OperationError) -> [Member] {
        do throws(ClientError) {
            return try await client.cluster.memberList(MemberListRequest(linearizable: true)).members
        } catch { throw OperationError(code: 4, text: "cannot list the members: \(error)") }
    }

    private func add(_ name: String, _ before: Ledger, _ lock: LockToken, tolerance: Int) async throws(OperationError) -> Ledger {
        let host = try fleet.host(name)
        let (_, client) = try await healthyVoters(before, without: name)
        defer { client.close() }
        var found = try await list(client).first { $0.peerURLs.contains(host.peerURL) }
        if found == nil { try await clear(name, lock) }
        // For five seconds after a change or a restart, the cluster refuses to add members.
        let end = Clock.monotonic() + 60_000_000_000
        while found == nil {
            do throws(ClientError) {
                let request = MemberAddRequest(peerURLs: [host.peerURL], isLearner: true)
                agents.hasMadeChanges.set()
                found = try await client.cluster.memberAdd(request, CallOptions(deadline: .after(.seconds(10)))).member
            } catch {
                found = try await list(client).first { $0.peerURLs.contains(host.peerURL) }
                guard found != nil || Clock.monotonic() < end else {
                    throw OperationError(code: 4, text: "\(name) cannot be added: \(error)")
                }
                try? await Task.sleep(for: .milliseconds(250))  // nobody cancels but by ending the program
            }
        }
        guard let member = found else { throw OperationError(code: 4, text: "\(name) was not added") }
        var ledger = before
        ledger.members.removeAll { $0.name == name }
        ledger.members.append(Ledger.Member(name: name, peerURL: host.peerURL, id: hex16(member.id)))
        ledger.members.sort { $0.name < $1.name }
        ledger.generation += 1
        try await fleet.writeLedger(lock, ledger, to: [name])
        try await fleet.render(lock, [name])
        try await fleet.control(lock, [name], [.unmask, .enable, .start])
        try await promote(member.id, name, client, tolerance: tolerance)
        if let index = ledger.members.firstIndex(where: { $0.name == name }) { ledger.members[index].wasStarted = true }
        ledger.generation += 1
        try await fleet.publish(ledger, lock)
        return ledger
    }

    /// Data from an earlier membership belongs to a former member, so nobody needs it.
    private func clear(_ name: String, _ lock: LockToken) async throws(OperationError) {
        guard let seen = await agents.observe([name], cluster)[name], seen.hasData || !seen.identity.isEmpty else { return }
        try await fleet.control(lock, [name], [.stop, .disable])
        try await fleet.waitUntilDown(name)
        events.log(name, "data quarantined: \(try await fleet.quarantineData(lock, name, "returned"))")
    }

    /// Promotes the learner once it is at most 250 entries behind the most advanced member.
    private func promote(_ id: UInt64, _ name: String, _ client: Client, tolerance: Int) async throws(OperationError) {
        let host = try fleet.host(name)
        let end = Clock.monotonic() + UInt64(clamping: catchUpTimeout)
        var reason = "unreachable"
        var timesLevel = 0
        var waiting = WaitReporter(since: Clock.monotonic())
        var starting = StartupMonitor()
        var nextPoll: UInt64 = 0
        while true {
            let all = try await list(client)
            guard let member = all.first(where: { $0.id == id }) else {
                throw OperationError(code: 4, text: "\(name) is no longer a member; it was removed outside this operation")
            }
            if !member.isLearner { break }
            let now = Clock.monotonic()
            guard now < end else {
                throw OperationError(
                    code: 4, text: "\(name) did not catch up within \(DurationText.format(catchUpTimeout)): \(reason)",
                    isCatchUpFailure: true)
            }
            let views = await fleet.members([host] + inventory.voters)
            let isThere = views[name]?.facts?.memberID == id
            if isThere, let lag = views.lag(of: name) {
                reason = "\(lag) entries behind"
                timesLevel = lag <= MemberView.lagMax ? timesLevel + 1 : 0
                // Checked twice in a row, because a member that has caught up for a moment may fall behind again.
                let voters = all.filter { !$0.isLearner || $0.id == id }.map(\.id)
                if timesLevel > 1,
                    await fleet.quorum.peerConnectivity(await fleet.members(inventory.hosts)).tolerance(of: voters) < tolerance
                {
                    reason = "not fully connected to the other voters; run: covey certs verify"
                } else if timesLevel > 1 {
                    do throws(ClientError) {
                        _ = try await client.cluster.memberPromote(
                            MemberPromoteRequest(id: id), CallOptions(deadline: .after(.seconds(10))))
                        continue
                    } catch { reason = "\(error)" }
                }
            }
            // This is checked even when the server answers, because it may crash each time at the same point.
            if now >= nextPoll, let unit = await agents.observe([name], cluster, retriesWhenBusy: false)[name]?.unit {
                nextPoll = now + 1_000_000_000
                if !isThere { reason = "the server is \(unit.summary)\(unit.lastLogSuffix)" }
                if let why = starting.failureReason(unit) {
                    throw OperationError(code: 4, text: "\(name) failed to join: \(why)", isCatchUpFailure: true)
                }
            }
            if let line = waiting.line("\(name) is not a voter yet, \(reason)", at: now) { events.log(line) }
            try fleet.checkInterruption(before: "promoting \(name) to voter; \(reason)")
            try? await Task.sleep(for: .milliseconds(200))  // as above
        }
        try await fleet.wait(seconds: 60, "\(name) is not healthy as a voter", of: name) { [self] in
            await fleet.members([host])[name]?.isHealthy == true
        }
    }

    private func remove(
        _ name: String, _ isDead: Bool, _ before: Ledger, _ lock: LockToken, _ plan: ChangePlan, tolerance: Int, isChanged: Bool
    ) async throws(OperationError) -> Ledger {
        guard let entry = before.members.first(where: { $0.name == name }) else { return before }
        let (names, client) = try await healthyVoters(before, without: name)
        defer { client.close() }
        let responses = lock.hosts.contains(name)
        if !isDead { try await fleet.leadership.moveAway(from: name, to: names, plan) }
        let all = try await list(client)
        if all.contains(where: { $0.peerURLs.contains(entry.peerURL) }) {
            let staying = all.filter { !$0.isLearner && !$0.peerURLs.contains(entry.peerURL) }
            try await fleet.quorum.check(before: "remove \(name)", leaving: staying, tolerance: tolerance, isChanged: isChanged)
        }
        if isDead && responses {
            // Its own agent stops it, so that it cannot come back in the meantime.
            try await fleet.control(lock, [name], [.stop, .disable, .mask])
        }
        let end = Clock.monotonic() + 60_000_000_000
        while let member = try await list(client).first(where: { $0.peerURLs.contains(entry.peerURL) }) {
            do throws(ClientError) {
                agents.hasMadeChanges.set()
                _ = try await client.cluster.memberRemove(
                    MemberRemoveRequest(id: member.id), CallOptions(deadline: .after(.seconds(10))))
            } catch {
                guard Clock.monotonic() < end else {
                    throw OperationError(code: 4, text: "\(name) cannot be removed: \(error)")
                }
                try? await Task.sleep(for: .milliseconds(250))  // as above
            }
        }
        var ledger = before
        ledger.members.removeAll { $0.name == name }
        ledger.generation += 1
        if responses {
            try await fleet.control(lock, [name], [.stop, .disable, .mask])
            try await fleet.waitUntilDown(name)
            events.log(name, "data quarantined: \(try await fleet.quarantineData(lock, name, "removed"))")
        }
        try await fleet.publish(ledger, lock)
        await fleet.revocations.revoke(lock, name, returns: plan.steps.contains { $0.action == .add(name) })
        return ledger
    }

    /// Undoes an unfinished addition: removes the learner and sets its data aside.
    package func removeLearners(_ lock: LockToken) async throws(OperationError) {
        let view = await fleet.observe()
        guard var ledger = view.ledger, ledger.state == .active else {
            throw OperationError(code: 3, text: "the cluster has no active membership ledger")
        }
        let (_, client) = try await healthyVoters(ledger)
        defer { client.close() }
        let all = try await list(client)
        for learner in all.filter(\.isLearner) {
            guard let host = inventory.hosts.first(where: { learner.peerURLs.contains($0.peerURL) }) else { continue }
            // The list is one member's response, so it does not outweigh a host's own record of being a voter.
            if let agent = view.agents[host.name], agent.hasData, Ledger(text: agent.ledger)?.hasStarted(host) == true {
                events.log(host.name, "is listed as a learner, but its own ledger records it as a voter; it was not removed")
                continue
            }
            do throws(ClientError) {
                _ = try await client.cluster.memberRemove(MemberRemoveRequest(id: learner.id))
            } catch {
                throw OperationError(code: 4, text: "the learner \(host.name) cannot be removed: \(error)")
            }
            if lock.hosts.contains(host.name) {
                try await fleet.control(lock, [host.name], [.stop, .disable, .mask])
                try await fleet.waitUntilDown(host.name)
                events.log(host.name, "data quarantined: \(try await fleet.quarantineData(lock, host.name, "aborted"))")
            }
            await fleet.revocations.revoke(lock, host.name)
            events.log(host.name, "the learner was removed")
        }
        let left = try await list(client)
        ledger.members = ledger.members.filter { entry in left.contains { $0.peerURLs.contains(entry.peerURL) } }
        ledger.generation += 1
        do throws(OperationError) { try await fleet.publish(ledger, lock) } catch {
            // Members are what they were. A host that refuses its files must not keep open for ever what is given up.
            events.log("some hosts did not accept their configuration files: \(error.text). The next covey apply will retry")
        }
    }

    /// One host after the other, once all have their files. Running members keep running, because new certificates need no restart.
    package func repair(_ plan: ChangePlan, _ lock: LockToken) async throws(OperationError) {
        let hostRepairs = plan.hostRepairs
        let progress = StepProgress(fleet, lock.operation.id, hostRepairs.count)
        for (name, repairing) in hostRepairs {
            try await progress.run("repair \(name)", repairing.summary) { () async throws(OperationError) in
                if repairing.certificates { try await fleet.issueCertificates(lock, [name]) }
                if repairing.unit { try await self.startMember(lock, name) }
                if repairing.certificates { try await fleet.handshakes.verifyServedCertificates(name) }
            }
        }
    }

    private func startMember(_ lock: LockToken, _ name: String) async throws(OperationError) {
        let me = try fleet.host(name)
        try await fleet.control(lock, [name], [.unmask, .enable, .start])
        try await fleet.wait(seconds: 120, "\(name) is not healthy", of: name) { [self] in
            await fleet.members([me])[name]?.isHealthy == true
        }
    }
}
