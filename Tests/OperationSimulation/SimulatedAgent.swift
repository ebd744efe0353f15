// Serves the agent's requests on a simulated host. Every decision is made by the production `RecordAcceptor` and `MemberGuard`; what the
// real agent does with OpenSSL, systemd and data directories is modelled.

import AgentCore
import AgentProtocol
import Inventory
import JSON
import Planner
import Primitives
import Protobuf
import Recovery

extension SimulatedHost {
    /// `delay` pauses the agent between authorizing a membership call and making it.
    func serve(_ request: any WireMessage, _ addressee: (uid: String, host: String), by caller: Principal, delay: () async -> Void)
        async throws
        -> any WireMessage
    {
        if world.defect != .sharedIdentity { try acceptor().checkAddressee(uid: addressee.uid, host: addressee.host) }
        if uid != addressee.uid { world.violation("a request reached \(name) of another cluster") }
        switch request {
        case let request as AgentPB.ProbeMemberRequest: return probe(isDetailed: request.isDetailed)
        case let request as AgentPB.ObserveRequest: return observe(against: request.inventory)
        case let request as AgentPB.SignedRecord:
            defer { maintain() }
            guard world.defect == .noFencing else { return try acceptor().accept(request) }
            try acceptor().learn(request)
            return try acceptor(for: ClusterRecord(payload: request.payload).ballot).accept(request)
        case is CommandRequest<OperationStatus>: return CommandResponse()
        default: break
        }
        try acceptor().authorize(caller)
        switch request {
        case let request as AgentPB.PromiseRequest:
            if world.defect == .lockNeedsAllHosts, world.hosts.contains(where: \.isStateDiskFull) {
                throw AgentError(.failed, "a host cannot store the lock")
            }
            return try acceptor().promise(request, by: caller)
        case let request as AgentPB.EndorseRequest: return try acceptor().endorse(request, by: caller)
        case is AgentPB.DescribeRequest:
            return AgentPB.DescribeResponse(version: "1", wallClock: world.wall + clockOffset, diskFree: 1 << 40, diskSize: 1 << 41)
        case let request as AgentPB.ProbeTLSRequest:
            return AgentPB.ProbeTLSResponse(handshakes: request.targets.map(handshake))
        case let request as AgentPB.HashMemberRequest:
            guard isServerReady else { throw AgentError(.failed, "connection refused") }
            return AgentPB.HashMemberResponse(hash: UInt32(truncatingIfNeeded: request.revision))
        case is AgentPB.ListQuarantineRequest:
            return AgentPB.ListQuarantineResponse(entries: quarantined.indices.map { .init(name: String($0)) })
        case let request as CommandRequest<OfflineStateRequest>:
            return CommandResponse(isChanged: false, evidence: "", facts: try offlineState(request.command?.quarantined ?? "").json)
        case is CommandRequest<RollbackTargetQuery>: return CommandResponse()
        case let request as AgentPB.ChangeClusterRequest:
            let step = try authorize(request.header, caller, allowsAgents: true, scope: .cluster)
            try memberGuard.check(request, step)
            await delay()
            try change(request, step)
            return AgentPB.StepResponse(isChanged: true)
        default:
            defer { step = nil }
            return try execute(request, by: caller)
        }
    }

    private func authorize(_ header: AgentPB.StepHeader?, _ caller: Principal, allowsAgents: Bool, scope: StepScope) throws
        -> AuthorizedStep
    {
        let step = try acceptor(for: header?.ballot).authorizeStep(header, by: caller, allowsAgents: allowsAgents, scope: scope)
        try audit(AuditEntry?.none)
        if step.record.target.text.isPoisoned, liar == nil {
            world.violation("\(name) acts on an inventory that a host has forged")
        }
        return step
    }

    private func execute(_ request: any WireMessage, by caller: Principal) throws -> any WireMessage {
        let changed = AgentPB.StepResponse(isChanged: true)
        func begin(_ header: AgentPB.StepHeader?, allowsAgents: Bool = false) throws -> AuthorizedStep {
            let step = try authorize(header, caller, allowsAgents: allowsAgents, scope: request is AgentPB.RenderRequest ? .files : .host)
            self.step = step
            return step
        }
        switch request {
        case let request as AgentPB.ControlRequest:
            return try memberGuard.control(request.actions, begin(request.header, allowsAgents: true))
        case let request as AgentPB.QuarantineRequest:
            return try memberGuard.quarantine(reason: request.label, begin(request.header, allowsAgents: true))
        case let request as AgentPB.RenderRequest:
            let step = try begin(request.header, allowsAgents: true)
            guard let membership = step.record.membership else { throw AgentError(.refused, "the cluster has no members") }
            rendered = (step.inventory, membership)
            return changed
        case let request as AgentPB.GenerateCAKeyRequest:
            _ = try begin(request.header)
            return AgentPB.SigningRequestFile()
        case let request as AgentPB.InstallCARequest:
            _ = try begin(request.header)
            intermediates =
                intermediates.filter { $0.name != request.role } + [
                    .init(name: request.role, serial: String(decoding: request.pem, as: UTF8.self))
                ]
            return changed
        case let request as AgentPB.ObtainCertificatesRequest:
            let step = try begin(request.header, allowsAgents: true)
            guard intermediates.count == 2 else { throw AgentError(.refused, "\(name) has no intermediate CA") }
            certificateExpiry = (world.wall + step.inventory.leafLifetime) / 1_000_000_000
            return changed
        case let request as AgentPB.InstallReleaseRequest:
            _ = try begin(request.header, allowsAgents: true)
            return AgentPB.InstallReleaseResponse(release: "covey-1")
        case let request as AgentPB.ActivateReleaseRequest:
            _ = try begin(request.header, allowsAgents: true)
            hasRelease = true
            return changed
        case let request as CommandRequest<ReceiveBackupCommand>:
            _ = try begin(request.header)
            return CommandResponse(isChanged: true, evidence: "", facts: .number(1))
        case let request as CommandRequest<StageRecoveryDataCommand>:
            _ = try begin(request.header)
            return CommandResponse(isChanged: true, evidence: "", facts: .bool(try stage(request.command!.newCluster)))
        case let request as CommandRequest<ActivateStagedDataCommand>:
            let spec = request.command!.newCluster
            try memberGuard.checkMayActivate(token: spec.token, begin(request.header))
            if disk?.cluster.token == spec.token { return CommandResponse() }
            guard disk == nil, staged?.cluster.token == spec.token else { throw AgentError(.refused, "the new data cannot be activated") }
            (disk, staged) = (staged, nil)
            return CommandResponse(isChanged: true, evidence: "")
        case let request as CommandRequest<DiscardStagedDataCommand>:
            _ = try begin(request.header)
            staged = nil
            return CommandResponse()
        default: throw AgentError(.invalidRequest, "the simulator does not model \(type(of: request))")
        }
    }

    // MARK: Reports

    private func probe(isDetailed: Bool) -> AgentPB.MemberReport {
        guard isServerReady, let cluster = disk?.cluster else { return AgentPB.MemberReport(state: .down, reason: "connection refused") }
        if world.defect == .probeWithoutIdentity, cluster.isAuthenticationEnabled {
            return AgentPB.MemberReport(state: .unhealthy, reason: "no user")
        }
        return cluster.report(of: self, world.hosts, isDetailed: isDetailed)
    }

    private func observe(against text: String) -> AgentPB.ObserveResponse {
        var report = AgentPB.ObserveResponse()
        acceptor().describe(&report)
        (report.wallClock, report.data, report.unit, report.intermediates) = (
            world.wall + clockOffset, memberData(), service, intermediates
        )
        (report.engine, report.inventoryDigest) = (disk == nil ? "" : "covey", rendered?.inventory.digest.hex ?? "")
        report.file = ownInventory.map { .init(digest: $0.inventory.digest.hex, generation: $0.inventory.generation, isSettled: true) }
        if hasRelease { (report.activeRelease, report.runningRelease) = ("covey-1", service.mainProcess > 0 ? "covey-1" : "") }
        if let certificateExpiry {
            report.certificates = ["server", "peer"].map { .init(name: $0, serial: name, notAfter: certificateExpiry) }
        }
        // An unreadable record is already in the report.
        guard let record = try? acceptor().record(), record.activeMembership?.member(named: name)?.wasStarted == true else { return report }
        report.needsRestart = needsRestart(for: (try? InventoryDocument(parsing: text.isEmpty ? record.inventory.text : text))?.inventory)
        if service.mainProcess == 0 || !service.isEnabled || service.isMasked {
            report.differences = [.init(kind: .unit, what: "the server is stopped")]
        }
        if disk != nil, !areDisksUnreadable, record.content.owner(of: memberData(), on: name) != .currentMember {
            report.problems = [.init(name: HealthProblem.foreignData.rawValue, verdict: .fail, evidence: HealthProblem.foreignData.text)]
        }
        return report
    }

    private func handshake(_ target: AgentPB.ProbeTarget) -> AgentPB.Handshake {
        guard let other = world.hosts.first(where: { $0.name == target.host }), other.isPoweredOn,
            other === self || !isPartitioned && !other.isPartitioned
        else { return AgentPB.Handshake(failure: "no route to host") }
        let isListening = target.role == "port" || (target.role == "agent" ? other.isResponsive : other.isServerReady)
        return isListening ? AgentPB.Handshake(serial: other.name) : AgentPB.Handshake(failure: "connection refused")
    }

    private func source(_ entry: String) throws -> MemberDisk {
        let data = entry.isEmpty ? disk : Int(entry).flatMap { quarantined.indices.contains($0) ? quarantined[$0] : nil }
        guard let data, !areDisksUnreadable else { throw AgentError(.refused, "the data cannot be read") }
        return data
    }

    private func offlineState(_ entry: String) throws -> OfflineMemberState {
        let data = try source(entry)
        let index = UInt64(data.revision)
        return OfflineMemberState(
            engine: "covey", member: .init(data.member), cluster: .init(data.cluster.id), term: 1, vote: .init(0), commit: index,
            end: .init(term: 1, index: index), applied: index, revision: data.revision,
            members: data.members.map { .init(id: .init($0.id), name: $0.name, peerURLs: [$0.peerUrl], isLearner: $0.isLearner) })
    }

    // MARK: Changes

    /// Returns whether the new data is already in place.
    private func stage(_ spec: ClusterRebuildSpec) throws -> Bool {
        if disk?.cluster.token == spec.token { return true }
        if staged?.cluster.token == spec.token { return false }
        guard service.mainProcess == 0 else { throw AgentError(.refused, "the server is running") }
        let data = try spec.backup == nil ? source(spec.quarantined) : world.backup
        let member = AgentPB.ListedMember(id: spec.member.rawValue, peerUrl: spec.peerURL)
        let cluster = RaftModel(
            id: spec.cluster.rawValue, token: spec.token, members: [member], origin: data?.cluster,
            revision: (data?.revision ?? 1) + spec.bump)
        // An earlier attempt has lost its staged data.
        world.timelines.removeAll { $0.token == spec.token && $0.clientWrites == 0 }
        world.timelines.append(cluster)
        staged = MemberDisk(cluster: cluster, member: member.id, revision: cluster.revision)
        return false
    }

    private func change(_ request: AgentPB.ChangeClusterRequest, _ step: AuthorizedStep) throws {
        guard isServerReady, let cluster = disk?.cluster, cluster.settle(world.hosts).contains(where: { $0 === self }) else {
            throw AgentError(.failed, "etcdserver: no leader")
        }
        let index = cluster.members.firstIndex { $0.id == request.memberId }
        let connected = cluster.connected(world.hosts).compactMap(\.disk?.member)
        func require(_ condition: Bool, _ error: String) throws { if !condition { throw AgentError(.failed, "etcdserver: \(error)") } }
        world.version += 1
        let group = cluster.connected(world.hosts)
        defer { for host in group { host.disk?.members = cluster.members } }
        switch request.action {
        case .addLearner:
            try require(!cluster.members.contains { $0.isLearner || $0.peerUrl == request.peerUrl }, "too many learners, or the URL exists")
            try require(cluster.voters.allSatisfy(connected.contains), "unhealthy cluster")
            cluster.members.append(AgentPB.ListedMember(id: world.dice.next() | 1 << 60, peerUrl: request.peerUrl, isLearner: true))
        case .promote:
            try require(index != nil && connected.contains(request.memberId), "can only promote a learner that is in sync")
            world.checkingTolerance(of: cluster, step, "promoted a learner") { cluster.members[index!].isLearner = false }
            cluster.formerVoters.insert(request.memberId)
        case .remove:
            try require(index != nil, "member not found")
            if !cluster.members[index!].isLearner { world.checkRemoval(of: request.memberId, step) }
            world.checkingTolerance(of: cluster, step, "removed a member") { cluster.members.remove(at: index!) }
            // A removed member exits if it hears of it.
            for host in world.hosts where host.disk?.member == request.memberId && !host.isPartitioned { host.stopServer() }
        case .updatePeerUrl:
            try require(index != nil, "member not found")
            cluster.members[index!].peerUrl = request.peerUrl
        case .moveLeader:
            try require(cluster.leader == disk?.member && connected.contains(request.memberId), "not leader")
            (cluster.leader, cluster.term) = (request.memberId, cluster.term + 1)
        case .enableAuthentication: cluster.isAuthenticationEnabled = true
        case .compact:
            for host in group { host.disk?.freeBytes += cluster.historyBytes }
            cluster.historyBytes = 0
        case .defragment: disk?.freeBytes = 0
        case .clearNoSpace:
            if cluster.historyBytes > 0 { world.violation("NOSPACE was cleared although the store is full") }
            cluster.hasNoSpaceAlarm = false
        default: cluster.revision += 1
        }
    }
}
