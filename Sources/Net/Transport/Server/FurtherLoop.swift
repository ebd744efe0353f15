// An I/O thread that serves HTTP/2 connections moved off the main server's loop. It has its own `GRPCServer`, whose handlers forward each
// call to the main server, and it sends the main server's responses.
//
// The main server's thread initializes it. Once its own thread runs, only that thread uses it; others post to its mailbox. It never blocks
// on the main server, so the main server may block on it without deadlock.

import GRPC
import HTTP1
import HTTP2
import Linux
import Primitives

/// Serves one unary method directly on an I/O thread, where possible.
package protocol LoopService: AnyObject {
    var method: String { get }
    /// Returns false if the call must go to the main server. Otherwise the service responds, or forwards the call later.
    func take(_ context: CallContext, _ message: RawSpan) -> Bool
    /// Called at the end of each loop iteration, before responses are flushed.
    func endTurn()
}

package final class FurtherLoop: @unchecked Sendable {
    package let server: GRPCServer
    var service: (any LoopService)?

    private let post: LoopPost
    /// Wakes the main server to read the shared queue.
    private let wake: @Sendable () -> Void
    private var news = LoopNews()
    private var remarks: [LoopPost.Remark] = []
    /// The bytes of events that the main server has not processed, and the connections paused because there are too many.
    private var ahead = 0
    private var paused: Set<Int32> = []
    /// Calls that wait for a writable notification, with the bytes submitted when it was requested.
    private var awaited: [Call: Int] = [:]

    init(_ loop: EventLoop, _ limits: GRPCServer.Limits, _ post: LoopPost, wake: @escaping @Sendable () -> Void) {
        self.post = post
        self.wake = wake
        server = GRPCServer(loop: loop, router: GRPCRouter(), limits: limits)
        server.relay = self
    }

    /// Registers the main server's methods under the same route numbers, and forwards to the same observers.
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
        // Calls that started on the main server may end here, so their counters must exist.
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

    // MARK: Events to the main server

    /// Forwards a unary call to the main server, unless the call has ended.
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

    /// Reports send progress once a second, so that the main server can distinguish a slow reader from a stalled one.
    private func tellProgress() {
        awaited = awaited.filter { server.isOpen($0.key) }
        for (call, ordered) in awaited where server.current(call).map(isTooFarAhead) == false {
            tell(call, .sent(ordered - server.queuedBytes(call), hasRoom: false))
        }
        server.loop.schedule(after: 1_000_000_000) { [unowned self] in tellProgress() }
    }

    /// Whether reading from the connection must pause for backpressure. `readAgain` triggers a new check when that may have changed.
    func isTooFarAhead(_ connection: ServerConnection) -> Bool {
        if ahead > LoopPost.loopAheadMax { paused.insert(connection.index) }
        return ahead > LoopPost.loopAheadMax || connection.newsAhead > LoopPost.connectionAheadMax
    }

    func endTurn() {
        service?.endTurn()
        // Send before flushing: calls then do not wait for socket writes, and a client that has a response finds it in the metrics.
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

    // MARK: Commands from the main server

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

    /// Called when the main server has processed this many bytes of events.
    func taken(_ bytes: Int) {
        ahead -= bytes
        guard ahead <= LoopPost.loopAheadMax else { return }
        for index in paused { server.connections[Int(index)]?.readAgain() }
        paused = []
    }
}

/// Forwards stream events to the real handler on the main server.
final class RelayedStream: StreamHandler {
    private unowned let loop: FurtherLoop
    private let call: Call

    init(_ loop: FurtherLoop, _ call: Call) {
        self.loop = loop
        self.call = call
    }

    func message(_ message: RawSpan) { loop.tell(call, .message(loop.append(message)), bytes: message.byteCount) }
    func halfClosed() { loop.tell(call, .halfClosed) }
    // The I/O loop reports these two events itself, for all kinds of calls.
    func cancelled() {}
    func writable() {}
}
