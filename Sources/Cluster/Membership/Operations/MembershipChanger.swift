// Adds, removes and moves members. An agent makes each call, and its outcome is read from the member list that several voters agree on,
// never from the response. A removal is committed to the record before it is made.

import Advice
import AgentProtocol
import Formats
import Inventory
import Protobuf
import Rules

package struct MembershipChanger: Sendable {
    private let operation: OpenOperation
    private var hosts: HostSteps { HostSteps(operation) }

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Throws if the lock was lost. One host may lie about that, so a commit decides.
    private func confirmLock(_ step: String) async throws(OperationError) {
        try await operation.pass("\(step) \(operation.runtime.monotonic)")
    }

    private static let quorumWait = Duration.seconds(60)

    enum Attempt {
        case done
        /// Not now, for this reason.
        case wait(String)
        case call(AgentPB.ChangeClusterRequest.Action, id: UInt64 = 0, url: String = "")
    }

    /// Observes, and makes the call that `next` asks for, until it reports that the change is done.
    /// A member that is `leaving` gets only the first call, and only if it can then send its clients away before it is removed.
    func converge(
        _ step: String, _ what: String, timeout: Duration = .seconds(60), leaving: String? = nil,
        next: (ClusterView, [AgentPB.ListedMember]) async throws -> Attempt
    ) async throws(OperationError) {
        let runtime = operation.runtime
        let (began, end) = (runtime.monotonic, runtime.deadline(timeout))
        var reporter = WaitReporter(since: began)
        var failures = 0
        var lastAgreement = began
        while true {
            let view = await operation.probeMembers(isDetailed: true)
            var attempt = Attempt.wait("too few voters serve, and agree on the member list")
            do { if let list = view.agreedMembers { attempt = try await next(view, list) } } catch { throw OperationError(error) }
            var obstacle: String?
            switch attempt {
            case .done: return
            case .wait(let why): obstacle = why
            case .call(let action, let id, let url):
                // The leader comes first, because etcd cannot forward a promotion when authentication is on.
                let healthy = operation.voters.filter { $0 != leaving && view.members[$0]?.isHealthy == true }
                var candidates = healthy.filter { $0 == view.leader } + healthy.filter { $0 != view.leader }
                if let leaving, failures == 0, view.members[leaving]?.clients?.entries.contains(where: { $0.age == 0 }) == true {
                    candidates = [leaving]
                }
                guard !candidates.isEmpty else { break }
                do throws(OperationError) {
                    try await hosts.changeCluster(
                        action, step, on: candidates[failures % 2 == 0 ? 0 : (failures / 2 + 1) % candidates.count], id: id, url: url)
                } catch {
                    if error.cause == .fenced { try await confirmLock(step) }
                    obstacle = error.text
                }
                failures += 1
                if failures == 1, obstacle == nil { continue }
            }
            let reason = obstacle ?? "the member list has not changed"
            let now = runtime.monotonic
            guard now < end else { throw OperationError(.stopped, text: "\(what): \(reason)", cause: .catchUpFailed) }
            // The timeout allows for copying a large store. Without a quorum nothing is copied, and no learner can be removed.
            if view.agreedMembers != nil { lastAgreement = now }
            guard now - lastAgreement < Self.quorumWait.nanoseconds else { throw OperationError(.stopped, text: "\(what): \(reason)") }
            if let line = reporter.line("\(what) yet, \(reason)", at: now) { operation.console.log(line) }
            try runtime.checkInterruption(before: "\(step); \(reason)")
            await runtime.sleep(max(.milliseconds(200), min(.seconds(5), .nanoseconds((now - began) / 10))))
        }
    }

    // MARK: Adding

    /// Adds a learner, waits until it has caught up, and promotes it if the voters then tolerate `tolerance` failures.
    package func add(_ name: String, tolerance: Int) async throws(OperationError) {
        let url = try operation.host(name).peerURL
        var id: UInt64 = 0
        // For five seconds after a change or a restart, the cluster refuses to add members.
        try await converge("member-add", "\(name) has not been added") { _, list in
            guard let member = list.first(where: { $0.peerUrl == url }) else { return .call(.addLearner, url: url) }
            id = member.id
            return .done
        }
        let member = Ledger.Member(name: name, peerURL: url, id: hex16(id))
        try await operation.commit { record in
            guard record.membership?.member(named: name)?.id != member.id, var membership = record.membership else { return }
            membership.members = (membership.members.filter { $0.name != name } + [member]).sorted { $0.name < $1.name }
            membership.generation += 1
            record.membership = membership
        }
        try await hosts.render([name])
        try await hosts.start([name])
        try await promote(name, id, tolerance: tolerance)
        try await hosts.waitUntilHealthy(name, seconds: 60)
        try await recordVoter(name)
    }

    private func recordVoter(_ name: String) async throws(OperationError) {
        try await operation.commit { record in
            record.membership?.update(name) { $0.wasStarted = true }
            record.membership?.generation += 1
        }
    }

    private func promote(_ name: String, _ id: UInt64, tolerance: Int) async throws(OperationError) {
        var (timesLevel, startup, nextPoll) = (0, StartupMonitor(), UInt64(0))
        var lastSeen = operation.runtime.monotonic
        let timeout = operation.environment.catchUpTimeout + .seconds(operation.storeTimeout(seconds: 0))
        try await converge("member-promote", "\(name) is not a voter", timeout: timeout) { view, list in
            guard let member = list.first(where: { $0.id == id }) else {
                throw OperationError(.stopped, text: "\(name) is no longer a member; it was removed outside this operation")
            }
            if !member.isLearner { return .done }
            // Nobody would interrupt an agent that waits for a dead host.
            if view.members[name]?.isUnknown != true { lastSeen = operation.runtime.monotonic }
            if operation.record.operation?.maintenance != nil, operation.runtime.monotonic - lastSeen > Duration.seconds(60).nanoseconds {
                throw OperationError(.stopped, text: "\(name) is unreachable")
            }
            var reason = view.members[name]?.health.text ?? "unreachable"
            // A server that responds may still crash each time at the same point.
            if operation.runtime.monotonic >= nextPoll, let unit = await operation.unit(of: name) {
                nextPoll = operation.runtime.deadline(.seconds(1))
                if let why = startup.failureReason(unit) {
                    throw OperationError(.stopped, text: "\(name) failed to join: \(why)", cause: .catchUpFailed)
                }
                reason = "the server is \(unit.summary)\(unit.lastLogSuffix)"
                if view.members.lag(of: name) ?? .max > MemberView.lagMax, let progress = await operation.snapshotProgress(of: name) {
                    timesLevel = 0
                    return .wait(progress)
                }
            }
            if view.members[name]?.isLearnerWithoutLogin == true {
                // The learner cannot report its progress, but the leader refuses to promote it too early.
                let voters = list.filter { !$0.isLearner }.map(\.id)
                let group = view.workingGroup(among: voters)
                let isConnected = view.members.values.allSatisfy {
                    !group.contains($0.facts?.memberID ?? 0) || $0.peers?.contains(id) == true
                }
                return isConnected && group.count - (voters.count + 1) / 2 >= tolerance
                    ? .call(.promote, id: id) : .wait("not fully connected to the other voters")
            }
            guard let lag = view.members.lag(of: name) else { return .wait(reason) }
            // Twice in a row, because a member that has caught up for a moment may fall behind again.
            timesLevel = lag <= MemberView.lagMax ? timesLevel + 1 : 0
            guard timesLevel > 1 else { return .wait(timesLevel == 0 ? "\(lag) entries behind" : "it has only just caught up") }
            guard view.tolerance(of: list.filter { !$0.isLearner || $0.id == id }.map(\.id)) >= tolerance else {
                return .wait("not fully connected to the other voters; run: \(Remedy.show(.connections))")
            }
            return .call(.promote, id: id)
        }
    }

    // MARK: Removing

    /// Removes a member if the remaining voters tolerate `tolerance` failures, revokes its host's certificates except those in `keeping`,
    /// and quarantines its data.
    package func remove(_ name: String, id: UInt64, tolerance: Int, keeping: Set<String> = [], reason: String = "removed")
        async throws(OperationError)
    {
        try await recordPromotions(except: name)
        let isRecorded = operation.record.membership?.member(named: name)?.memberID == id
        func obstacle(_ view: ClusterView, _ list: [AgentPB.ListedMember]) -> String? {
            guard list.contains(where: { $0.id == id && !$0.isLearner }) else { return nil }
            let left = view.tolerance(of: list.filter { !$0.isLearner && $0.id != id }.map(\.id))
            guard left < tolerance else { return nil }
            return "the remaining voters " + (left < 0 ? "would have no quorum" : "could tolerate \(left) failures instead of \(tolerance)")
                + ", because some are down or cannot reach each other. Check them: \(Remedy.show(.status))"
        }
        // Removing the leader costs an election, which must not be a reason to keep a broken one.
        let staying = operation.voters.filter { $0 != name }
        do throws(OperationError) { if isRecorded { try await LeadershipTransfer(operation).moveAway(from: name, to: staying) } } catch {
            try operation.runtime.checkInterruption(before: "removing \(name)")
            if error.cause == .fenced { try await confirmLock("move-leader") }
            operation.console.log(name, "\(error.text); it is removed nevertheless")
        }
        do throws(OperationError) {
            try await converge("member-remove", "\(name) cannot be removed", timeout: .seconds(15)) { view, list in
                obstacle(view, list).map { .wait($0) } ?? .done
            }
        } catch {
            throw OperationError(.refused, text: "QUORUM: \(error.text)")
        }
        if isRecorded { try await operation.commit { $0.membership?.update(name) { $0.isLeaving = true } } }
        try await converge("member-remove", "\(name) has not been removed", leaving: name) { view, list in
            guard list.contains(where: { $0.id == id }) else { return .done }
            return obstacle(view, list).map { .wait($0) } ?? .call(.remove, id: id)
        }
        let (now, local) = (operation.runtime.now, isRecorded ? try operation.environment.certificates?.issued() ?? [] : [])
        try await operation.commit { record in
            record.membership?.members.removeAll { $0.memberID == id }
            record.membership?.generation += 1
            record.removedMembers.append(id)
            guard isRecorded, record.operation?.maintenance == nil else { return }
            let theirs = (record.issued + local).filter {
                $0.owner == name && $0.ca != CAKind.agent.rawValue && !keeping.contains($0.serial)
            }
            record.revoke(theirs, now: now)
        }
        if isRecorded { try await hosts.clearIfPossible(name, reason: reason) }
    }

    /// Records the voters that an interrupted operation has promoted, because the cluster may depend on them after a removal.
    private func recordPromotions(except leaving: String) async throws(OperationError) {
        let isAgent = !operation.environment.signatures.principal.isOperator
        let joining =
            operation.record.membership?.members.filter { !$0.wasStarted && $0.name != leaving && !($0.isLeaving && isAgent) } ?? []
        guard !joining.isEmpty else { return }
        let view = await operation.probeMembers(isDetailed: true)
        for member in joining where view.raftVoters.contains(member.memberID) && view.members[member.name]?.isHealthy == true {
            try await recordVoter(member.name)
        }
    }

    /// The members that an unfinished operation leaves behind: learners, and those whose removal was decided.
    static func unfinished(_ view: ClusterView) -> [Ledger.Member] {
        (view.ledger?.members ?? []).filter { member in
            member.isLeaving || !member.wasStarted && view.agreedMembers?.contains { $0.id == member.memberID && !$0.isLearner } == false
        }
    }

    /// Removes a learner that this operation has added. Its data is only a partial copy, so this needs no confirmation.
    func removeLearner(_ name: String) async throws(OperationError) {
        let view = await operation.probeMembers(isDetailed: true)
        guard operation.environment.signatures.principal.isOperator,
            let learner = Self.unfinished(view).first(where: { $0.name == name && !$0.wasStarted })
        else { throw OperationError(.stopped, text: "\(name) was not removed again") }
        let losses = [Loss.removeMember(name: name, id: learner.memberID), .quarantine(host: name)].map(\.key)
        try await operation.commit { $0.operation?.losses += losses }
        try await remove(name, id: learner.memberID, tolerance: 0, reason: "aborted")
        operation.console.log(name, "the learner was removed")
    }

    // MARK: Moving

    /// Restarts a member at its host's new address, and notifies the others.
    package func move(_ name: String) async throws(OperationError) {
        let host = try operation.host(name)
        let url = host.peerURL
        guard let id = operation.record.membership?.member(named: name)?.memberID else { return }
        let view = await operation.observe()
        let needsRestart = !view.runs(at: host)
        // The certificates for its former address are revoked when the inventory takes effect.
        try await CertificateProvisioner(operation).provision([name], isForced: needsRestart)
        if needsRestart {
            // If a majority has moved, there is no margin to keep, and only this restart brings the quorum back.
            let serves = await [view, operation.probeMembers()].contains { $0.members.values.contains(where: \.isHealthy) }
            if serves { try await MemberRestarter(operation).prepareToStop(name) }
            try await operation.commit { record in record.membership?.update(name) { $0.peerURL = url } }
            try await MemberRestarter(operation).prepareToStart(name)
            try await hosts.render([name])
            try await hosts.control([name], [.unmask, .enable, .restart])
        }
        // With one or two voters, the update needs the member itself.
        try await converge("member-update", "\(name) has not moved") { _, list in
            guard let holder = list.first(where: { $0.peerUrl == url })?.id else { return .call(.updatePeerUrl, id: id, url: url) }
            return holder == id ? .done : .call(.updatePeerUrl, id: holder, url: MemberGuard.temporaryPeerURL(of: holder))
        }
        try await hosts.waitUntilHealthy(name)
    }

    /// Undoes changes of peer URLs that were made without Covey. Members keep their connections, but would dial the wrong address.
    func restorePeerURLs() async throws(OperationError) {
        let recorded = operation.record.membership?.members ?? []
        try await converge("member-update", "the peer URLs differ from the cluster record") { _, list in
            let changed = recorded.first { member in list.contains { $0.id == member.memberID && $0.peerUrl != member.peerURL } }
            return changed.map { .call(.updatePeerUrl, id: $0.memberID, url: $0.peerURL) } ?? .done
        }
    }

    // MARK: Authentication

    package func enableAuthentication(hasServedClients: Bool = true) async throws(OperationError) {
        var isReduced = false
        try await converge("enable-authentication", "authentication is not enabled") { view, _ in
            if !view.members.values.mayLackAuthentication { return .done }
            if !isReduced, hasServedClients {
                try await ApplicationSteps(operation).noteReductionOfAccess()
                isReduced = true
            }
            return .call(.enableAuthentication)
        }
        if isReduced { try await ApplicationSteps(operation).noteReductionOfAccess() }
    }

    /// The number of voters, and the failures that they tolerate according to each other.
    func summary() async -> String {
        let view = await operation.probeMembers(isDetailed: true)
        guard let voters = view.agreedMembers?.filter({ !$0.isLearner }) else { return "too few voters report the membership" }
        let tolerance = view.tolerance(of: voters.map(\.id))
        return "voters \(voters.count), " + (tolerance < 0 ? "NO QUORUM among the connected voters" : "can lose \(tolerance)")
    }
}
