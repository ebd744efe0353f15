// Receives calls to the agent: checks who may make them, runs them on the thread that works on the host, and returns the answers to
// the loop.

import Crypto
import GRPC
import Host
import Linux
import Planner
import Protobuf
import Transport

// Router and server are used on the loop's thread only; the keeper on the host thread only.
final class AgentService: @unchecked Sendable {
    private let loop: EventLoop
    let server: HTTPServer
    private let hostState: HostState
    private let work = BlockingQueue<@Sendable () -> Void>()
    private let mailbox: EventLoopMailbox
    /// The health of each cluster's member, from its own health page. Used on the loop.
    var health: [String: String] = [:]
    /// The sync times of each cluster's member, from its metrics. Used on the loop.
    var syncs: [String: FsyncLatencyMonitor] = [:]
    /// The elections of each cluster, as its members report them. Used on the loop.
    var elections: [String: ElectionMonitor] = [:]
    var lags: [String: LagMonitor] = [:]
    /// How many libraries each cluster's member runs that have been replaced on disk, by its own metrics. Used on the loop.
    var replacedLibraries: [String: Int] = [:]

    init(_ loop: EventLoop, _ hostState: HostState) {
        self.loop = loop
        self.hostState = hostState
        mailbox = loop.mailbox
        let router = GRPCRouter()
        server = HTTPServer(loop: loop, router: router)
        route(router)
    }

    func begin() {
        let work = work
        BackgroundThread(name: "host") {
            while let bodies = work.takeAll() { for body in bodies { body() } }
        }.detach()
    }

    /// Runs on the host thread, in order.
    func onHost(_ body: @escaping @Sendable (HostState) -> Void) {
        let unchecked = SendableHostStateBox(hostState)
        work.push { body(unchecked.value) }
    }

    /// The same for callers that wait without blocking.
    func host<Value: Sendable>(_ body: @escaping @Sendable (HostState) -> Value) async -> Value {
        await withCheckedContinuation { continuation in
            onHost { hostState in continuation.resume(returning: body(hostState)) }
        }
    }

    /// The same for a caller, whose name is recorded. Callers that belong to none of this host's clusters are refused.
    func host<Value: Sendable>(
        as caller: AuditCaller, _ body: @escaping @Sendable (HostState) throws(GRPCStatus) -> Value
    ) async throws(GRPCStatus) -> Value {
        let result = await host { hostState in Self.runAuthorized(hostState, caller, body) }
        return try result.get()
    }

    private static func runAuthorized<Value>(
        _ hostState: HostState, _ caller: AuditCaller, _ body: (HostState) throws(GRPCStatus) -> Value
    ) -> Result<Value, GRPCStatus> {
        hostState.caller = caller
        defer { hostState.caller = nil }
        do throws(GRPCStatus) {
            try hostState.peerAllowlist.authorize(caller.name)
            return .success(try body(hostState))
        } catch { return .failure(error) }
    }

    private func route(_ router: GRPCRouter) {
        // Agents may look at each other.
        router.unary(RPC.Agent.describe.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, AgentPB.DescribeRequest.self, forAgents: true) else { return }
            let (caller, replaced) = (context.peer.commonName ?? "", replacedLibraries[request.cluster])
            run(context) { hostState throws(GRPCStatus) in
                var response = try hostState.peerAllowlist.describe(request, by: caller)
                if let replaced { response.checks.append(hostState.checks.libraries(replaced)) }
                return response
            }
        }
        router.unary(RPC.Agent.observe.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, AgentPB.ObserveRequest.self, forAgents: true) else { return }
            let health = health[request.cluster] ?? ""
            let slowest = syncs[request.cluster]?.slowest(at: loop.now) ?? 0
            let elections = elections[request.cluster]?.report(at: loop.now)
            let laggingVoters = lags[request.cluster]?.report(at: loop.now) ?? []
            run(context) { hostState throws(GRPCStatus) in
                var seen = try hostState.observe(request.cluster, against: request.inventory)
                seen.health = health
                seen.syncTime = slowest
                seen.elections = elections
                seen.laggingVoters = laggingVoters
                return seen
            }
        }
        router.unary(RPC.Agent.acquireLock.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, AgentPB.AcquireLockRequest.self, forAgents: true) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { hostState throws(GRPCStatus) in try hostState.acquireLock(request, by: caller) }
        }
        router.unary(RPC.Agent.releaseLock.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, AgentPB.ReleaseLockRequest.self, forAgents: true) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { hostState throws(GRPCStatus) in try hostState.releaseLock(request, by: caller) }
        }
        router.unary(RPC.Agent.issueCertificates.path) { [unowned self] context, message in
            guard let request = authorizeAndDecode(context, message, AgentPB.IssueCertificatesRequest.self, forAgents: true) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { hostState throws(GRPCStatus) in
                try hostState.checkName(request.cluster)
                return try hostState.cluster(request.cluster).intermediateIssuer.issueCertificates(request, caller: caller)
            }
        }
    }

    /// Nil when the call was refused.
    func authorizeAndDecode<Request: WireMessage>(
        _ context: CallContext, _ message: RawSpan, _ type: Request.Type, forAgents: Bool
    ) -> Request? {
        let name = context.peer.commonName ?? ""
        guard HostState.isOperator(name) || forAgents && name.hasPrefix("agent:") else {
            server.finish(context.call, GRPCStatus(.permissionDenied, "\"\(name)\" is not authorized to make this request to an agent"))
            return nil
        }
        guard !HostState.isOperator(name) || context.peer.isOperator(by: hostState.directories.ca) else {
            let text = "\"\(name)\" is not an operator: its certificate was issued by an intermediate CA, not by the root CA"
            server.finish(context.call, GRPCStatus(.permissionDenied, text))
            return nil
        }
        do throws(WireError) { return try Request(decoding: message) } catch {
            server.finish(context.call, GRPCStatus(.invalidArgument, "\(error)"))
            return nil
        }
    }

    func run<Response: WireMessage>(
        _ context: CallContext, _ serve: @escaping @Sendable (HostState) throws(GRPCStatus) -> Response
    ) {
        let mailbox = mailbox
        let call = context.call
        let caller = AuditCaller(name: context.peer.commonName ?? "", address: context.peer.address)
        onHost { hostState in
            let result = Self.runAuthorized(hostState, caller, serve).map { $0.encoded() }
            mailbox.post { [self] in finish(call, result) }
        }
    }

    /// Runs beside the host's thread.
    func respondAsync(
        _ context: CallContext, _ body: @escaping @Sendable (AgentService, AuditCaller) async throws(GRPCStatus) -> some WireMessage
    ) {
        let (call, mailbox) = (context.call, mailbox)
        let caller = AuditCaller(name: context.peer.commonName ?? "", address: context.peer.address)
        Task {
            let result: Result<[UInt8], GRPCStatus>
            do throws(GRPCStatus) { result = .success(try await body(self, caller).encoded()) } catch { result = .failure(error) }
            let response = result
            mailbox.post { [self] in finish(call, response) }
        }
    }

    private func finish(_ call: ServerCall, _ result: Result<[UInt8], GRPCStatus>) {
        switch result {
        case .success(let bytes): server.reply(call, bytes)
        case .failure(let status): server.finish(call, status)
        }
    }

    /// Passed to its thread; no other one uses it.
    private struct SendableHostStateBox: @unchecked Sendable {
        let value: HostState
        init(_ value: HostState) { self.value = value }
    }
}
