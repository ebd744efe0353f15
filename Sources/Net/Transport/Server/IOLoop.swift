// An I/O thread that serves HTTP/2 connections that the main server accepted. It has its own `HTTPServer`, whose handlers forward each
// call to the main server, and it sends the main server's responses.
//
// The main server's thread initializes it. Once its own thread runs, only that thread uses it; others post to its mailbox. Neither thread
// waits for the other, except at shutdown.

import GRPC
import HTTP1
import HTTP2
import Linux
import Primitives

/// Serves calls of one unary method directly on an I/O thread, without involving the main server, when it can.
package protocol IOThreadRequestHandler: AnyObject {
    var method: String { get }
    /// Returns false if the call must go to the main server. Otherwise the service responds, or forwards the call later.
    func tryServe(_ context: CallContext, _ message: RawSpan) -> Bool
    /// Called at the end of each loop iteration, before responses are flushed.
    func endIteration()
}

/// Sendable: once its thread runs, other threads only capture it in closures that they post to that thread.
package final class IOLoop: @unchecked Sendable {
    package let server: HTTPServer
    var service: (any IOThreadRequestHandler)?

    private let channel: IOLoopChannel
    /// Wakes the main server to read the shared queue.
    private let wake: @Sendable () -> Void
    private var events = IOEventBatch()
    private var metricsEvents: [IOLoopChannel.MetricsEvent] = []
    /// The bytes of events that the main server has not processed, and the connections paused because there are too many.
    private var pendingEventBytes = 0
    private var paused: Set<Int32> = []
    /// The calls that wait for a writable notification, each with the total bytes submitted when the notification was requested.
    private var awaited: [ServerCall: Int] = [:]

    init(_ loop: EventLoop, _ limits: HTTPServer.Limits, _ post: IOLoopChannel, wake: @escaping @Sendable () -> Void) {
        self.channel = post
        self.wake = wake
        server = HTTPServer(loop: loop, router: GRPCRouter(), limits: limits)
        server.context.relay = self
    }

    /// Registers a forwarding handler for each of the main server's methods, under the same index, and forwards observer events too.
    func mirror(_ first: HTTPServer) {
        for (route, (path, handler)) in first.router.handlers.enumerated() {
            if case .stream = handler {
                server.router.stream(path) { [unowned self] context in
                    let head = appendHead(context)
                    emit(context.call, .stream(route: Int32(route), deadline: context.deadline, head: head), bytes: head.count)
                    return ForwardingStreamHandler(self, context.call)
                }
            } else if let service, service.method == path {
                server.router.unary(path) { [unowned self] in if !service.tryServe($0, $1) { forward($0, $1) } }
            } else {
                server.router.unary(path) { [unowned self] in forward($0, $1) }
            }
        }
        if first.router.http != nil { server.router.http = { [unowned self] request, call, _ in emit(call, request, isWhole: true) } }
        server.router.httpBodies = { [unowned self] request, call, _ in
            emit(call, request, isWhole: false)
            return nil
        }
        server.observeFailure = { [unowned self] in report(.failure($0, $1)) }
        server.observeRejection = { [unowned self] in report(.rejection(address: $0, serverName: $1, reason: $2)) }
        if first.observeDuration != nil { server.observeDuration = { [unowned self] in report(.duration($0, $1)) } }
        if first.observeHead != nil { server.observeHead = { [unowned self] in report(.head($0)) } }
    }

    private func report(_ event: IOLoopChannel.MetricsEvent) {
        metricsEvents.append(event)
        pendingEventBytes += event.weight
    }

    func run() {
        reportProgress()
        server.loop.run()
        server.closeAll()
        server.context.relay = nil
    }

    // MARK: Events to the main server

    /// Forwards a unary call to the main server, unless the call has ended.
    package func forward(_ context: CallContext, _ message: RawSpan) {
        let call = context.call
        guard let route = server.http2(call)?.session.withStream(Int(call.slot), { $0.trailers == nil ? $0.route : nil }) else { return }
        let (head, message) = (appendHead(context), append(message))
        emit(call, .unary(route: route, deadline: context.deadline, head: head, message: message), bytes: head.count + message.count)
    }

    private func appendHead(_ context: CallContext) -> Range<Int> {
        let (batch, start) = (events, events.bytes.count)
        _ = context.withMetadata { $0.appendRecords(to: &batch.bytes) }
        return start..<batch.bytes.count
    }

    fileprivate func append(_ bytes: RawSpan) -> Range<Int> {
        events.bytes.append(bytes)
        return events.bytes.count - bytes.byteCount..<events.bytes.count
    }

    private func emit(_ call: ServerCall, _ request: HTTPRequest, isWhole: Bool) {
        events.requests.append(request)
        let head = request.headers.reduce(request.target.utf8.count) { $0 + 32 + $1.name.utf8.count + $1.value.utf8.count }
        emit(call, .http(events.requests.count - 1, isWhole: isWhole), bytes: head + request.body.count)
    }

    fileprivate func emit(_ call: ServerCall, _ what: IOEventBatch.Kind, bytes: Int = 0) {
        let (batch, weight) = (events, bytes + IOLoopChannel.itemBytes)
        if batch.runs.last?.connection != call.connection {
            batch.runs.append(IOEventBatch.ConnectionEvents(connection: call.connection, items: batch.items.count..<batch.items.count))
        }
        batch.items.append((call, what))
        let last = batch.runs.count - 1
        batch.runs[last].items = batch.runs[last].items.lowerBound..<batch.items.count
        batch.runs[last].bytes += weight
        server.connections.local(call.connection)?.pendingEventBytes += weight
        pendingEventBytes += weight
    }

    func ended(_ call: ServerCall) {
        awaited[call] = nil
        emit(call, .ended)
    }

    func closed(_ connection: Int32) { emit(ServerCall(of: connection), .closed) }

    func canSendMore(_ call: ServerCall) {
        if let ordered = awaited.removeValue(forKey: call) { emit(call, .sent(ordered, hasRoom: true)) }
    }

    /// Reports send progress once a second, so that the main server can distinguish a slow reader from a stalled one.
    private func reportProgress() {
        awaited = awaited.filter { server.isOpen($0.key) }
        for (call, ordered) in awaited where server.connections.local(call.connection).map(needsBackpressure) == false {
            emit(call, .sent(ordered - server.queuedBytes(call), hasRoom: false))
        }
        server.loop.schedule(after: 1_000_000_000) { [unowned self] in reportProgress() }
    }

    /// Whether reading from the connection must pause for backpressure. `readAgain` triggers a new check when that may have changed.
    func needsBackpressure(_ connection: ServerConnection) -> Bool {
        if pendingEventBytes > IOLoopChannel.loopPendingMax { paused.insert(connection.identity.index) }
        return pendingEventBytes > IOLoopChannel.loopPendingMax || connection.pendingEventBytes > IOLoopChannel.connectionPendingMax
    }

    func endIteration() {
        service?.endIteration()
        // Send events to the main server before writing to sockets. New calls then do not wait for socket writes, and the metrics already
        // include a response when its client receives it.
        send()
        server.flush()
        if !events.items.isEmpty || !metricsEvents.isEmpty { send() }
    }

    private func send() {
        let (outgoing, remarks, totals) = (events.items.isEmpty ? nil : events, metricsEvents, server.context.metrics.totals)
        if outgoing != nil { events = IOEventBatch() }
        self.metricsEvents = []
        let wasEmpty = channel.content.withLock { content in
            let wasEmpty = content.events.isEmpty && content.metricsEvents.isEmpty
            if let outgoing { content.events.append(outgoing) }
            content.metricsEvents += remarks
            content.totals = totals
            return wasEmpty
        }
        if wasEmpty, outgoing != nil || !remarks.isEmpty { wake() }
    }

    // MARK: Commands from the main server

    func execute(_ orders: IOCommandBatch) {
        server.loop.assertOwner()
        let bytes = orders.bytes
        for (call, what) in orders.items {
            switch what {
            case .reply(let part): server.reply(call) { $0.append(bytes.rawSpan.extracting(part)) }
            case .send(let part): server.send(call) { $0.append(bytes.rawSpan.extracting(part)) }
            case .requestWritable(let ordered):
                awaited[call] = ordered
                server.notifyWritable(call)
            case .acknowledged(let count):
                guard let connection = server.connections.local(call.connection) else { continue }
                connection.pendingEventBytes -= count
                invariant(connection.pendingEventBytes >= 0, "a connection's events are acknowledged twice")
                connection.readAgain()
            case .task(let number): orders.tasks[number](self)
            }
        }
        let weight = orders.weight
        let isAwaited = channel.content.withLock { content in
            content.pendingCommandBytes -= weight
            invariant(content.pendingCommandBytes >= 0, "a batch of commands is executed twice")
            return content.pendingCommandBytes + weight > IOLoopChannel.pendingCommandBytesMax
        }
        if isAwaited { wake() }
    }

    /// Called when the main server has processed this many bytes of events.
    func acknowledge(_ bytes: Int) {
        pendingEventBytes -= bytes
        invariant(pendingEventBytes >= 0, "events are acknowledged twice")
        guard pendingEventBytes <= IOLoopChannel.loopPendingMax else { return }
        for index in paused { server.connections.local(index)?.readAgain() }
        paused = []
    }
}

/// Forwards stream events to the real handler on the main server.
private final class ForwardingStreamHandler: StreamHandler {
    /// Unowned: the loop's thread retains it until it has closed all connections, and with them their handlers.
    private unowned let loop: IOLoop
    private let call: ServerCall

    init(_ loop: IOLoop, _ call: ServerCall) {
        self.loop = loop
        self.call = call
    }

    func message(_ message: RawSpan) { loop.emit(call, .message(loop.append(message)), bytes: message.byteCount) }
    func halfClosed() { loop.emit(call, .halfClosed) }
    // These do nothing, because `IOLoop` itself reports cancellation and writability for all calls.
    func cancelled() {}
    func writable() {}
}
