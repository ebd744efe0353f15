// The health report of a cluster that is observed through its agents.

import Advice
import AgentProtocol
import Inventory

extension ClusterReport {
    /// Clocks that differ by more than this are reported. The limit allows for the time that the reports take to arrive.
    private static let clockSkewMax: Int64 = 30

    /// For an operator's inventory file as it is written.
    package init(source: InventoryDocument, _ view: ClusterView, file: String, now: UInt64, isOnHost: Bool = false) {
        // A file that cannot be resolved is reported as differing from the inventory in effect.
        let inventory = ((try? view.record?.content.resolving(source)) ?? source).inventory
        self.init(inventory, view, file: file, now: now, isOnHost: isOnHost)
        guard !isOnHost else { return }
        if let note = AgentPB.InventoryDeviations(of: inventory, from: source.inventory).summary(of: inventory, file: file) {
            notes.append(note)
        }
        if view.record?.content.isUndone(by: source.inventory, resolved: inventory) == true {
            drift.insert("\(file) would undo recent changes. If it is outdated: \(Remedy.pull.command(file: file))", at: 0)
        }
    }

    /// `file` is the path of `inventory`, and `now` is in nanoseconds since 1970. On a host, `now` is no second opinion on the time.
    package init(_ inventory: Inventory, _ view: ClusterView, file: String, now: UInt64, isOnHost: Bool = false) {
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
        evidence.settledRelease = view.settledRelease
        evidence.evicted = view.record?.evicted ?? []
        evidence.unreachableAgents = Set(view.unreachable.keys)
        // Certificates are judged by the hosts' median clock, so that one wrong clock, even this machine's, raises no false alarm.
        let own = Int64(now / 1_000_000_000)
        let clocks = (view.agents.values.map { $0.wallClock / 1_000_000_000 } + (isOnHost && !view.agents.isEmpty ? [] : [own])).sorted()
        let time = max(clocks[(clocks.count - 1) / 2], min(own, clocks[clocks.count / 2]))
        var certificates: [String: Int64] = [:]
        for (host, var agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            if isRecovering { agent.problems.removeAll { $0.name == HealthProblem.foreignData.rawValue } }
            if let first = agent.certificates.min(by: { $0.notAfter < $1.notAfter }) {
                // A certificate that cannot be read has no dates.
                if first.notAfter > 0 { certificates[host] = first.notAfter - time }
                if first.due <= time, first.isExternal || !inventory.renewsOnHosts { evidence.dueCertificates.insert(host) }
                evidence.externalCertificates[host] = first.externalDirectory(inventory).map {
                    CertificateExpiry.externalRemedy(first.name, $0, host)
                }
            }
            evidence.identities[host] = agent.agentCertificate.map { $0.notAfter - time }
            if !agent.activeRelease.isEmpty, agent.unit?.active == "active" {
                evidence.releases[host] = .init(runs: agent.runningRelease, next: agent.activeRelease)
            }
            if agent.syncTime > 0 { evidence.syncTimes[host] = agent.syncTime }
            evidence.add(host, agent, of: inventory.name, hasQuorum: view.members.values.contains { $0.isHealthy })
            if agent.isProvenEmpty { evidence.emptyHosts.append(host) }
            if let unit = agent.unit, unit.active != "active" {
                let isExplained = agent.problems.contains { $0.verdict == .fail }
                // What a server logs while it starts is no error.
                let error = unit.lastError.isEmpty || isExplained || unit.mainProcess > 0 ? "" : ", last error: \(unit.lastError)"
                evidence.units[host] = "\(unit.isMasked ? "masked" : unit.active) (\(unit.ending))\(error)"
            }
        }
        evidence.certificates = certificates
        self.init(inventory, evidence, view.members)
        if let refusal = view.survivingOriginal(on: inventory) ?? view.replacedCluster {
            // All other rules would compare one cluster's hosts with the other's record.
            symptoms = []
            remedies = []
            drift = []
            add(Symptom(.foreignCluster, .unknown, "\(refusal.what). \(refusal.advice)", refusal.remedies))
            return
        }
        var general = remedies
        remedies = []
        let operation = assessOperation(view)
        assessRecord(inventory, view)
        notes += view.record?.issued.expiringGrants(now: time) ?? []
        for symptom in view.rollbackSymptoms { add(symptom) }
        assessDifferences(view)
        assessHosts(inventory, view, time: time)
        assessClocks(view, time: time, own: isOnHost ? time : own)
        assessAgentLinks(view)
        for symptom in [CARole.client, .peer].flatMap({ PortMonitor.symptoms($0, rows, view) }) { add(symptom) }
        for symptom in Applications(view, now: time)?.symptoms ?? [] { add(symptom) }
        describeRepairs(view)
        if let symptom = view.suspectedRelease {
            add(symptom)
            // An unresponsive server may only be starting.
            if symptom.remedies == [.rollBack], !view.crashingVoters.isEmpty { prioritize(symptom) }
        }
        let adoption = view.outdatedAdoption.map { Symptom(.advice, .healthy, "\($0.what). \($0.advice)", $0.remedies) }
        if let symptom = view.lastCopy ?? adoption {
            // These would end a server that is needed.
            func endsServer(_ remedy: Remedy) -> Bool {
                switch remedy {
                case .rebuild, .evict: true
                default: false
                }
            }
            for index in symptoms.indices { symptoms[index].remedies.removeAll(where: endsServer) }
            remedies = symptom.remedies + remedies.filter { !endsServer($0) && !symptom.remedies.contains($0) }
            general.removeAll(where: endsServer)
            add(symptom)
            prioritize(symptom)
        }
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
        if view.isOperationRunning {
            runningOperation = operation.id
            // Until a recovery has ended, the cluster has fewer voters than it seems to need.
            if operation.isRecovery {
                worsen(.operation, .degraded, view.operationSummary)
            } else {
                notes.append(view.operationSummary)
            }
            return nil
        }
        if let action = operation.maintenance {
            worsen(.maintenance, .degraded, "\(operation.owner) is \(action.text) (operation \(operation.id))")
            return nil
        }
        let state =
            operation.outcome.isEmpty ? "is open, but its command is no longer running" : "has stopped (\(operation.outcome.reported))"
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
        let admission =
            record.inventory.inventory.admitsClientsEarly ? "may have outdated users and roles" : "is closed to clients of other hosts"
        if record.openOperation != nil, record.activeMembership?.isClosed == true {
            worsen(.closed, .atRisk, "the cluster \(admission) until the operation has ended")
        } else if record.openOperation == nil, record.membership?.isClosed == true {
            let isPlaced = record.membership?.voters.contains { view.dataOwner(on: $0.name) == .currentMember } == true
            worsen(.closed, .atRisk, "the cluster \(admission), because a recovery was not completed", isPlaced ? .apply : .recover)
        }
        if record.openOperation == nil, case let others = view.membersOfOtherEngine(than: record.inventory.inventory), !others.isEmpty {
            let (wanted, other) = (record.inventory.inventory.engine.name, view.agents[others[0]]?.engine ?? "")
            let what = "the engine is \(other) on \(others.joined(separator: ", ")), and not \(wanted)"
            if record.membership?.isMigrating == true {
                worsen(.engines, .degraded, "a migration is unfinished: \(what)", .migrate(engine: other), .migrate(engine: wanted))
            } else if record.inventory.inventory.adoptedUnit(of: others[0]) != nil {
                worsen(.engines, .degraded, "\(what). If it was migrated by hand, let the agents take it over", .migrate(engine: other))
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
        let discarded = record.openOperation == nil ? record.content.certificatesOfHosts(absentFrom: inventory) : []
        for name in Set(discarded.map { $0.holder(in: inventory) }).sorted() {
            notes.append("\(name) is not in the inventory, but its certificates are valid until an operator applies one without it")
        }
        // The agent CA comes first, because its holder could undo the other rotations.
        if record.openOperation == nil, let ca = record.exposedCAs.min(by: { $0.role < $1.role }) {
            let isLast = record.exposedCAs.allSatisfy { $0.role == CARole.client.rawValue }
            worsen(
                .distrustedCA, .degraded, "the former operator \(ca.holder) has the key of a trusted \(ca.role) CA",
                isLast ? .rotateCA(role: ca.role) : .revokeOperator(ca.holder, rotatingCAs: true))
        }
        for role in [CARole.peer, .client] where record.openOperation == nil {
            let trusted = VoterBundles(role, view).digests.values.joined()
            guard record.formerHolders.contains(where: { $0.holder.isEmpty && trusted.contains($0.fingerprint) }) else { continue }
            let text = "the key of a trusted \(role.rawValue) CA was lost, and gives anyone who has it full access to the data"
            worsen(.distrustedCA, .degraded, text, .rotateCA(role: role.rawValue))
        }
        if !record.pauseReason.isEmpty { notes.append("operations are paused: \(record.pauseReason)") }
        if !record.hasRecoveryKit, record.activeMembership != nil {
            notes.append(
                "no recovery kit has been stored for the current CAs and backup keys: \(Remedy.exportRecoveryKit.command(file: file))"
            )
        }
        let healthy = view.members.values.filter { $0.isHealthy && $0.facts?.isLearner == false && !$0.isAuthenticationUnknown }
        let isOff = healthy.count(where: \.isAuthenticationEnabled) * 2 < healthy.count
        // An operation enables it as one of its last steps.
        if isOff, record.inventory.inventory.enablesAuthentication, runningOperation == nil {
            worsen(.authenticationOff, .degraded, "authentication is off, but the inventory enables it", .apply)
        } else if healthy.isEmpty, votersHealthy > 0, record.inventory.inventory.enablesAuthentication {
            notes.append("authentication was NOT CHECKED, because no member has reported its state in time")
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
        // An operator without the CA keys can use only a spare that has its intermediate CAs.
        let spares = unused.filter { $0.role != .voter }
        if view.record?.content.hasOperatorsWithoutCAs == true, !spares.contains(where: { view.canJoin($0.name) }),
            let name = spares.first?.name, let obstacle = view.obstacle(toJoining: name)
        {
            notes.append("an operator without the CA keys cannot replace a member with \(name): \(obstacle)")
        }
        let spare = (spares.first { view.canJoin($0.name) } ?? spares.first ?? unused.first)?.name
        for member in view.ledger?.members ?? [] where member.wasStarted || view.raftVoters.contains(member.memberID) {
            let (name, health) = (member.name, view.members[member.name])
            if view.record?.evicted.contains(name) == true {
                worsen(.evicted, on: name, .atRisk, "\(name) was evicted, but is still a member", .evict(host: name))
                continue
            }
            if !isBusy, !member.isLeaving, view.agreedMembers?.contains(where: { $0.id == member.memberID }) == false {
                advise(.memberRemoved, on: name, "\(name) was removed from the cluster, but not by a completed operation", [.apply])
            }
            guard let agent = view.agents[name] else {
                var replacement = spare.map { [Remedy.replace(host: name, with: $0)] } ?? [.enroll(host: name)]
                // An open operation holds the lock, and cannot be completed without a host that is to stay a voter.
                if let open = view.record?.openOperation, open.maintenance == nil {
                    let stays = view.record?.target.inventory.voters.contains { $0.name == name } == true && !open.isRecovery
                    replacement = stays && !open.outcome.isEmpty ? [.abort(operation: open.id)] : []
                }
                guard health?.isHealthy != true else { continue }
                let start = Remedy.startAgent(host: name, unit: inventory.instance.unit)
                // The other agents end this operation if the host stays away.
                if view.record?.openOperation?.maintenance == .reboot(host: name) {
                    advise(.hostRebooting, on: name, "\(name) has shut down for a coordinated reboot")
                    advise(on: name, "if it does not come back", [start])
                    continue
                }
                let listed = view.members.values.filter(\.isHealthy).flatMap { $0.members ?? [] }
                if listed.contains(where: { $0.id == member.memberID && $0.peerUrl != member.peerURL }) {
                    advise(
                        .address, on: name, "other members know \(name) at another address. If it has moved, correct the inventory",
                        [.enroll(host: name)])
                }
                // A replacement needs a quorum.
                var remedies = [start] + (votersHealthy < quorum ? [] : replacement)
                var text = "\(name) may be down, or cut off from this machine"
                var offersEnrollment = false
                if health?.isUnknown != false, let peer = view.hosts(connectedTo: member.memberID).first {
                    text =
                        "\(name) does not respond to this machine, but \(peer) is still connected to its member. "
                        + "Check the firewalls and the MTU, and whether its agent runs"
                    // A working member need not be replaced because its agent does not start.
                    offersEnrollment = true
                } else if let reason = view.unreachable[name], reason.contains("server preface: remote error"), !view.agents.isEmpty {
                    text = "the agent on \(name) does not accept this machine's certificate (\(reason))"
                    offersEnrollment = true
                } else if let reason = view.unreachable[name], reason.contains("certificate"), !view.agents.isEmpty {
                    text = "\(name) responds, but not with the certificates of this cluster's agents (\(reason))"
                    offersEnrollment = true
                }
                if offersEnrollment, !remedies.contains(.enroll(host: name)) { remedies.insert(.enroll(host: name), at: 1) }
                advise(.hostUnreachable, on: name, text, remedies)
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
            } else if symptoms.contains(where: { $0.host == name && FindingCode.ofFailingDisks.contains($0.code) }) {
                // A rebuild would use the same disk.
                guard !isBusy, votersHealthy >= quorum, let spare else { continue }
                advise(on: name, "if the disk of \(name) cannot be repaired", [.replace(host: name, with: spare)])
            } else if !isBusy, votersHealthy >= quorum, agent.has(.restarts) {
                let replacement = spare.map { [Remedy.replace(host: name, with: $0)] } ?? []
                advise(on: name, "if the cause of the crashes on \(name) cannot be repaired", [.rebuild(host: name)] + replacement)
            } else if !agent.isRunning || agent.unit?.failure.isEmpty == false, !isBusy, view.dataOwner(on: name) == .currentMember {
                add(view.endedServer(on: name))
                // A recovery is not needed if starting servers restores the quorum.
                let intact = voters.count { view.dataOwner(on: $0.name) == .currentMember }
                if level == .noQuorum, intact >= quorum, let stopped = symptoms.last { prioritize(stopped) }
            } else if !isBusy, votersHealthy >= quorum, !agent.problems.contains(where: { $0.verdict == .fail }),
                agent.certificates.allSatisfy(\.problem.isEmpty)
            {
                assessRunningServer(of: member, agent, inventory, view)
            } else if !isBusy, agent.engine == "covey", agent.unit?.active == "active", health?.isSilent == true {
                // Unlike etcd, this server reports its status without a quorum.
                reportHungServer(on: name, .restartServer(host: name, unit: "covey-server@\(inventory.name)"))
            }
        }
        for (name, agent) in view.agents.sorted(by: { $0.key < $1.key }) {
            let isMember = view.ledger?.member(named: name) != nil
            if !isMember, agent.isRunning, view.dataOwner(on: name) == .formerMember {
                worsen(.formerMember, on: name, .degraded, "\(name) is no longer a member, but its server is running", .apply)
            }
            if let original = view.originalOfData(on: name) {
                worsen(
                    .formerMember, on: name, .degraded, "\(name) has a copy of the data of \(original), as a cloned machine does", .apply)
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
            for role in CARole.allCases where !isBusy && role.settings(inventory).files != nil {
                let bundles = VoterBundles(role, view).digests
                guard let own = bundles[name], bundles.values.count(where: { $0 == own }) * 2 <= bundles.count else { continue }
                worsen(
                    .distrustedCA, on: name, .degraded, "\(name) has other \(role.rawValue) CAs than most members",
                    .renewCertificates(host: nil))
            }
            if let reason = view.invalidRecords[name], view.agents.count > 1, view.invalidRecords.count == view.agents.count {
                worsen(
                    .invalidRecord, on: name, .degraded,
                    "\(name) has a record that cannot be verified (\(reason)); this machine's agent CA may be out of date. An operator "
                        + "without the CA keys needs a new grant (\(Remedy.requestGrant(name: nil))). With them", .pull)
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
            if isMember, !isBusy, inventory.renewsOnHosts, agent.inventoryDigest == inventory.digest.hex, agent.file?.isSettled != false {
                for role in CARole.issuedByCovey(inventory) {
                    let problem = agent.intermediates.first { $0.name == role.rawValue }?.problem ?? "is missing"
                    guard !problem.isEmpty else { continue }
                    let text = "\(name) cannot renew: its intermediate \(role.rawValue) CA \(problem)"
                    worsen(.init(.renewal), on: name, .degraded, text, .renewCertificates(host: name))
                }
            }
            if let serial = agent.agentCertificate?.serial, !isBusy, view.record?.revoked.contains(where: { $0.serial == serial }) == true {
                worsen(
                    .agentRevoked, on: name, .degraded, "the agent on \(name) has a revoked certificate, so other agents reject it",
                    .enroll(host: name))
            } else if let serial = agent.agentCertificate?.serial, !isBusy, view.invalidRecords[name] == nil,
                view.record?.agents.admits(name, serial: serial) == false
            {
                let text = "the cluster record does not list the certificate of the agent on \(name), so the agents reject it"
                worsen(.agentUnlisted, on: name, .degraded, text, .apply)
            }
            if let file = agent.file, !file.problem.isEmpty || !file.isSettled && !file.message.isEmpty {
                notes.append("\(name): \(file.path) \(file.problem.isEmpty ? file.message : "ignored: \(file.problem)")")
            }
        }
        for name in view.record.map({ AdoptedCertificates.unused(in: $0.inventory.inventory) }) ?? [] {
            let text =
                "the certificates of \(name) are not checked, and revocations have no effect there. Return to mode external in spec.tls"
            worsen(.certificateExpiry, on: name, .degraded, text, .apply)
        }
        if !inventory.renewsOnHosts, !CARole.inUse(inventory).isEmpty {
            notes.append(
                "certificates do not renew automatically (spec.tls.renewal); before they expire, run: "
                    + "\(Remedy.renewCertificates(host: nil))"
            )
        }
    }

    /// For a member that does not serve, although the others do and its host has no known fault.
    private mutating func assessRunningServer(
        of member: Ledger.Member, _ agent: AgentPB.ObserveResponse, _ inventory: Inventory, _ view: ClusterView
    ) {
        let (name, health) = (member.name, view.members[member.name])
        var first = Remedy.show(.connections)
        // A server that is ready, but does not answer its own agent, hangs.
        if agent.unit?.active == "active", health?.facts == nil, !agent.needsMove {
            if inventory.adoptedUnit(of: name) == nil { first = .restartServer(host: name, unit: "covey-server@\(inventory.name)") }
            // A probe that has not reached the server shows nothing about it.
            if health?.isRejected == false, health?.isUnknown == false { reportHungServer(on: name, first) }
        } else if agent.isRunning, view.members.values.contains(where: { $0.peers != nil }),
            view.hosts(connectedTo: member.memberID).isEmpty
        {
            advise(.memberIsolated, on: name, "the server on \(name) runs, but has no connection to the other members", [first])
        } else if agent.unit?.active == "active", health?.facts?.leaderID == 0, view.leader != nil {
            let text =
                "the server on \(name) runs, but the leader's messages do not reach it. "
                + "Check its firewall\(inventory.hosts.nameAdvice) and its MTU"
            advise(.memberIsolated, on: name, text, [first])
        }
        advise(on: name, "if \(name) does not recover", [first, .apply, .rebuild(host: name)])
    }

    private mutating func reportHungServer(on name: String, _ remedy: Remedy) {
        advise(.memberHung, on: name, "the server on \(name) runs, but does not respond; it hangs, or waits for its disk", [remedy])
    }

    /// An agent that this machine reaches may be unreachable for the others.
    private mutating func assessAgentLinks(_ view: ClusterView) {
        let members = view.ledger?.members.map(\.name) ?? []
        for name in members where view.agents[name]?.hasJustStarted == false {
            let others = members.filter { $0 != name && view.agents[$0]?.unreachableAgents.contains(name) == true }
            guard !others.isEmpty else { continue }
            let text = "the agent on \(name) runs, but \(others.joined(separator: ", ")) cannot reach its port \(view.instance.agentPort)"
            worsen(.agentUnreachable, on: name, .degraded, text, .show(.connections))
        }
    }

    /// Edited settings are only drift. Anything else that a host lacks would stop it at its next start, or leave it unmonitored.
    private mutating func assessDifferences(_ view: ClusterView) {
        guard view.record?.openOperation == nil else { return }
        for (name, agent) in view.agents.sorted(by: { $0.key < $1.key }) where view.record?.evicted.contains(name) != true {
            // Other rules report a server that is merely stopped, and the faults that `covey apply` does not repair.
            let couldStart = agent.unit?.isMasked == false && (agent.activeRelease.isEmpty || agent.canStartActiveRelease)
            let isOnlyStopped = !agent.isRunning && couldStart && view.members[name]?.isReachable != true
            let hasFault = agent.isProvenEmpty || symptoms.contains { $0.host == name && $0.code.role == .hostFault }
            for difference in agent.differences where difference.lines.isEmpty && !(isOnlyStopped && difference.kind == .unit) {
                let text = "\(name): \(difference.sentence)" + (difference.remedy.isEmpty ? "" : "; \(difference.remedy)")
                add(Symptom(.differs, on: name, .degraded, text, difference.remedy.isEmpty && !hasFault ? [.apply] : []))
            }
        }
    }

    private mutating func describeRepairs(_ view: ClusterView) {
        guard let record = view.record else { return }
        let settings = record.inventory.inventory.maintenance
        let open = record.openOperation
        func isReported(_ problem: HealthProblem) -> Bool { view.agents.values.contains { $0.has(problem) } }
        let isActive = record.pauseReason.isEmpty && (open == nil || open?.maintenance != nil || runningOperation != nil)
        let mayReplace = settings.replacesMembers && isActive && votersHealthy >= quorum && !isReported(.healingBlocked)
        for name in rows.filter(\.isMember).map(\.host.name) {
            if let open, open.maintenance.map({ $0.arguments.contains(name) }) ?? (runningOperation != nil) {
                repairs.members[name] = view.operationSummary
            } else if let agent = view.agents[name], agent.unit?.sub == "auto-restart", !agent.has(.restarts) {
                repairs.members[name] = "systemd is about to start the server on \(name) again"
            } else if mayReplace, view.seemsDead(name) || view.hasLostData(name), !record.drained.contains(name) {
                repairs.members[name] = HealthProblem.pendingReplacement(of: name)
            }
        }
        if isReported(.healingBlocked), let spare = rows.first(where: { !$0.isMember && view.unreachable[$0.host.name] != nil })?.host,
            settings.replacesMembers, !record.evicted.contains(spare.name)
        {
            let start = Remedy.startAgent(host: spare.name, unit: spare.instance.unit)
            advise(.init(.healingBlocked), "the agent on the spare \(spare.name) is unreachable", [start])
        }

        let isAdopted = rows.contains { $0.isMember && record.inventory.inventory.adoptedUnit(of: $0.host.name) != nil }
        let quota = "spec.storage.quota" + (isAdopted ? " and the adopted units' --quota-backend-bytes" : "")
        let manually = "delete keys (\(Remedy.show(.diskUsage))), or raise \(quota) and run"
        guard symptoms.contains(where: { $0.code == .noSpace }) else {
            if symptoms.contains(where: { $0.code == .quota }) { advise(.quota, "if it does not shrink, \(manually)", [.apply]) }
            return
        }
        if !settings.reclaimsSpace {
            advise(.noSpace, "compact and defragment, or raise \(quota) and apply it. Then", [.client(.disarmAlarms)])
        } else if !record.pauseReason.isEmpty {
            advise(.noSpace, "the agents reclaim no space while operations are paused", [.unpause])
        } else if isReported(.spaceExhausted) {
            advise(.noSpace, manually, [.apply])
        } else if isActive {
            repairs.space = "the agents are compacting and defragmenting the store, and will then clear the alarm"
        }
    }

    private mutating func assessClocks(_ view: ClusterView, time: Int64, own: Int64) {
        let clocks = view.agents.mapValues { $0.wallClock / 1_000_000_000 }.sorted { $0.key < $1.key }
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

extension ClusterView {
    /// The hosts whose members serve, and have a connection to this member.
    package func hosts(connectedTo id: UInt64) -> [String] {
        // See `SilentPeers`.
        if record?.inventory.inventory.engine.binary != nil,
            let leader = members.values.first(where: { $0.isHealthy && $0.facts?.isLeader == true }),
            leader.facts?.memberID != id, leader.peers?.contains(id) == false
        {
            return []
        }
        return members.filter { $0.value.isHealthy && $0.value.peers?.contains(id) == true }.keys.sorted()
    }

    /// Says why the server of a member with intact data does not run.
    fileprivate func endedServer(on name: String) -> Symptom {
        func symptom(_ code: FindingCode, _ state: String) -> Symptom {
            Symptom(code, on: name, .healthy, "the server on \(name) \(state)", [.apply])
        }
        if record?.drained.contains(name) == true {
            return symptom(.serverStopped, "is stopped, because the host is drained. After its maintenance")
        }
        if let unit = agents[name]?.unit, !unit.queuedBehind.isEmpty {
            return Symptom(.serverQueued, on: name, .healthy, "the server on \(name) is \(unit.summary)", [.listJobs(host: name)])
        }
        let failure = agents[name]?.unit?.failure ?? ""
        return failure.isEmpty ? symptom(.serverStopped, "is stopped") : symptom(.serverFailed, "has failed (\(failure))")
    }

    /// The agents do not replace a member that is still connected.
    fileprivate func seemsDead(_ name: String) -> Bool {
        agents[name] == nil && ledger?.member(named: name).map { hosts(connectedTo: $0.memberID).isEmpty } != false
    }

    /// For an open operation that is at work.
    fileprivate var operationSummary: String {
        guard let operation else { return "" }
        if let action = operation.maintenance { return "\(operation.owner) is \(action.text) (operation \(operation.id))" }
        let step = operation.progress.flatMap { $0.step.isEmpty ? nil : ", step \($0.step)" } ?? ""
        return "operation \(operation.id) of \(operation.owner) is running\(step)"
    }
}

extension ClusterReport.Observations {
    /// Adds what the host's agent observed.
    fileprivate mutating func add(_ host: String, _ seen: AgentPB.ObserveResponse, of cluster: String, hasQuorum: Bool) {
        for check in seen.problems {
            let text = "\(host): \(check.evidence)"
            guard check.verdict == .warn || check.verdict == .fail else {
                notes.append(text)
                continue
            }
            let problem = HealthProblem(rawValue: check.name)
            let remedies = [problem?.remedy(on: host, of: cluster)].compactMap(\.self).filter { hasQuorum || $0 != .rebuild(host: host) }
            let code = problem.map(FindingCode.init) ?? .otherProblem
            let subject = problem?.concernsCluster == true ? nil : host
            problems.append(Symptom(code, on: subject, check.verdict == .fail ? .atRisk : .degraded, text, remedies))
        }
        // The others are findings, unless an operation is about to change the host.
        if case let edits = seen.differences.filter({ hasOpenOperation || !$0.lines.isEmpty }), !edits.isEmpty {
            differences[host] = edits.map { $0.sentence + ($0.remedy.isEmpty ? "" : "; \($0.remedy)") }
        }
        if seen.diskSize > 0 { disks[host] = DiskCapacity(freeBytes: seen.diskFree, sizeBytes: seen.diskSize) }
        if !seen.localSettings.isEmpty { localSettings[host] = seen.localSettings }
    }
}

extension [AgentPB.IssuedCertificate] {
    /// A full operator renews their own certificates. The others, such as a pipeline, need somebody to act.
    fileprivate func expiringGrants(now: Int64) -> [String] {
        let grants = Dictionary(grouping: filter { $0.ca == CAKind.agent.rawValue }, by: \.operatorName)
        return grants.compactMap { name, theirs -> String? in
            guard let name, !theirs.contains(where: \.isOfFullOperator), let end = theirs.map(\.notAfter).max(),
                (now..<now + 30 * 86_400).contains(end)
            else { return nil }
            let advice = "A new one begins on their machine with: \(Remedy.requestGrant(name: name))"
            return "the grant of \(name) expires at \(UTCTime.text(end.bounded)). \(advice)"
        }.sorted()
    }
}
