// The parts of the HTTP server, each without a server or a socket.

import GRPC
import HTTP2
import Linux
import Primitives
import Testing

@testable import Transport

@Suite struct ServerPartsTests {
    private final class Holder: BufferHolder {
        let account = BufferBudget.Account()
        let budget: BufferBudget

        init(_ budget: BufferBudget) {
            self.budget = budget
            budget.open(account, for: self)
        }

        func dropUnfinished() { budget.release(account.unfinishedBytes, of: account) }
        func dropUnsent() { budget.close(account) }
    }

    private let identity = ConnectionIdentity(index: 3, firstSerial: 1 << 32, peer: PeerIdentity(address: "a:1"))

    @Test func `the largest holder loses its buffers`() {
        var limits = ServerLimits()
        (limits.unfinishedBytesMax, limits.unsentBytesMax) = (1000, 1000)
        let budget = BufferBudget(limits)
        let (large, small) = (Holder(budget).account, Holder(budget).account)
        #expect(budget.reserve(900, for: large) && !budget.reserve(200, for: large))
        #expect(budget.reserve(200, for: small) && large.unfinishedBytes == 0)
        budget.setUnsent(900, of: large)
        budget.setUnsent(200, of: small)
        #expect(large.unsentBytes == 0 && small.unsentBytes == 200)
        #expect(!budget.reserve(1, for: large), "the account is closed")
        budget.close(small)
    }

    @Test func `a closed connection makes room on its thread`() {
        var placement = ConnectionPlacement(threads: 2, keeping: 1)
        func place(_ index: Int32) -> Int? { placement.keepsOnMainThread(index) ? nil : placement.chooseThread(for: index) }
        #expect((0..<5).map(place) == [nil, 0, 1, 0, 1])
        for index: Int32 in [0, 2] { placement.remove(index) }
        #expect([2, 0].map(place) == [nil, 1])
    }

    @Test func `only a host with most connections loses calls, and only to another host`() {
        let (busy, idle) = (ConnectionUsage(activity: .calls, since: 5), ConnectionUsage(activity: .idle, since: 1))
        let crowded = [("a", busy), ("a", ConnectionUsage(activity: .calls, since: 4)), ("b", idle)]
        #expect(ConnectionUsage.victims(among: crowded, newcomer: "b") == [1])
        #expect(ConnectionUsage.victims(among: crowded, newcomer: "a") == [])
        #expect(ConnectionUsage.victims(among: [("a", busy), ("b", busy)], newcomer: "c") == [])
        #expect(ConnectionUsage.victims(among: [("a", idle), ("b", ConnectionUsage(since: 9))], newcomer: nil) == [1])
    }

    @Test func `pings are limited until data is sent, and a silent peer is closed`() {
        var (policy, limits) = (PingPolicy(), ServerLimits())
        (limits.keepaliveInterval, limits.keepaliveTimeout) = (10, 5)
        let allowed = [0, 0, 0, 1, 1, 1, 1].map { policy.allowsPing(at: 1, progress: $0, hasCalls: true, limits) }
        #expect(allowed.firstIndex(of: false) == 6)
        let ticks: [(now: UInt64, read: UInt64)] = [(10, 0), (11, 0), (20, 12), (23, 12), (28, 12), (29, 12)]
        let actions = ticks.map { policy.tick($0.now, lastRead: $0.read, limits) }
        #expect(actions == [.wait, .ping, .wait, .ping, .wait, .close])
    }

    @Test func `a load sample has the calls since the previous one`() {
        var sampler = ClientLoadSampler()
        _ = sampler.sample([(identity, ConnectionUsage(calls: 5))], at: 10)
        let load = sampler.sample([(identity, ConnectionUsage(calls: 7))], at: 30)
        #expect(load.nanoseconds == 20 && load.clients.map(\.calls) == [2])
    }

    @Test func `a call that arrives byte by byte is served and counted once`() throws {
        let context = ServerContext(loop: try EventLoop(), router: GRPCRouter(), limits: ServerLimits())
        let (state, holder) = (ConnectionState(identity, now: 1), Holder(context.budget))
        context.budget.open(state.account, for: holder)
        defer { for account in [state.account, holder.account] { context.budget.close(account) } }
        let exchange = HTTP2Exchange(state, context)
        context.router.unary("/test.Echo/Unary") { [unowned exchange] call, message in
            for _ in 0..<2 { exchange.responder.reply(call.call) { $0.append(message) } }
        }
        let frames = [Frame(.settings), .request(1), .message(1, [7, 8, 9])].flatMap(\.bytes)
        for byte in Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8) + frames {
            let input = [byte]
            _ = exchange.session.receive(input.rawSpan, from: 0, untilQueued: .max, stepsMax: 100)
        }
        let totals = context.metrics.totals
        #expect(totals.calls.map(\.succeeded) == [1] && totals.receivedBytes == 3 && totals.sentBytes == 3)
        #expect(exchange.session.queuedBytes == 8 && state.account.unfinishedBytes == 0 && state.isDirty)
    }

    @Test func `a pipelined request waits for the previous response`() throws {
        let context = ServerContext(loop: try EventLoop(), router: GRPCRouter(), limits: ServerLimits())
        let exchange = HTTP1Exchange(ConnectionState(identity, now: 1), context)
        var calls: [ServerCall] = []
        context.router.http = { _, call, _ in calls.append(call) }
        let input = Array(String(repeating: "GET / HTTP/1.1\r\nHost: a\r\n\r\n", count: 2).utf8)
        exchange.receive(input.rawSpan)
        try #require(calls.count == 1)
        exchange.respond(calls[0], status: 204, headers: [], body: [])
        #expect(calls.map(exchange.isCurrent) == [false, true])
    }

    @Test func `pipelined requests are served in slices, also after the input has ended`() throws {
        let context = ServerContext(loop: try EventLoop(), router: GRPCRouter(), limits: ServerLimits())
        let exchange = HTTP1Exchange(ConnectionState(identity, now: 1), context)
        let input = Array(String(repeating: "GET / HTTP/1.1\r\nHost: a\r\n\r\n", count: 20).utf8)
        exchange.receive(input.rawSpan)
        exchange.endOfInput()

        var served = [exchange.lastSerial - identity.firstSerial]
        while exchange.needsSlice {
            #expect(!exchange.isOver)
            exchange.runSlice()
            served.append(exchange.lastSerial - identity.firstSerial)
        }
        #expect(served == [8, 16, 20] && exchange.isOver)
    }
}
