// A thread with HTTP/2 connections that a server has given away. It has a `GRPCServer` of its own for them, whose handlers pass each
// call on to the first server, and it carries out what that one answers.
//
// Before its thread runs, the first server's thread prepares it. From then on only its own thread uses it; others post to its mailbox.
// It never waits for the first server, which therefore may wait for it.

import GRPC
import HTTP1
import HTTP2
import Linux
import Primitives

/// Answers calls of one unary method on a further loop, where it can.
package protocol LoopService: AnyObject {
    var method: String { get }
    /// False when the call has to go to the first server. Otherwise the service answers it, or forwards it later.
    func take(_ context: CallContext, _ message: RawSpan) -> Bool
    /// Called before the answers of a turn leave.
    func endTurn()
}

package final class FurtherLoop: @unchecked Sendable {
    package let server: GRPCServer
    var service: (any LoopService)?

    private let post: LoopPost
    /// Makes the first server look at the post.
    private let wake: @Sendable () -> Void
    private var news = LoopNews()
    private var remarks: [LoopPost.Remark] = []
    /// The memory of the news that the first server has not taken, and the connections that wait because it is too much.
    private var ahead = 0
    private var paused: Set<Int32> = []
    /// Calls for which room was asked, with the bytes that were ordered until then.
    private var awaited: [Call: Int] = [:]

    init(_ loop: EventLoop, _ limits: GRPCServer.Limits, _ post: LoopPost, wake: @escaping @Sendable () -> Void) {
        self.post = post
        self.wake = wake
        server = GRPCServer(loop: loop, router: GRPCRouter(), limits: limits)
        server.relay = self
    }

    /// Takes the methods of the first server, under the same numbers, and observes what that one observes.
    func mirror(_ first: GRPCServer) {
        for (route, (path, handler)) in first.router.handlers.enumerated() {
            if case .stream = handler {
                server.router.stream(path) { [unowned self] context in
                    let head = appendHead(context)
                    tell(context.call, .stream(route: Int32(route), deadline: context.deadline, head: head), bytes: head.count)
                    return RelayedStream(self, context.call)
                }
            } else if let service, service.method == path {
                server.router.unary(path) { [unowned self] in if !service.take($0, $1) { forward($0, $1) } }
            } else {
                server.router.unary(path) { [unowned self] in forward($0, $1) }
            }
        }
        // Calls that began at the first server end here.
        server.growCounts(0)
        if first.router.http != nil { server.router.http = { [unowned self] request, call, _ in tell(call, request, isWhole: true) } }
        server.router.httpBodies = { [unowned self] request, call, _ in
            tell(call, request, isWhole: false)
            return nil
        }
        server.observeFailure = { [unowned self] in remarks.append(.failure($0, $1)) }
        server.observeRejection = { [unowned self] in remarks.append(.rejection(address: $0, serverName: $1, reason: $2)) }
        if first.observeDuration != nil { server.observeDuration = { [unowned self] in remarks.append(.duration($0, $1)) } }
        if first.observeHead != nil { server.observeHead = { [unowned self] in remarks.append(.head($0)) } }
    }

    func run() {
        tellProgress()
        server.loop.run()
        server.closeAll()
        server.relay = nil
    }

    // MARK: News

    /// Passes a unary call on to the first server, unless it is over.
    package func forward(_ context: CallContext, _ message: RawSpan) {
        let call = context.call
        guard let route = server.current(call)?.session?.withStream(Int(call.slot), { $0.trailers == nil ? $0.route : nil }) else { return }
        let (head, message) = (appendHead(context), append(message))
        tell(call, .unary(route: route, deadline: context.deadline, head: head, message: message), bytes: head.count + message.count)
    }

    private func appendHead(_ context: CallContext) -> Range<Int> {
        let (news, start) = (news, news.bytes.count)
        _ = context.withMetadata { $0.appendRecords(to: &news.bytes) }
        return start..<news.bytes.count
    }

    fileprivate func append(_ bytes: RawSpan) -> Range<Int> {
        news.bytes.append(bytes)
        return news.bytes.count - bytes.byteCount..<news.bytes.count
    }

    private func tell(_ call: Call, _ request: HTTPRequest, isWhole: Bool) {
        news.requests.append(request)
        let head = request.headers.reduce(request.target.utf8.count) { $0 + 32 + $1.name.utf8.count + $1.value.utf8.count }
        tell(call, .http(news.requests.count - 1, isWhole: isWhole), bytes: head + request.body.count)
    }

    fileprivate func tell(_ call: Call, _ what: LoopNews.What, bytes: Int = 0) {
        let (news, weight) = (news, bytes + LoopPost.itemBytes)
        if news.runs.last?.connection != call.connection {
            let transferred = server.connections[Int(call.connection)]?.transferred ?? 0
            news.runs.append(
                LoopNews.Run(connection: call.connection, items: news.items.count..<news.items.count, transferred: transferred))
        }
        news.items.append((call, what))
        let last = news.runs.count - 1
        news.runs[last].items = news.runs[last].items.lowerBound..<news.items.count
        news.runs[last].bytes += weight
        server.connections[Int(call.connection)]?.newsAhead += weight
        ahead += weight
    }

    func ended(_ call: Call) {
        awaited[call] = nil
        tell(call, .ended)
    }

    func closed(_ connection: Int32) { tell(Call(of: connection), .closed) }

    func roomAvailable(_ call: Call) {
        if let ordered = awaited.removeValue(forKey: call) { tell(call, .sent(ordered, hasRoom: true)) }
    }

    /// Once a second, so that the first server can tell a slow reader from one that stands still.
    private func tellProgress() {
        awaited = awaited.filter { server.isOpen($0.key) }
        for (call, ordered) in awaited where server.current(call).map(isTooFarAhead) == false {
            tell(call, .sent(ordered - server.queuedBytes(call), hasRoom: false))
        }
        server.loop.schedule(after: 1_000_000_000) { [unowned self] in tellProgress() }
    }

    /// Whether the connection must not be read now. It is flushed, and so asks again, when that may have changed.
    func isTooFarAhead(_ connection: ServerConnection) -> Bool {
        if ahead > LoopPost.loopAheadMax { paused.insert(connection.index) }
        return ahead > LoopPost.loopAheadMax || connection.newsAhead > LoopPost.connectionAheadMax
    }

    func endTurn() {
        service?.endTurn()
        // Calls do not wait for the sockets, and who has an answer finds it counted.
        send()
        server.flush()
        if !news.items.isEmpty || !remarks.isEmpty { send() }
    }

    private func send() {
        let (letter, remarks, totals) = (news.items.isEmpty ? nil : news, remarks, server.ownTotals)
        if letter != nil { news = LoopNews() }
        self.remarks = []
        let wasEmpty = post.content.withLock { content in
            let wasEmpty = content.news.isEmpty && content.remarks.isEmpty
            if let letter { content.news.append(letter) }
            content.remarks += remarks
            content.totals = totals
            return wasEmpty
        }
        if wasEmpty, letter != nil || !remarks.isEmpty { wake() }
    }

    // MARK: Orders

    func take(_ orders: LoopOrders) {
        let bytes = orders.bytes
        for (call, what) in orders.items {
            switch what {
            case .reply(let part): server.reply(call) { $0.append(bytes.rawSpan.extracting(part)) }
            case .send(let part): server.send(call) { $0.append(bytes.rawSpan.extracting(part)) }
            case .askForRoom(let ordered):
                awaited[call] = ordered
                server.notifyWritable(call)
            case .taken(let count):
                server.connections[Int(call.connection)]?.newsAhead -= count
                server.connections[Int(call.connection)]?.readAgain()
            case .errand(let number): orders.errands[number](self)
            }
        }
        let weight = orders.weight
        let isAwaited = post.content.withLock { content in
            content.ordersAhead -= weight
            return content.ordersAhead + weight > LoopPost.ordersAheadMax
        }
        if isAwaited { wake() }
    }

    /// The first server has taken so many bytes of news.
    func taken(_ bytes: Int) {
        ahead -= bytes
        guard ahead <= LoopPost.loopAheadMax else { return }
        for index in paused { server.connections[Int(index)]?.readAgain() }
        paused = []
    }
}

/// Stands for the handler of a stream, which is at the first server.
final class RelayedStream: StreamHandler {
    private unowned let loop: FurtherLoop
    private let call: Call

    init(_ loop: FurtherLoop, _ call: Call) {
        self.loop = loop
        self.call = call
    }

    func message(_ message: RawSpan) { loop.tell(call, .message(loop.append(message)), bytes: message.byteCount) }
    func halfClosed() { loop.tell(call, .halfClosed) }
    // The loop hears of these two for calls of all kinds.
    func cancelled() {}
    func writable() {}
}
