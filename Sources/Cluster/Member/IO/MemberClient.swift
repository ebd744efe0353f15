// Talks to one member over gRPC, and fetches its HTTP pages. It works with Covey and etcd 3.4 to 3.7, with authentication on or off. The
// JSON gateway is never used, because it does not pass the client's certificate on as a user.

import AgentProtocol
import BackupModel
import Compatibility
import CoveyClient
import GRPC
import Inventory
import JSON
import Linux
import Operations
import Primitives
import Protobuf
import Rules

package final class MemberClient: Sendable {
    private typealias Failure = GRPCChannel.Failure

    /// An HTTP client on a thread of its own, which ends with the last reference.
    private final class PageConnection: Sendable {
        let client: MemberHTTPClient
        let stamp: [[Int64]]
        private let loop: EventLoopBound<EventLoop>
        private let mailbox: EventLoopMailbox

        init(_ credentials: TLSCredentials, serverName: String) throws(SystemError) {
            let loop = try EventLoop()
            (self.loop, mailbox) = (EventLoopBound(loop), loop.mailbox)
            client = MemberHTTPClient(lazilyOn: loop, credentials, serverName: serverName)
            stamp = credentials.stamp
            BackgroundThread(name: "member-pages") { [loop = self.loop] in loop.value.run() }.detach()
        }

        deinit {
            mailbox.post { [client, loop] in
                client.stop()
                loop.value.stop()
            }
        }
    }

    package let host: Inventory.Host
    private let address: String
    private let credentials: TLSCredentials
    private let channel: GRPCChannel
    /// The same as `channel` unless there is a login. Logging in needs a quorum, so the status is requested without it first.
    private let anonymous: GRPCChannel
    private let pages = Mutex<PageConnection?>(nil)

    private let isOwn: Bool
    /// Reading the users goes through the Raft log, so it is repeated only when they have changed.
    /// The access is nil while it is being read.
    private let knownAccess = Mutex<(version: String, access: AgentPB.Access?)?>(nil)
    /// The version of the users and roles at which the member has refused to list them.
    private let deniedAccess = Mutex<String?>(nil)
    private let silentPeers = Mutex(SilentPeers())

    /// `address` is only the route: the certificate must be valid for the host's advertised address, as it must be for every client.
    /// Only the agent that `isOwn` reports the member's clients and users.
    package init(
        host: Inventory.Host, address: String, credentials: TLSCredentials, login: (user: String, password: String)? = nil,
        isOwn: Bool = false
    ) {
        self.isOwn = isOwn
        (self.host, self.address, self.credentials) = (host, address, credentials)
        func connect(as login: (user: String, password: String)?) -> GRPCChannel {
            GRPCChannel(address: address, port: host.clientPort, serverName: host.address, credentials: credentials, login: login)
        }
        anonymous = connect(as: nil)
        channel = login == nil ? anonymous : connect(as: login)
    }

    /// Closes the connections once their calls have ended.
    package func close() {
        channel.close()
        anonymous.close()
        pages.withLock { $0 = nil }
    }

    // MARK: Probing

    /// Takes at most about three seconds. The status values are read after the linearizable read, if that succeeds.
    package func probe(isDetailed: Bool) async -> AgentPB.MemberReport {
        var report = AgentPB.MemberReport()
        let deadline = ContinuousClock.Instant.after(.milliseconds(2_500))
        do throws(Failure) {
            report.update(from: try await status(until: deadline))
            if report.leaderId == 0 { return report.with(.unhealthy, "RAFT NO LEADER") }
            if report.errors.contains(where: { $0.contains("alarm:CORRUPT") }) { return report.with(.unhealthy, "ALARM CORRUPT") }
            // A stalled member may still serve reads, but no quorum can rely on it.
            if report.errors.contains(where: { $0.contains(StatusMarker.stalled) }) { return report.with(.unhealthy, "STALLED") }
            // A learner serves nothing but its status.
            if !report.isLearner {
                let start = Clock.monotonic()
                let request = RangeRequest(key: [0], countOnly: true)
                let _: RangeResponse = try await channel.call(RPC.KV.range, request, until: deadline, requireLeader: true)
                report.readTime = Clock.monotonic() - start
                report.update(from: try await status(until: max(deadline, .after(.milliseconds(500)))))
            }
        } catch { return await classify(error, report) }
        report.state = .healthy
        if isDetailed { await addDetails(to: &report) }
        return report
    }

    private func status(until deadline: ContinuousClock.Instant) async throws(Failure) -> StatusResponse {
        do throws(Failure) { return try await anonymous.call(RPC.Maintenance.status, StatusRequest(), until: deadline) } catch {
            // The connection may date from before the member's restart, and newer releases of etcd require a user.
            guard case .status(let status) = error, status.code == .unavailable || Self.isAuthenticationFailure(status) else { throw error }
            let retry = status.code == .unavailable ? anonymous : channel
            return try await retry.call(RPC.Maintenance.status, StatusRequest(), until: deadline)
        }
    }

    private func classify(_ failure: Failure, _ report: AgentPB.MemberReport) async -> AgentPB.MemberReport {
        switch failure {
        case .refused: return AgentPB.MemberReport(state: .down, reason: "connection refused")
        case .notConnected(let reason): return report.with(.unknown, reason)
        case .handshakeFailed(let reason): return report.with(.unknown, reason, .handshake)
        case .status(let error) where Self.isAuthenticationFailure(error):
            return report.with(.unknown, "the member does not accept this client as the user root: \(error.message)", .login)
        case .status(let error): return report.with(.unhealthy, error.message, Self.isLearnerRefusal(error) ? .learner : .notRejected)
        case .timeout:
            if report.memberId != 0 { return report.with(.unhealthy, "a linearizable read timed out") }
            // A starting etcd does not respond until it has a quorum.
            guard await channel.acceptsConnections() else { return report.with(.unknown, "no response") }
            return report.with(.unhealthy, "it accepts connections, but does not respond")
        }
    }

    /// Its code and its beginning depend on the release of etcd.
    private static func isLearnerRefusal(_ error: ClientError) -> Bool { error.message.hasSuffix("not supported for learner") }

    private static func isAuthenticationFailure(_ error: ClientError) -> Bool {
        error.code == .unauthenticated || error.code == .permissionDenied
            || [EtcdError.userEmpty, EtcdError.userNotFound, EtcdError.authFailed, EtcdError.permissionDenied].contains {
                error.message.hasSuffix($0.message.replacing("etcdserver:", with: ""))
            }
    }

    /// A detail that cannot be read stays unknown in the report.
    private func addDetails(to report: inout AgentPB.MemberReport) async {
        let (deadline, isLearner) = (ContinuousClock.Instant.after(.seconds(2)), report.isLearner)
        // The list is current because the linearizable read came first, which also holds for etcd 3.4.
        async let list: MemberListResponse? =
            isLearner ? nil : try? channel.call(RPC.Cluster.memberList, MemberListRequest(), until: deadline)
        // Without the page, the peers are unknown.
        let metrics = (try? await fetch("/metrics", seconds: 2)).map(MetricsPage.init)
        func lines(_ prefix: String) -> [String] { metrics?.starting(with: prefix) ?? [] }
        report.knowsPeers = metrics != nil
        report.peers = PeerConnectivity.peers(lines("etcd_network_active_peers{").joined(separator: "\n")).sorted()
        var usesAuthentication = lines("covey_auth_enabled ").first?.hasSuffix(" 1")
        // Only Covey has that metric.
        if usesAuthentication == nil, report.leaderId == report.memberId {
            let (received, term) = (lines(SilentPeers.metric), report.term)
            let silent = silentPeers.withLock { $0.record(received, term: term, at: .nanoseconds(Clock.monotonic())) }
            report.peers.removeAll(where: silent.contains)
        }
        if usesAuthentication == nil, !isLearner {
            let versions = lines("etcd_cluster_version{").filter { $0.hasSuffix(" 1") }
            let hasAuthStatus = !versions.isEmpty && !versions.contains { $0.contains("\"3.4") || $0.contains("\"3.0") }
            usesAuthentication = await isAuthenticationEnabled(hasAuthStatus: hasAuthStatus, until: deadline)
        }
        report.isAuthenticationEnabled = usesAuthentication == true
        report.isAuthenticationUnknown = usesAuthentication == nil
        if isOwn, !isLearner {
            // Both stay unknown if they cannot be read. Only Covey has this metric, and only it reports its clients.
            if !lines("covey_auth_enabled ").isEmpty, !credentials.isPlaintext, let page = try? await fetch("/covey/clients", seconds: 1) {
                report.clients = (try? JSONValue(parsing: page)).flatMap { ClientCertificateUsage($0) }?.summary
            }
            let version = lines("etcd_debugging_auth_revision ").first.map { "\(report.clusterId) \($0)" }
            report.access = await access(at: version)
            let isUnreadable = metrics != nil && (version == nil || deniedAccess.withLock { $0 == version })
            report.isAccessPending = report.access == nil && !isUnreadable
        }
        let members = await list?.members ?? []
        report.members = members.map {
            AgentPB.ListedMember(id: $0.id, name: $0.name, peerUrl: $0.peerURLs.joined(separator: ","), isLearner: $0.isLearner)
        }
        // The status lists alarms as `memberID:123 alarm:NOSPACE`. The Alarm call would append an entry to the Raft log.
        report.knowsAlarms = true
        report.alarms = report.errors.compactMap { error in
            func field(_ name: String) -> Substring? { error.split(separator: " ").first { $0.hasPrefix(name) }?.dropFirst(name.count) }
            let id = field("memberID:").flatMap { UInt64($0) } ?? 0
            return field("alarm:").map { "\($0) on \(members.first { $0.id == id }?.name ?? String(id, radix: 16))" }
        }
    }

    private func access(at version: String?) async -> AgentPB.Access? {
        guard let version else { return nil }
        let isNew = knownAccess.withLock { known in
            guard known?.version != version else { return false }
            known = (version, nil)
            return true
        }
        if isNew {
            // On a slow cluster this outlasts the probe, and a later one reports the result.
            Task {
                // After a failure, the next probe starts again.
                var access: AgentPB.Access?
                do throws(Failure) { access = try await StoreAccess(channel: channel, deadline: .after(.seconds(60))).read() } catch {
                    if case .status(let status) = error, status.code == .permissionDenied { deniedAccess.withLock { $0 = version } }
                }
                knownAccess.withLock { if $0?.version == version { $0 = access.map { (version, $0) } } }
            }
        }
        for _ in 0..<50 {
            if let access = knownAccess.withLock({ $0?.version == version ? $0?.access : nil }) { return access }
            // A cancellation only shortens the wait.
            try? await Task.sleep(for: .milliseconds(10))
        }
        return nil
    }

    /// Nil if the member does not say. `hasAuthStatus` must hold for the whole cluster, because etcd 3.5 puts that call into the Raft
    /// log, and members that still run 3.4 crash on it.
    private func isAuthenticationEnabled(hasAuthStatus: Bool, until deadline: ContinuousClock.Instant) async -> Bool? {
        if hasAuthStatus {
            do throws(Failure) {
                let response: AuthStatusResponse = try await channel.call(RPC.Auth.authStatus, AuthStatusRequest(), until: deadline)
                return response.enabled
            } catch { return nil }
        }
        // etcd 3.4 has no AuthStatus, but checks a login only if authentication is on.
        do throws(Failure) {
            let _: AuthenticateResponse = try await anonymous.call(RPC.Auth.authenticate, AuthenticateRequest(), until: deadline)
            return true
        } catch { return [EtcdError.authFailed.message: true, EtcdError.authNotEnabled.message: false][error.description] }
    }

    // MARK: Reading

    package func hash(revision: Int64) async throws(OperationError) -> AgentPB.HashMemberResponse {
        let status: StatusResponse = try await call(RPC.Maintenance.status, StatusRequest())
        let response = try await UncachedHash.request(revision: revision, current: status.header?.revision) {
            request throws(OperationError) in
            try await call(RPC.Maintenance.hashKV, request, seconds: StoreTimeout.seconds(55, storeBytes: status.dbSize))
        }
        return AgentPB.HashMemberResponse(hash: response.hash, compactRevision: response.compactRevision)
    }

    private func storeTimeout(_ base: Int) async throws(OperationError) -> Int {
        let status: StatusResponse = try await call(RPC.Maintenance.status, StatusRequest())
        return StoreTimeout.seconds(base, storeBytes: status.dbSize)
    }

    package func page(_ path: String) async throws(OperationError) -> [UInt8] { try await fetch(path, seconds: 3) }

    /// The metrics of this machine's member. Unlike the client port, the metrics port also responds while the member is joining.
    package func loopbackMetrics() async throws(OperationError) -> [UInt8] { try await fetch("/metrics", seconds: 3, isLoopback: true) }

    /// The time on the member's host, in seconds since 1970. etcd has it only in the header of an HTTP response.
    package func clock() async throws(OperationError) -> Int64 {
        // Fri, 08 Jan 2027 12:38:32 GMT
        let words = try await response("/version", seconds: 2).date.split { $0 == " " || $0 == ":" }
        let numbers = words.compactMap { Int16($0).map(Int.init) }
        guard words.count == 8, numbers.count == 5,
            let time = (1...12).lazy.compactMap({
                CivilTime(year: numbers[1], month: $0, day: numbers[0], hour: numbers[2], minute: numbers[3], second: numbers[4])
            }).first(where: { $0.monthAbbreviation == words[2] })
        else { throw OperationError(text: "\(host.name) reports no valid time") }
        return time.unixSeconds
    }

    private func fetch(_ path: String, posting body: JSONValue? = nil, seconds: UInt64, isLoopback: Bool = false)
        async throws(OperationError) -> [UInt8]
    {
        try await response(path, posting: body, seconds: seconds, isLoopback: isLoopback).body
    }

    private func response(_ path: String, posting body: JSONValue? = nil, seconds: UInt64, isLoopback: Bool = false)
        async throws(OperationError) -> MemberHTTPClient.Response
    {
        let connection: PageConnection
        if let open = pages.withLock({ $0 }), open.stamp == credentials.stamp {
            connection = open
        } else {
            do throws(SystemError) { connection = try PageConnection(credentials, serverName: host.address) } catch {
                throw OperationError(error)
            }
            pages.withLock { $0 = connection }
        }
        defer { withExtendedLifetime(connection) {} }
        let result =
            isLoopback
            ? await connection.client.send("127.0.0.1", host.metricsPort, path, isTLS: false, timeoutSeconds: seconds)
            : await connection.client.send(address, host.clientPort, path, body, timeoutSeconds: seconds)
        switch result {
        case .failure(let error): throw OperationError(text: "\(host.name) \(path): \(error)")
        case .success(let response):
            guard response.status == 200 else {
                let text = String(decoding: response.body.prefix(500), as: UTF8.self)
                throw OperationError(text: "\(host.name) \(path): HTTP status \(response.status): \(text)")
            }
            return response
        }
    }

    private func call<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ request: Request, seconds: Int = 10, accepting harmless: GRPCStatus? = nil
    ) async throws(OperationError) -> Response {
        do throws(Failure) { return try await channel.call(method, request, until: .after(.seconds(seconds))) } catch {
            if error.description == harmless?.message { return Response() }
            throw OperationError(text: "member \(host.name): \(error)")
        }
    }

    // MARK: Changing

    /// Makes the call once. After an error, the change may have taken effect nevertheless.
    package func perform(_ request: AgentPB.ChangeClusterRequest) async throws(OperationError) {
        let (id, urls) = (request.memberId, [request.peerUrl])
        switch request.action {
        case .addLearner:
            let _: MemberAddResponse = try await call(RPC.Cluster.memberAdd, MemberAddRequest(peerURLs: urls, isLearner: true))
        case .promote: let _: MemberPromoteResponse = try await call(RPC.Cluster.memberPromote, MemberPromoteRequest(id: id))
        case .remove: let _: MemberRemoveResponse = try await call(RPC.Cluster.memberRemove, MemberRemoveRequest(id: id))
        case .updatePeerUrl:
            let _: MemberUpdateResponse = try await call(RPC.Cluster.memberUpdate, MemberUpdateRequest(id: id, peerURLs: urls))
        case .moveLeader: let _: MoveLeaderResponse = try await call(RPC.Maintenance.moveLeader, MoveLeaderRequest(targetID: id))
        case .testWrite: try await testWrite()
        case .enableAuthentication: try await enableAuthentication()
        case .configureApplications:
            let store = StoreAccess(channel: channel, deadline: .after(.seconds(15)))
            do throws(Failure) { try await store.change(to: request.access ?? .init()) } catch {
                throw OperationError(text: "member \(host.name): \(error)")
            }
        case .reconnectClients: _ = try await fetch("/covey/reconnect", posting: .object([]), seconds: 5)
        case .raiseStorageFormat:
            _ = try await fetch("/covey/storage-format", posting: .object([.init("format", .number(request.storageFormat))]), seconds: 15)
        case .compact:
            let status: StatusResponse = try await call(RPC.Maintenance.status, StatusRequest())
            guard status.errors.contains(where: { $0.contains("alarm:NOSPACE") }), let revision = status.header?.revision else { return }
            let _: CompactionResponse = try await call(
                RPC.KV.compact, CompactionRequest(revision: revision, physical: true), seconds: storeTimeout(1_800),
                accepting: EtcdError.compacted)
        case .defragment:
            let _: DefragmentResponse = try await call(RPC.Maintenance.defragment, DefragmentRequest(), seconds: storeTimeout(1_800))
        case .clearNoSpace:
            let list: AlarmResponse = try await call(RPC.Maintenance.alarm, AlarmRequest(action: .get))
            for alarm in list.alarms where alarm.alarm == .nospace {
                let _: AlarmResponse = try await call(
                    RPC.Maintenance.alarm, AlarmRequest(action: .deactivate, memberID: alarm.memberID, alarm: .nospace))
            }
        default: throw OperationError(.usage, text: "unknown cluster change: \(request.action.rawValue)")
        }
    }

    private func testWrite() async throws(OperationError) {
        let (key, value) = (Array("\0covey/canary/\(host.name)".utf8), Array(String(Clock.wall()).utf8))
        var failure: OperationError?
        do throws(OperationError) {
            let _: PutResponse = try await call(RPC.KV.put, PutRequest(key: key, value: value), seconds: 6)
            let read: RangeResponse = try await call(RPC.KV.range, RangeRequest(key: key), seconds: 6)
            guard read.kvs.first?.value == value else {
                throw OperationError(text: "\(host.name) did not return the test key that was just written through it")
            }
        } catch { failure = error }
        // The key is deleted after a failure too, because the write may have been applied.
        do throws(OperationError) {
            let response: DeleteRangeResponse = try await call(RPC.KV.deleteRange, DeleteRangeRequest(key: key), seconds: 6)
            guard response.deleted == 1 else { throw OperationError(text: "\(host.name) did not delete the test key") }
        } catch { failure = failure ?? error }
        if let failure { throw failure }
    }

    private func enableAuthentication() async throws(OperationError) {
        guard !credentials.isPlaintext else {
            throw OperationError(.refused, text: "authentication needs client certificates, because the user root gets no password")
        }
        let user = AuthUserAddRequest(name: "root", options: UserAddOptions(noPassword: true))
        let _: AuthUserAddResponse = try await call(RPC.Auth.userAdd, user, accepting: EtcdError.userAlreadyExist)
        let _: AuthRoleAddResponse = try await call(
            RPC.Auth.roleAdd, AuthRoleAddRequest(name: "root"), accepting: EtcdError.roleAlreadyExist)
        let _: AuthUserGrantRoleResponse = try await call(RPC.Auth.userGrantRole, AuthUserGrantRoleRequest(user: "root", role: "root"))
        let _: AuthEnableResponse = try await call(RPC.Auth.authEnable, AuthEnableRequest())
    }
}

extension AgentPB.MemberReport {
    fileprivate mutating func update(from status: StatusResponse) {
        let header = status.header ?? ResponseHeader()
        (memberId, clusterId, revision) = (header.memberId, header.clusterId, header.revision)
        (leaderId, term, raftIndex, appliedIndex) = (status.leader, status.raftTerm, status.raftIndex, status.raftAppliedIndex)
        (storeBytes, storeBytesInUse) = (status.dbSize, status.dbSizeInUse)
        (version, isLearner, errors) = (status.version, status.isLearner, status.errors)
    }

    fileprivate func with(_ state: State, _ reason: String, _ rejection: Rejection = .notRejected) -> Self {
        var report = self
        report.state = state
        report.reason = reason
        report.rejection = rejection
        return report
    }
}
