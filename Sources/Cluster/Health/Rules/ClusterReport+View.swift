// The health report of a cluster that is observed through its agents.

import Advice
import AgentProtocol
import Inventory

extension ClusterReport {
    /// Clocks that differ by more than this are reported. The limit allows for the time that the reports take to arrive.
    private static let clockSkewMax: Int64 = 30

    /// `file` is the path of `inventory`, and `now` is in nanoseconds since 1970.
    package init(_ inventory: Inventory, _ view: ClusterView, file: String, now: UInt64) {
        var evidence = Observations(ledger: view.ledger, source: "agents of \(view.agents.keys.sorted().joined(separator: ", "))")
        (evidence.file, evidence.applyCommand, evidence.observed) = (file, Remedy.apply.command(file: file), now)
        evidence.generationInEffect = view.record?.inventory.inventory.generation ?? 0
        // Until a recovery has ended, voters are missing and hosts have the data of former members. Repairing that would undo it.
        let isRecovering = view.record?.openOperation?.isRecovery == true
        evidence.votersInEffect = isRecovering ? 0 : view.record?.inventory.inventory.voters.count ?? 0
        #if PLANTED_DEFECTS
            if PlantedDefect.ignoreMissingVoters.isPlanted { evidence.votersInEffect = 0 }
        #endif
        evidence.hasOpenOperation = view.record?.openOperation != nil
        evidence.evicted = view.record?.evicted ?? []
        evidence.unreachableAgents = Set(view.unreachable.keys)
        // Certificates are judged by the hosts' median clock, so that one wrong clock, even this machine's, raises no false alarm.
        let clocks = (view.agents.values.map(\.wallClock) + [Int64(clamping: now)]).map { $0 / 1_000_000_000 }.sorted()
        let own = Int64(now / 1_000_000_000)
        let time = max(clocks[(clocks.count - 1) / 2], min(own, clocks[clocks.count / 2]))
        var certificates: [String: Int64] = [:]
        for (host, var agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            if isRecovering { agent.problems.removeAll { $0.name == HealthProblem.foreignData.rawValue } }
            certificates[host] = agent.certificates.map { $0.notAfter - time }.min()
            evidence.identities[host] = agent.agentCertificate.map { $0.notAfter - time }
            if !agent.activeRelease.isEmpty, agent.unit?.active == "active" {
                evidence.releases[host] = .init(runs: agent.runningRelease, next: agent.activeRelease)
            }
            if agent.syncTime > 0 { evidence.syncTimes[host] = agent.syncTime }
            evidence.add(host, agent, hasQuorum: view.members.values.contains { $0.isHealthy })
            if agent.isProvenEmpty { evidence.emptyHosts.append(host) }
            if let unit = agent.unit, unit.active != "active" {
                let isExplained = agent.problems.contains { $0.verdict == .fail }
                let error = unit.lastError.isEmpty || isExplained ? "" : ", last error: \(unit.lastError)"
                evidence.units[host] = "\(unit.isMasked ? "masked" : unit.active) (\(unit.ending))\(error)"
            }
        }
        evidence.certificates = certificates
        self.init(inventory, evidence, view.members)
        let general = remedies
        remedies = []
        let operation = assessOperation(view)
        assessRecord(inventory, view)
        assessHosts(inventory, view, time: time)
        // A restore loses data, so it comes after everything that may bring a host back.
        if rows.filter(\.isVoter).allSatisfy(\.isUnknown) {
            advise(.quorumUnknown, "if all hosts are lost", [view.record?.openOperation?.repeatedRestore ?? .restore])
        }
        if isRecovering { drift = [] }
        // An open operation explains most other findings, and their remedies are refused or discard its work.
        if let operation { prioritize(operation) }
        // No command helps while a host keeps its server from starting.
        let obstacles = HealthProblem.startObstacles.map(FindingCode.init)
        symptoms = symptoms.filter { obstacles.contains($0.code) } + symptoms.filter { !obstacles.contains($0.code) }
        let all = remedies + general.filter { !remedies.contains($0) }
        remedies = all.filter(\.isOnHost) + all.filter { !$0.isOnHost }
    }

    /// Returns the symptom that reports an open operation, unless the agents will end it.
    private mutating func assessOperation(_ view: ClusterView) -> Symptom? {
        guard let operation = view.record?.openOperation else { return nil }
        #if PLANTED_DEFECTS
            if PlantedDefect.ignoreStoppedOperation.isPlanted { return nil }
        #endif
        if let action = operation.maintenance {
            worsen(.maintenance, .degraded, "\(operation.owner) is \(action.text) (operation \(operation.id))")
            return nil
        }
        let state = operation.outcome.isEmpty ? "is open. If it is no longer running" : "has stopped (\(operation.outcome.reported))"
        add(Symptom(.operation, .degraded, "operation \(operation.id) of \(operation.owner) \(state)", operation.remedies))
        return symptoms.last
    }

    private mutating func assessRecord(_ inventory: Inventory, _ view: ClusterView) {
        guard let record = view.record else { return worsen(.noRecord, .unknown, "no reachable host has a valid cluster record") }
        if inventory.digest != record.inventory.inventory.digest, inventory.generation < record.inventory.inventory.generation {
            remedies.append(.pull)
        }
        notes += record.drained.map { "\($0) is drained, and is not replaced; to bring it back: \(Remedy.apply.command(file: file))" }
        if record.openOperation == nil, record.membership == nil {
            worsen(.noRecord, .unknown, "the cluster record has no members", inventory.hasAdoptedUnits ? .adopt : .apply)
        }
        if record.openOperation == nil, record.membership?.isClosed == true {
            let isPlaced = record.membership?.voters.contains { view.dataOwner(on: $0.name) == .currentMember } == true
            worsen(.closed, .atRisk, "the cluster is closed to clients, because a recovery was not completed", isPlaced ? .apply : .recover)
        }
        if record.openOperation == nil, case let others = view.membersOfOtherEngine(than: record.inventory.inventory), !others.isEmpty {
            let (wanted, other) = (record.inventory.inventory.engine.name, view.agents[others[0]]?.engine ?? "")
            let what = "the engine is \(other) on \(others.joined(separator: ", ")), and not \(wanted)"
            if record.membership?.isMigrating == true {
                worsen(.engines, .degraded, "a migration is unfinished: \(what)", .migrate(engine: other), .migrate(engine: wanted))
            } else {
                worsen(
                    .engines, .degraded, "\(what), although no migration was started", .rebuild(host: others[0]), .evict(host: others[0]))
            }
        }
        for name in record.distrustedByLastRecovery {
            advise(
                .excluded, on: name,
                "the recovery excluded \(name), and \(Remedy.apply) would add it again. If it is compromised, first run: "
                    + Remedy.evict(host: name).command(file: file))
        }
        for fork in view.forks {
            worsen(.fork, .atRisk, "some hosts run timeline \(fork.token), which a second recovery started", .apply)
        }
        if !record.pauseReason.isEmpty { notes.append("operations are paused: \(record.pauseReason)") }
        if !record.hasRecoveryKit, record.activeMembership != nil {
            notes.append(
                "no recovery kit has been stored, so the CA keys exist on one machine only: \(Remedy.exportRecoveryKit.command(file: file))"
            )
        }
        let healthy = view.members.values.filter { $0.isHealthy && $0.facts?.isLearner == false }
        if record.inventory.inventory.enablesAuthentication, healthy.count(where: \.isAuthenticationEnabled) * 2 < healthy.count {
            worsen(.authenticationOff, .degraded, "authentication is off, but the inventory enables it", .apply)
        }
        let unrecorded = view.raftVoters.count { id in view.ledger?.members.contains { $0.memberID == id } != true }
        if unrecorded > 0 {
            voters += unrecorded
            quorum = voters / 2 + 1
            tolerance = max(0, votersHealthy - quorum)
            worsen(
                .unrecordedMembers, tolerance == 0 ? .atRisk : .degraded, "\(unrecorded) of \(voters) voters are not in the cluster record",
                .apply)
        }
        guard let listed = view.agreedMembers, let members = view.ledger?.members, record.openOperation == nil else { return }
        if Set(listed.map { "\($0.id) \($0.peerUrl)" }) != Set(members.map { "\($0.memberID) \($0.peerURL)" })
            || members.contains(where: { $0.isLeaving || !$0.wasStarted })
        {
            worsen(
                .unrecordedMembers, .degraded,
                "the member list differs from the cluster record, after etcdctl or an aborted operation changed it", .apply)
        }
    }

    private mutating func assessHosts(_ inventory: Inventory, _ view: ClusterView, time: Int64) {
        let isBusy = view.record?.openOperation != nil
        let voters = view.ledger?.voters ?? []
        let working = view.workingGroup(among: voters.map(\.memberID))
        let unused = inventory.hosts.filter { view.ledger?.member(named: $0.name) == nil && view.agents[$0.name] != nil }
        let spare = (unused.first { $0.role != .voter } ?? unused.first)?.name
        for member in view.ledger?.members ?? [] where member.wasStarted || view.raftVoters.contains(member.memberID) {
            let (name, health) = (member.name, view.members[member.name])
            if view.record?.evicted.contains(name) == true {
                worsen(.evicted, on: name, .atRisk, "\(name) was evicted, but is still a member", .evict(host: name))
                continue
            }
            guard let agent = view.agents[name] else {
                var replacement = spare.map { [Remedy.replace(host: name, with: $0)] } ?? [.enroll(host: name)]
                // An open operation holds the lock, and cannot be completed without a host that is to stay a voter.
                if let open = view.record?.openOperation, open.maintenance == nil {
                    let stays = view.record?.target.inventory.voters.contains { $0.name == name } == true && !open.isRecovery
                    replacement = stays && !open.outcome.isEmpty ? [.abort(operation: open.id)] : []
                }
                guard health?.isHealthy != true else { continue }
                let listed = view.members.values.filter(\.isHealthy).flatMap { $0.members ?? [] }
                if listed.contains(where: { $0.id == member.memberID && $0.peerUrl != member.peerURL }) {
                    advise(
                        .address, on: name, "other members know \(name) at another address. If it has moved, correct the inventory",
                        [.enroll(host: name)])
                }
                // A replacement needs a quorum.
                let remedies = [.startAgent(host: name, unit: inventory.instance.unit)] + (votersHealthy < quorum ? [] : replacement)
                advise(.hostUnreachable, on: name, "\(name) may be down, or cut off from this machine", remedies)
                continue
            }
            if agent.isProvenEmpty, !isBusy {
                if !agent.has(.data) {
                    worsen(
                        .init(.data), on: name, .atRisk, "\(name): \(HealthProblem.data.text)",
                        votersHealthy > 0 ? .rebuild(host: name) : .recover)
                }
            } else if health?.isHealthy == true {
                guard health?.peers != nil, !working.contains(member.memberID) else { continue }
                tolerance = max(0, working.count - quorum)
                worsen(
                    .memberCutOff, on: name, tolerance == 0 ? .atRisk : .degraded, "\(name) is not connected to all other voters",
                    .show(.connections))
            } else if agent.has(.portInUse) {
                continue
            } else if !isBusy, votersHealthy >= quorum, agent.has(.restarts) {
                let replacement = spare.map { [Remedy.replace(host: name, with: $0)] } ?? []
                advise(on: name, "if the cause of the crashes on \(name) cannot be repaired", [.rebuild(host: name)] + replacement)
            } else if !agent.isRunning, !isBusy, view.dataOwner(on: name) == .currentMember {
                advise(.serverStopped, on: name, "the server on \(name) is stopped", [.apply])
                // A recovery is not needed if starting servers restores the quorum.
                let intact = voters.count { view.dataOwner(on: $0.name) == .currentMember }
                if level == .noQuorum, intact >= quorum, let stopped = symptoms.last { prioritize(stopped) }
            } else if !isBusy, votersHealthy >= quorum, !agent.problems.contains(where: { $0.verdict == .fail }),
                agent.certificates.allSatisfy(\.problem.isEmpty)
            {
                // A server that is ready, but does not answer its own agent, hangs.
                let hangs = agent.unit?.active == "active" && health?.isReachable == false && !agent.needsMove
                let unit = inventory.adoptedUnit(of: name) == nil ? "covey-server@\(inventory.name)" : nil
                let first = unit.flatMap { hangs ? Remedy.restartServer(host: name, unit: $0) : nil } ?? .show(.connections)
                advise(on: name, "if \(name) does not recover", [first, .apply, .rebuild(host: name)])
            }
        }
        for (name, agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            let isMember = view.ledger?.member(named: name) != nil
            if !isMember, agent.isRunning, view.dataOwner(on: name) == .formerMember {
                worsen(.formerMember, on: name, .degraded, "\(name) is no longer a member, but its server is running", .apply)
            }
            if agent.isRecordDamaged {
                worsen(.unusableRecord, on: name, isMember ? .atRisk : .degraded, "\(name): \(agent.recordProblem)", .apply)
            } else if !agent.recordProblem.isEmpty {
                worsen(
                    .unusableRecord, on: name, isMember ? .atRisk : .degraded, "\(name): \(agent.recordProblem)", .checkDisk(host: name),
                    .apply)
            }
            if isMember, !isBusy, view.lacksRevocations(name) {
                worsen(.revocations, on: name, .degraded, "\(name) has not received the latest revocations yet", .apply)
            }
            for (role, digests) in [(CARole.client, agent.clientTrustDigests), (.peer, agent.peerTrustDigests)]
            where isMember && digests.contains(where: (view.record?.distrustedCAs ?? []).contains) {
                worsen(
                    .distrustedCA, on: name, .degraded,
                    "\(name) trusts a \(role.rawValue) CA that was rotated away: \(Remedy.rotateCA(role: role.rawValue))")
            }
            if let reason = view.invalidRecords[name], view.agents.count > 1, view.invalidRecords.count == view.agents.count {
                worsen(
                    .invalidRecord, on: name, .degraded,
                    "\(name) has a record that cannot be verified (\(reason)); this machine's agent CA may be out of date")
            } else if let reason = view.invalidRecords[name] {
                worsen(
                    .invalidRecord, on: name, .degraded, "\(name) reports an invalid cluster record (\(reason)); if it was tampered with",
                    .apply, .evict(host: name))
            }
            if let listed = inventory.hosts.first(where: { $0.name == name })?.address, listed != agent.address {
                drift.append("\(name) responds at \(agent.address), not at \(listed)")
            }
            if isMember, agent.needsMove, !isBusy {
                worsen(.address, on: name, .atRisk, "\(name) does not listen for clients where the inventory in effect says", .apply)
            }
            if isMember, agent.needsRestart, agent.isRunning, !isBusy {
                let remedy = voters.count > 1 ? Remedy.apply : .restart(host: name)
                drift.append("\(name) still runs with its previous settings: \(remedy.command(file: file))")
            }
            if isMember, agent.isRenewalFailing {
                let isClockWrong = abs(agent.wallClock / 1_000_000_000 - time) > RenewalRules.clockOffsetMax
                let remedy = isClockWrong ? Remedy.synchronizeClock(host: name) : .renewCertificates(host: name)
                worsen(.init(.renewal), on: name, .degraded, "\(name): certificate renewal \(agent.renewal)", remedy)
            } else if agent.isRenewalFailing, inventory.hosts.contains(where: { $0.name == name && $0.role == .spare }) {
                worsen(
                    .init(.renewal), on: name, .degraded,
                    "the spare \(name) cannot replace a member: its certificate request \(agent.renewal)")
            }
            // With another inventory, the problem may be about names that are not in effect yet.
            if isMember, !isBusy, inventory.renewsOnHosts, agent.inventoryDigest == inventory.digest.hex, agent.file?.isSettled != false,
                let ca = agent.intermediates.first(where: { !$0.problem.isEmpty })
            {
                worsen(
                    .init(.renewal), on: name, .degraded, "\(name) cannot renew: its intermediate \(ca.name) CA \(ca.problem)",
                    .renewCertificates(host: name))
            }
            if let serial = agent.agentCertificate?.serial, !isBusy, view.record?.revoked.contains(where: { $0.serial == serial }) == true {
                worsen(
                    .agentRevoked, on: name, .degraded, "the agent on \(name) has a revoked certificate, so other agents reject it",
                    .enroll(host: name))
            }
            if let file = agent.file, !file.problem.isEmpty || !file.isSettled && !file.message.isEmpty {
                notes.append("\(name): \(file.path) \(file.problem.isEmpty ? file.message : "ignored: \(file.problem)")")
            }
        }
        assessClocks(view, time: time)
        if !inventory.renewsOnHosts, !CARole.inUse(inventory).isEmpty {
            notes.append(
                "certificates do not renew automatically (spec.tls.renewal); before they expire, run: "
                    + "\(Remedy.renewCertificates(host: nil))"
            )
        }
    }

    private mutating func assessClocks(_ view: ClusterView, time: Int64) {
        let clocks = view.agents.mapValues { $0.wallClock / 1_000_000_000 }.sorted { $0.key < $1.key }
        let own = Int64((observed ?? 0) / 1_000_000_000)
        if !clocks.isEmpty, clocks.allSatisfy({ abs($0.value - own) > RenewalRules.clockOffsetMax }) {
            notes.append("this machine's clock differs from every host's, so its certificates may be rejected; synchronize the clocks")
        }
        guard clocks.contains(where: { abs($0.value - time) > Self.clockSkewMax }) else { return }
        for (name, clock) in clocks {
            // The majority may be the ones that are wrong.
            let isOutvoted = clocks.count > 1 && abs(clock - time) > Self.clockSkewMax
            let (skew, other) = isOutvoted ? (clock - time, "") : (clock - own, " compared with this machine's")
            guard abs(skew) > Self.clockSkewMax else { continue }
            let text = "the clock of \(name) is \(Self.age(abs(skew))) \(skew > 0 ? "ahead" : "behind")\(other)"
            worsen(.clock, on: name, .degraded, text, .synchronizeClock(host: name))
        }
    }
}

extension ClusterReport.Observations {
    /// Adds what the host's agent observed.
    fileprivate mutating func add(_ host: String, _ seen: AgentPB.ObserveResponse, hasQuorum: Bool) {
        for check in seen.problems {
            let text = "\(host): \(check.evidence)"
            guard check.verdict == .warn || check.verdict == .fail else {
                notes.append(text)
                continue
            }
            let problem = HealthProblem(rawValue: check.name)
            let remedies = [problem?.remedy(on: host)].compactMap(\.self).filter { hasQuorum || $0 != .rebuild(host: host) }
            let code = problem.map(FindingCode.init) ?? .otherProblem
            problems.append(Symptom(code, on: host, check.verdict == .fail ? .atRisk : .degraded, text, remedies))
        }
        if !seen.differences.isEmpty {
            differences[host] = seen.differences.map { $0.sentence + ($0.remedy.isEmpty ? "" : "; \($0.remedy)") }
        }
        if seen.diskSize > 0 { disks[host] = DiskCapacity(freeBytes: seen.diskFree, sizeBytes: seen.diskSize) }
        if !seen.localSettings.isEmpty { localSettings[host] = seen.localSettings }
    }
}
