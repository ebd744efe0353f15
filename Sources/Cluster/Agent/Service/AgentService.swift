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
    let server: GRPCServer
    private let keeper: HostKeeper
    private let work = BlockingQueue<@Sendable () -> Void>()
    private let mailbox: Mailbox
    /// The health of each cluster's member, from its own health page. Used on the loop.
    var health: [String: String] = [:]
    /// The sync times of each cluster's member, from its metrics. Used on the loop.
    var syncs: [String: SyncTimes] = [:]
    /// The elections of each cluster, as its members report them. Used on the loop.
    var elections: [String: ElectionWatch] = [:]
    var lags: [String: LagWatch] = [:]
    /// How many libraries each cluster's member runs that have been replaced on disk, by its own metrics. Used on the loop.
    var replacedLibraries: [String: Int] = [:]

    init(_ loop: EventLoop, _ keeper: HostKeeper) {
        self.loop = loop
        self.keeper = keeper
        mailbox = loop.mailbox
        let router = GRPCRouter()
        server = GRPCServer(loop: loop, router: router)
        route(router)
    }

    func begin() {
        let work = work
        BackgroundThread(name: "host") {
            while let bodies = work.takeAll() { for body in bodies { body() } }
        }.detach()
    }

    /// Runs on the host thread, in order.
    func onHost(_ body: @escaping @Sendable (HostKeeper) -> Void) {
        let keeper = Borrowed(keeper)
        work.push { body(keeper.value) }
    }

    /// The same for callers that wait without blocking.
    func host<Value: Sendable>(_ body: @escaping @Sendable (HostKeeper) -> Value) async -> Value {
        await withCheckedContinuation { continuation in
            onHost { keeper in continuation.resume(returning: body(keeper)) }
        }
    }

    /// The same for a caller, whose name is recorded. Callers that belong to none of this host's clusters are refused.
    func host<Value: Sendable>(
        as caller: AuditCaller, _ body: @escaping @Sendable (HostKeeper) throws(GRPCStatus) -> Value
    ) async throws(GRPCStatus) -> Value {
        let result = await host { keeper in Self.asked(keeper, caller, body) }
        return try result.get()
    }

    private static func asked<Value>(
        _ keeper: HostKeeper, _ caller: AuditCaller, _ body: (HostKeeper) throws(GRPCStatus) -> Value
    ) -> Result<Value, GRPCStatus> {
        keeper.caller = caller
        defer { keeper.caller = nil }
        do throws(GRPCStatus) {
            try keeper.acquaintances.admit(caller.name)
            return .success(try body(keeper))
        } catch { return .failure(error) }
    }

    private func route(_ router: GRPCRouter) {
        // Agents may look at each other.
        router.unary(RPC.Agent.describe.path) { [unowned self] context, message in
            guard let request = admit(context, message, AgentPB.DescribeRequest.self, forAgents: true) else { return }
            let (caller, replaced) = (context.peer.commonName ?? "", replacedLibraries[request.cluster])
            run(context) { keeper throws(GRPCStatus) in
                var answer = try keeper.acquaintances.describe(request, by: caller)
                if let replaced { answer.checks.append(keeper.checks.libraries(replaced)) }
                return answer
            }
        }
        router.unary(RPC.Agent.observe.path) { [unowned self] context, message in
            guard let request = admit(context, message, AgentPB.ObserveRequest.self, forAgents: true) else { return }
            let health = health[request.cluster] ?? ""
            let slowest = syncs[request.cluster]?.slowest(at: loop.now) ?? 0
            let elections = elections[request.cluster]?.told(at: loop.now)
            let stragglers = lags[request.cluster]?.told(at: loop.now) ?? []
            run(context) { keeper throws(GRPCStatus) in
                var seen = try keeper.observe(request.cluster, against: request.inventory)
                seen.health = health
                seen.syncTime = slowest
                seen.elections = elections
                seen.stragglers = stragglers
                return seen
            }
        }
        router.unary(RPC.Agent.claim.path) { [unowned self] context, message in
            guard let request = admit(context, message, AgentPB.ClaimRequest.self, forAgents: true) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { keeper throws(GRPCStatus) in try keeper.claim(request, by: caller) }
        }
        router.unary(RPC.Agent.release.path) { [unowned self] context, message in
            guard let request = admit(context, message, AgentPB.ReleaseRequest.self, forAgents: true) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { keeper throws(GRPCStatus) in try keeper.release(request, by: caller) }
        }
        router.unary(RPC.Agent.issueCertificates.path) { [unowned self] context, message in
            guard let request = admit(context, message, AgentPB.IssueCertificatesRequest.self, forAgents: true) else { return }
            let caller = context.peer.commonName ?? ""
            run(context) { keeper throws(GRPCStatus) in
                try keeper.checkName(request.cluster)
                return try keeper.cluster(request.cluster).holder.issueCertificates(request, caller: caller)
            }
        }
    }

    /// Nil when the call was refused.
    func admit<Request: WireMessage>(
        _ context: CallContext, _ message: RawSpan, _ type: Request.Type, forAgents: Bool
    ) -> Request? {
        let name = context.peer.commonName ?? ""
        guard HostKeeper.isOperator(name) || forAgents && name.hasPrefix("agent:") else {
            server.finish(context.call, GRPCStatus(.permissionDenied, "\"\(name)\" is not authorized to make this request to an agent"))
            return nil
        }
        guard !HostKeeper.isOperator(name) || context.peer.isOperator(by: keeper.folders.authority) else {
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
        _ context: CallContext, _ serve: @escaping @Sendable (HostKeeper) throws(GRPCStatus) -> Response
    ) {
        let mailbox = mailbox
        let call = context.call
        let caller = AuditCaller(name: context.peer.commonName ?? "", address: context.peer.address)
        onHost { keeper in
            let result = Self.asked(keeper, caller, serve).map { $0.encoded() }
            mailbox.post { [self] in finish(call, result) }
        }
    }

    /// Runs beside the host's thread.
    func answer(
        _ context: CallContext, _ body: @escaping @Sendable (AgentService, AuditCaller) async throws(GRPCStatus) -> some WireMessage
    ) {
        let (call, mailbox) = (context.call, mailbox)
        let caller = AuditCaller(name: context.peer.commonName ?? "", address: context.peer.address)
        Task {
            let result: Result<[UInt8], GRPCStatus>
            do throws(GRPCStatus) { result = .success(try await body(self, caller).encoded()) } catch { result = .failure(error) }
            let answer = result
            mailbox.post { [self] in finish(call, answer) }
        }
    }

    private func finish(_ call: Call, _ result: Result<[UInt8], GRPCStatus>) {
        switch result {
        case .success(let bytes): server.reply(call, bytes)
        case .failure(let status): server.finish(call, status)
        }
    }

    /// Passed to its thread; no other one uses it.
    private struct Borrowed: @unchecked Sendable {
        let value: HostKeeper
        init(_ value: HostKeeper) { self.value = value }
    }
}
