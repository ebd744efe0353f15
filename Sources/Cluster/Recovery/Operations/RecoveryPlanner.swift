// Finds out which data the hosts still have, and prepares a recovery from it. It changes nothing.

import Advice
import AgentProtocol
import Primitives
import Protobuf
import RecoveryModel
import Rules

package struct RecoveryPlanner: Sendable {
    private let coordinator: Coordinator

    package init(_ coordinator: Coordinator) { self.coordinator = coordinator }

    /// The state of a member's files, or of quarantined data.
    package func offlineState(_ host: String, quarantined: String = "") async throws(OperationError) -> OfflineMemberState {
        // The agent has to read the whole log, which may be long.
        let seconds = coordinator.reader.storeTimeout(seconds: 300)
        let request = AgentPB.InspectDataRequest(quarantined: quarantined)
        let json = try await coordinator.agents.document(RPC.Agent.inspectData, request, of: host, seconds: seconds)
        guard let state = OfflineMemberState(json), (0..<1 << 62).contains(state.revision ?? 0),
            [state.end.index, state.commit, state.applied].allSatisfy({ $0 < 1 << 48 })
        else {
            throw OperationError(text: "cannot decode the agent's response; it may run a different version")
        }
        return state
    }

    /// Whether the cluster serves without the excluded hosts. One serving voter proves a quorum, even if the others cannot be reached.
    package func hasQuorum(_ view: ClusterView) -> Bool {
        guard let record = view.record, let membership = record.activeMembership else { return false }
        if view.substituteVoters != nil { return true }
        let trusted = membership.members.filter { !coordinator.agents.excluded.contains($0.name) }
        return trusted.contains { voter in
            guard voter.wasStarted, let member = view.members[voter.name], member.isHealthy else { return false }
            let voters = member.members?.filter { !$0.isLearner }.map(\.id) ?? view.raftVoters
            let reached = trusted.map(\.memberID).filter { $0 == voter.memberID || member.peers?.contains($0) ?? true }
            // If the hosts that decide the record are gone, no operation but a recovery can ever start.
            return voters.isMajority(reached.contains)
                && record.acceptors.isMajority { view.agents[$0] != nil || reached.contains(membership.member(named: $0)?.memberID ?? 0) }
        }
    }

    /// Falls back on the data of former members if no member has any that can be read. Abandoned hosts keep theirs after a recovery.
    package func assess(_ view: ClusterView) async -> RecoveryAssessment {
        let current = await assess(view, former: [])
        let former = view.agents.keys.sorted().filter { view.dataOwner(on: $0) == .formerMember }
        if case .hasQuorum = current.verdict { return current }
        return current.best != nil || former.isEmpty ? current : await assess(view, former: former)
    }

    private func assess(_ view: ClusterView, former: [String]) async -> RecoveryAssessment {
        let voters = view.ledger?.members.map(\.name) ?? coordinator.inventory.voters.map(\.name)
        let names = voters + former.filter { !voters.contains($0) }
        let distrustsMember = voters.contains(where: coordinator.agents.excluded.contains)
        let reports = await names.concurrentMap { name in
            var voter = VoterRecoveryState(name: name, hasAgent: view.agents[name] != nil)
            voter.canVote = !former.contains(name) && view.ledger?.member(named: name)?.wasStarted != false
            guard let agent = view.agents[name] else { return voter }
            // A server that runs without its files has no data either.
            guard agent.data?.state != .absent else {
                voter.problem = "data directory is missing"
                return voter
            }
            voter.isRunning = agent.isRunning
            voter.isDataUnknown = !agent.hasData
            do throws(OperationError) { voter.offlineState = try await offlineState(name) } catch {
                voter.problem = error.text.replacing("agent on \(name): ", with: "").reported
            }
            // A former member writes its files when its host returns, so their time says nothing about the data.
            // etcd writes to its store when it starts, so the file's time proves nothing.
            if former.contains(name) || voter.offlineState?.engine == "etcd" { voter.offlineState?.changed = 0 }
            if let state = voter.offlineState, let host = coordinator.inventory.hosts.first(where: { $0.name == name }) {
                voter.isCutOff =
                    agent.address == host.address && state.members.contains { $0.id == state.member && !$0.peerURLs.contains(host.peerURL) }
            }
            if voter.isRunning, distrustsMember { voter.isCutOff = true }
            if let unit = agent.unit, !voter.isRunning, voter.problem.isEmpty {
                voter.problem = "the server is \(unit.isMasked ? "masked" : unit.summary)\(unit.lastLogSuffix)"
            }
            return voter
        }
        guard former.isEmpty, let ledger = view.ledger else {
            // The latest timeline has the most recent data, however few hosts are left of it.
            let timelines = ((view.record?.endedTimelines ?? []) + (view.ledger.map { [$0.timeline] } ?? [])).map {
                ClusterID($0.clusterId)
            }
            return RecoveryAssessment(reports, cluster: timelines.last { id in reports.contains { $0.offlineState?.cluster == id } })
        }
        let ids = Dictionary(ledger.members.map { ($0.name, MemberID($0.memberID)) }) { first, _ in first }
        var assessment = RecoveryAssessment(reports, cluster: ClusterID(ledger.timeline.clusterId)).usingRaftConfiguration(ids: ids)
        let acceptors = view.record?.acceptors ?? []
        assessment.absentAcceptors = acceptors.filter { view.agents[$0] == nil }
        assessment.acceptorsLacking = acceptors.count / 2 + 1 - acceptors.count { view.agents[$0] != nil }
        return assessment
    }

    /// The plan to continue with the most recent data. Throws, with advice, if no recovery is needed or none is possible.
    package func plan(_ assessment: RecoveryAssessment, _ view: ClusterView) throws(OperationError) -> RecoveryPlan {
        let ledger = try coordinator.checking {
            guard let ledger = view.record?.activeMembership else {
                throw Refusal(
                    "RECORD", "no reachable host has a record of cluster \(coordinator.inventory.name)", "If its hosts are lost", .restore)
            }
            if case .hasQuorum(let start) = assessment.verdict {
                try view.checkStartObstacles(on: start)
                let what = "no data is lost, so no recovery is needed"
                if case let crashing = start.filter({ view.agents[$0]?.has(.restarts) == true }), !crashing.isEmpty {
                    throw Refusal(
                        "QUORUM", "no data is lost, but the server keeps crashing on \(crashing.joined(separator: ", "))",
                        "If the cause in its journal cannot be repaired",
                        .planRecovery(excluding: coordinator.agents.excluded.sorted() + crashing))
                }
                if coordinator.agents.excluded.isEmpty, case let moved = assessment.voters.filter(\.isCutOff).map(\.name), !moved.isEmpty {
                    throw Refusal("QUORUM", "\(what): only the address of \(moved.joined(separator: ", ")) has changed", "Run", .apply)
                }
                throw start.isEmpty
                    ? Refusal(
                        "QUORUM", "\(what): enough members are running, but they cannot reach each other",
                        "Restart a server that hangs with systemctl on its host. If a host cannot be trusted, add --exclude HOST. "
                            + "Otherwise check them", .show(.connections))
                    : Refusal(
                        "QUORUM", "\(what): start \(start.joined(separator: ", "))",
                        "If one cannot start, add --exclude HOST. Otherwise run",
                        view.record?.openOperation.map { .resume(operation: $0.id) } ?? .apply)
            }
            return ledger
        }
        guard let best = assessment.best, let state = best.offlineState else {
            let away = assessment.unreachable.map(\.name)
            try coordinator.checking { try view.checkStartObstacles(on: away, among: [.missingMount]) }
            let wait = away.isEmpty ? "Restore" : "Wait for \(away.joined(separator: ", ")), or restore"
            let latest = coordinator.inventory.backup.map {
                Remedy.restoreBackup("latest", identity: $0.recipients.isEmpty ? nil : "KEY-FILE")
            }
            let refusal = Refusal(
                "DATA", "no reachable host has data of \(ledger.cluster)", "\(wait) from a backup or from quarantined data",
                view.record?.openOperation?.repeatedRestore ?? latest ?? .restore, .show(.quarantine))
            throw OperationError(refusal, file: coordinator.file)
        }
        let lost = ledger.voters.map(\.name).filter { name in !assessment.ranked.contains { $0.name == name } }
        let states = assessment.ranked.compactMap(\.offlineState)
        let restored = state.revisionMax ?? view.members[best.name]?.facts?.revision ?? 1
        var losses = DataLossEstimate(of: state, among: states).messages(
            best.name, lost: lost, changed: state.changed > 0 ? UTCTime.stamp(state.changed.bounded) + " UTC" : "\(best.name) lost contact")
        if view.dataOwner(on: best.name) == .formerMember {
            losses = [
                "CERTAIN DATA LOSS: \(best.name) is no longer a member, and its data ends at revision \(restored), at an unknown time. "
                    + "Everything that was written since then is lost. A backup may be more recent: \(Remedy.show(.backups))"
            ]
        }
        return RecoveryPlan(
            cluster: ledger.cluster, token: ledger.token, made: coordinator.environment.runtime.now,
            survivors: assessment.ranked.compactMap { voter in voter.offlineState.map { .init(name: voter.name, end: $0.end) } },
            lost: lost,
            bump: try Self.bump(restored: restored, seen: states.compactMap(\.revisionMax).max() ?? restored, view), losses: losses)
    }

    /// What a new recovery loses by taking the place of an unfinished one, whose data may not be in any member's directory yet.
    package func lossOfUnfinishedRecovery(_ view: ClusterView) -> String? {
        guard let open = view.record?.openOperation, open.isRecovery else { return nil }
        let remedies = [.resume(operation: open.id), open.repeatedRestore].compactMap(\.self)
        return "The restore or recovery \(open.id) is unfinished, and this plan DISCARDS the data that it was to bring back. "
            + "To finish it, run this INSTEAD of the plan: \(remedies.text(file: coordinator.file))"
    }

    /// The recovery that a saved plan describes, unless the hosts' data has changed since. Exit code 6 means that the plan is out of date.
    package func recovery(_ plan: RecoveryPlan, _ view: ClusterView) async throws(OperationError) -> DisasterRecovery {
        let assessment = try await checkIsCurrent(plan, view)
        var spec = try coordinator.newTimeline(on: plan.best.name, view, bump: plan.bump)
        if let state = assessment.ranked.first(where: { $0.name == plan.best.name })?.offlineState {
            (spec.parent, spec.branchRevision) = (state.cluster.rawValue, state.revision ?? 0)
        }
        spec.dropsLeases = mayLoseWrites(plan, assessment, view)
        return DisasterRecovery(spec)
    }

    /// Without a lost write, every lock still has its latest holder.
    package func mayLoseWrites(_ plan: RecoveryPlan, _ assessment: RecoveryAssessment, _ view: ClusterView) -> Bool {
        guard plan.backup == nil, let state = assessment.ranked.first(where: { $0.name == plan.best.name })?.offlineState else {
            return true
        }
        let isComplete = DataLossEstimate(of: state, among: assessment.ranked.compactMap(\.offlineState)).isComplete
        return !isComplete || view.dataOwner(on: plan.best.name) == .formerMember
    }

    @discardableResult
    package func checkIsCurrent(_ plan: RecoveryPlan, _ view: ClusterView) async throws(OperationError) -> RecoveryAssessment {
        let assessment = await assess(view)
        var objection = view.ledger?.token == plan.token ? plan.objection(assessment) : "it is for another cluster or timeline"
        if objection == nil, hasQuorum(view) { objection = "the cluster has quorum" }
        if let objection {
            throw OperationError(
                .outdatedPlan,
                text:
                    "the plan is out of date: \(objection).\n"
                    + "Create a new plan: \(Remedy.recover.command(file: coordinator.file))"
                    + plan.excluded.map { " --exclude \($0)" }.joined())
        }
        return assessment
    }

    /// The host on which a backup is restored; nil if no voter's agent is reachable. Its server can start only after the old ones have been
    /// stopped for good, so a host that is known to run one is preferred, and one on which a restore has failed comes last.
    package func firstHostOfRestore(_ view: ClusterView) -> String? {
        let failed = view.record?.operation.flatMap { $0.state == "open" || $0.isAborted ? $0.options?.newCluster?.host : nil }
        func doubts(_ name: String) -> Int {
            guard name != failed, let agent = view.agents[name] else { return .max }
            let isSound = agent.differences.isEmpty && !agent.isInstallationIncomplete && agent.startObstacle == nil
            return (isSound ? 0 : 4) + (view.members[name]?.isHealthy == true ? 0 : 2) + (agent.localSettings.isEmpty ? 0 : 1)
        }
        return coordinator.inventory.voters.map(\.name).filter { view.agents[$0] != nil }.min { doubts($0) < doubts($1) }
    }

    /// The highest revision that any reachable host has seen; nil if none reports one.
    package func lastRevision(_ view: ClusterView) async -> Int64? {
        let offline = view.ledger == nil ? [] : await assess(view).ranked.compactMap { $0.offlineState?.revisionMax }
        return (view.members.values.compactMap(\.facts?.revision) + offline).max()
    }

    package static func bump(restored: Int64, seen: Int64, _ view: ClusterView) throws(OperationError) -> Int64 {
        let highest = max(RevisionBump.isPlausible(seen) ? seen : 0, view.record?.revisionFloor ?? 0)
        guard restored < RevisionBump.revisionMax, let bump = RevisionBump.bump(restored: restored, seen: highest) else {
            throw OperationError(
                .refused, text: "the data has revision \(restored), which only tampering can explain; use other data, such as a backup")
        }
        return bump
    }

    // MARK: Quarantine

    package func quarantine(on host: String) async throws(OperationError) -> [AgentPB.QuarantinedData] {
        let response: AgentPB.ListQuarantineResponse = try await coordinator.agents.call(
            host, RPC.Agent.listQuarantine, AgentPB.Empty(), policy: .patientProbe)
        return response.entries.filter { isPlainName($0.name) }.map { entry in
            var entry = entry
            (entry.path, entry.reason, entry.operation) = (entry.path.reported, entry.reason.reported, entry.operation.reported)
            (entry.time, entry.bytes) = (entry.time.bounded, entry.bytes.bounded)
            return entry
        }
    }

    /// The recovery that replaces the cluster's data with a copy of quarantined data, and an upper bound of its revision.
    package func recovery(from entry: String, on host: String, _ view: ClusterView) async throws(OperationError) -> (
        DisasterRecovery, revision: Int64
    ) {
        guard let chosen = try await quarantine(on: host).first(where: { $0.name == entry }) else {
            throw OperationError(.usage, text: "\(host) has no quarantined data named \(entry); see: \(Remedy.show(.quarantine))")
        }
        let state = try await offlineState(host, quarantined: entry)
        try await compare(chosen, state, withHosts: view.agents.keys.sorted().filter { $0 != host })
        let revision = state.revisionMax ?? 1
        var spec = try coordinator.newTimeline(
            on: host, view, bump: try Self.bump(restored: revision, seen: await lastRevision(view) ?? 0, view))
        (spec.quarantined, spec.parent, spec.branchRevision) = (entry, state.cluster.rawValue, state.revision ?? 0)
        return (DisasterRecovery(spec), revision)
    }

    /// An operation that ends a timeline quarantines the data of all members, and some of them may have been behind.
    private func compare(_ chosen: AgentPB.QuarantinedData, _ state: OfflineMemberState, withHosts hosts: [String])
        async throws(OperationError)
    {
        var best: (host: String, entry: String, state: OfflineMemberState)?
        for host in hosts {
            for entry in try await quarantine(on: host)
            where entry.operation == chosen.operation && entry.data?.clusterId == state.cluster.rawValue {
                do throws(OperationError) {
                    let other = try await offlineState(host, quarantined: entry.name)
                    if (best?.state ?? state).end < other.end { best = (host, entry.name, other) }
                } catch { coordinator.console.log(host, "! \(entry.name) may have more data, but cannot be read: \(error.text)") }
            }
        }
        guard let best else { return }
        let remedy = Remedy.restoreQuarantine(host: best.host, entry: best.entry).command(file: coordinator.file)
        guard let more = best.state.revision, let own = state.revisionMax, more > own else {
            return coordinator.console.show(
                "! The data on \(best.host) has a longer log, and may have more writes. To use it instead: \(remedy)\n")
        }
        throw OperationError(
            .refused,
            text: "DATA: this member was behind. Its data ends at revision \(own), and that on \(best.host) reaches \(more): \(remedy)\n"
                + "If that data cannot be used, add: --exclude \(best.host)")
    }
}
