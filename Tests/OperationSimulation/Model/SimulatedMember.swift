// What an agent can do with its member: call the running server, and run the offline tool on the data.

import AgentProtocol
import Crypto
import IO
import JSON
import Linux
import Operations
import Primitives
import RecoveryModel
import Rules
import StateMachine

struct SimulatedMember: MemberAPI, @unchecked Sendable {
    let agent: AgentProcess
    let address: String
    let credentials: TLSCredentials

    private var host: SimulatedHost { agent.host }
    private var world: World { host.world }

    /// Nil if nothing listens at the address.
    private var server: SimulatedServer? {
        agent.isAlive && host.isServerReady && host.server?.address == address ? host.server : nil
    }

    fileprivate func handshakeFailure(_ server: SimulatedServer) -> String? {
        guard let theirs = server.identity(.client) else { return nil }
        let own = world.pemFiles.identity(
            certificate: credentials.certificate, key: credentials.key, trusted: credentials.trustedCA, in: host.storage)
        return own.map(theirs.objection(toConnectingWith:)) ?? "there is no client certificate"
    }

    private func connect() throws(OperationError) -> SimulatedServer {
        guard let server else { throw OperationError(text: "connection refused") }
        if let failure = handshakeFailure(server) { throw OperationError(text: failure) }
        return server
    }

    func probe(isDetailed: Bool) async -> AgentPB.MemberReport {
        guard let server else { return AgentPB.MemberReport(state: .down, reason: "connection refused") }
        guard let failure = handshakeFailure(server) else {
            return server.data.cluster.report(of: host, world.hosts, isDetailed: isDetailed)
        }
        var report = AgentPB.MemberReport(state: .unknown, reason: failure)
        report.rejection = .handshake
        return report
    }

    func hash(revision: Int64) async throws(OperationError) -> AgentPB.HashMemberResponse {
        _ = try connect()
        return AgentPB.HashMemberResponse(hash: UInt32(truncatingIfNeeded: revision))
    }

    func page(_ path: String) async throws(OperationError) -> [UInt8] {
        let (server, seconds) = (try connect(), world.wall / 1_000_000_000)
        switch path {
        case "/version": return Array(#"{"etcdcluster": "3.5.0"}"#.utf8)
        case "/metrics": return Array("grpc_server_handled_total{grpc_code=\"OK\"} \(world.scheduler.now / 10_000_000)\n".utf8)
        case "/covey/storage-format" where server.engine == "covey": return Array(#"{"format": 3, "newest": 3}"#.utf8)
        case "/covey/clients" where server.engine == "covey": return Array(#"{"now": \#(seconds), "completeSince": 0, "clients": []}"#.utf8)
        default: throw OperationError(text: "HTTP status 404")
        }
    }

    func loopbackMetrics() async throws(OperationError) -> [UInt8] { try await page("/metrics") }
    func close() {}

    /// The call may be delayed beyond a takeover of the lock.
    func perform(_ request: AgentPB.ChangeClusterRequest) async throws(OperationError) {
        guard let record = host.record?.content else { throw OperationError(text: "the agent has ended") }
        if world.injectsFaults, world.pausesCalls, world.dice.oneIn(12) {
            world.trace("the agent on \(host.name) pauses in a membership call")
            await world.scheduler.sleep(.seconds(1 + world.dice.below(90)))
        }
        let data = try connect().data
        let group = data.cluster.settle(world.hosts)
        guard group.contains(where: { $0 === host }) else { throw OperationError(text: "etcdserver: no leader") }
        world.version += 1
        defer { for host in group { host.disk?.members = data.cluster.members } }
        try change(request, data, group.compactMap(\.disk), record)
    }

    private func change(_ request: AgentPB.ChangeClusterRequest, _ data: MemberDisk, _ group: [MemberDisk], _ record: ClusterRecord)
        throws(OperationError)
    {
        let (cluster, connected) = (data.cluster, group.map(\.member))
        let index = cluster.members.firstIndex { $0.id == request.memberId }
        func require(_ condition: Bool, _ error: String) throws(OperationError) {
            if !condition { throw OperationError(text: "etcdserver: \(error)") }
        }
        switch request.action {
        case .addLearner:
            try require(!cluster.members.contains { $0.isLearner || $0.peerUrl == request.peerUrl }, "too many learners, or the URL exists")
            try require(cluster.voters.allSatisfy(connected.contains), "unhealthy cluster")
            cluster.members.append(AgentPB.ListedMember(id: world.dice.next() | 1 << 60, peerUrl: request.peerUrl, isLearner: true))
        case .promote:
            try require(index != nil && connected.contains(request.memberId), "can only promote a learner that is in sync")
            world.checkingTolerance(of: cluster, record, "promoted a learner") { cluster.members[index!].isLearner = false }
            cluster.formerVoters.insert(request.memberId)
        case .remove:
            try require(index != nil, "member not found")
            if !cluster.members[index!].isLearner { world.checkRemoval(of: request.memberId, record) }
            world.checkingTolerance(of: cluster, record, "removed a member") { cluster.members.remove(at: index!) }
            // A removed member exits if it hears of it.
            for host in world.hosts where host.disk?.member == request.memberId && !host.isPartitioned { host.stopServer() }
        case .updatePeerUrl:
            try require(index != nil, "member not found")
            cluster.members[index!].peerUrl = request.peerUrl
        case .moveLeader:
            try require(cluster.leader == data.member && connected.contains(request.memberId), "not leader")
            (cluster.leader, cluster.term) = (request.memberId, cluster.term + 1)
        case .enableAuthentication: cluster.isAuthenticationEnabled = true
        case .compact:
            for member in group { member.freeBytes += cluster.historyBytes }
            cluster.historyBytes = 0
        case .defragment: data.freeBytes = 0
        case .clearNoSpace:
            if cluster.historyBytes > 0 { world.violation("NOSPACE was cleared although the store is full") }
            cluster.hasNoSpaceAlarm = false
        default: cluster.revision += 1
        }
    }
}

struct SimulatedPrograms: ProgramRunner, @unchecked Sendable {
    let agent: AgentProcess

    private var storage: Storage { agent.host.storage }
    private var world: World { agent.host.world }

    func commandLine(of unit: String) -> [String] { [] }
    func firstLine(_ path: String) -> String? { agent.isAlive ? Program.firstLine(of: path, in: storage) : nil }
    func configurationError(_ path: String, configuration bytes: [UInt8], copiedTo directory: String) -> String? { nil }

    /// The tool's own crashes are tested with the real one, so here it is atomic.
    func runOfflineTool(_ binary: String, _ words: [String], writing directories: [String], as owner: OfflineToolRunner.Account?)
        -> OfflineToolRunner.Response
    {
        func option(_ name: String) -> String? { words.drop { $0 != name }.dropFirst().first }
        do {
            guard agent.isAlive else { throw OperationError(text: "the agent has ended") }
            if words.contains("--help") { return .init(isGood: true, output: "") }
            if words[0] == "inspect" { return .init(isGood: true, output: try inspect(words[1]).json.text()) }
            // A restore may build new data beside the member's.
            if agent.host.server != nil, words.contains(world.layout.data) {
                world.violation("the data of \(agent.host.name) was copied or changed while its server ran")
            }
            if words[0] == "snapshot" {
                try restore(words[2], engine: words.contains("--for-etcd") ? "etcd" : "covey", option)
            } else {
                _ = try data(in: words[1])
                try MemberDisk.mark(words[1] + "/member", asDataOf: words[0] == "import" ? "covey" : "etcd", in: storage)
            }
            return .init(isGood: true, output: "")
        } catch { return .init(isGood: false, output: "Error: \(error)") }
    }

    private func data(in directory: String) throws -> MemberDisk {
        guard try storage.exists(directory + "/member"), let data = storage.inode(directory + "/member")?.data else {
            throw OperationError(text: "\(directory) has no data")
        }
        return data
    }

    private func inspect(_ directory: String) throws -> OfflineMemberState {
        let data = try data(in: directory)
        let index = UInt64(data.revision)
        return OfflineMemberState(
            engine: try DataDirectoryFormat.engine(directory, on: storage), member: .init(data.member), cluster: .init(data.cluster.id),
            term: 1, vote: .init(0), commit: index, end: .init(term: 1, index: index), applied: index, revision: data.revision,
            members: data.members.map { .init(id: .init($0.id), name: $0.name, peerURLs: [$0.peerUrl], isLearner: $0.isLearner) })
    }

    private func restore(_ source: String, engine: String, _ option: (String) -> String?) throws {
        let origin = try storage.isDirectory(source) ? data(in: source) : world.backup
        guard let token = option("--initial-cluster-token"), let name = option("--name"), let directory = option("--data-dir"),
            let url = option("--initial-advertise-peer-urls"), try !storage.exists(directory)
        else { throw OperationError(text: "an option is missing, or the directory is not empty") }
        let initial = InitialMembers(token: token, members: [(name, [url])])
        let member = AgentPB.ListedMember(id: initial.members[0].id.rawValue, peerUrl: url)
        let cluster = RaftModel(
            id: initial.cluster.rawValue, token: token, members: [member], origin: origin?.cluster,
            revision: (origin?.revision ?? 1) + (option("--bump-revision").flatMap { Int64($0) } ?? 0))
        // An earlier attempt has lost its staged data.
        world.timelines.removeAll { $0.token == token && $0.clientWrites == 0 }
        world.timelines.append(cluster)
        let data = MemberDisk(cluster: cluster, member: member.id, revision: cluster.revision)
        data.isOnlyStaged = true
        try data.write(engine: engine, member: directory + "/member", log: option("--wal-dir") ?? directory + "/member/wal", to: storage)
    }
}

/// The member of a host whose agent does not respond.
struct RemoteMember: MemberProbing, @unchecked Sendable {
    let agent: AgentProcess
    let address: String
    let credentials: TLSCredentials

    func probe(isDetailed: Bool) async -> AgentPB.MemberReport {
        guard let host = agent.reach(address) else { return AgentPB.MemberReport(state: .unknown, reason: "no response") }
        guard host.isServerReady, let server = host.server else { return AgentPB.MemberReport(state: .down, reason: "connection refused") }
        if let failure = SimulatedMember(agent: agent, address: address, credentials: credentials).handshakeFailure(server) {
            return AgentPB.MemberReport(state: .unknown, reason: failure)
        }
        return server.data.cluster.report(of: host, host.world.hosts, isDetailed: isDetailed)
    }

    func close() {}
}
