// The main server's proxy for a connection that lives on an I/O thread. It dispatches incoming calls to their handlers, one time slice at a
// time, and tracks for each call whether it is open, its observer, and how many bytes are queued for the client.

import HTTP2
import Linux
import Primitives

final class ConnectionProxy {
    struct CallState {
        /// The call's serial number; zero after it was cancelled.
        var serial: UInt64 = 0
        var isResponseComplete = false
        var objects: CallHandlers?
        /// The response bytes submitted to the I/O thread, and those confirmed as sent. The difference counts as queued.
        var submitted = 0
        var sent = 0
        var awaitsWritable = false
    }

    /// The server releases a proxy when its connection closes, which ends this cycle.
    let server: HTTPServer
    let ioLoop: IOLoopHandle
    let identity: ConnectionIdentity
    var index: Int32 { identity.index }
    /// The state of each call, indexed by its HTTP/2 stream's slot.
    var streams: [CallState] = []
    /// The metadata of the call whose handler is running; empty if it has none.
    private(set) var head = HeaderFieldList()
    var isEvicted = false
    var usage: ConnectionUsage { published.value.withLock { $0 } }

    private let published: PublishedUsage
    private var inbox = Deque<(batch: IOEventBatch, run: IOEventBatch.ConnectionEvents)>()
    /// How many events of the oldest batch in `inbox` have been processed for this connection.
    private var done = 0
    /// Bytes of processed events not yet acknowledged to the I/O thread.
    private var unacknowledgedBytes = 0
    private var sliceUsage: (iteration: UInt64, used: UInt64) = (0, 0)
    private var lastRoute: Int32 = -1
    private var isClosed = false

    init(_ server: HTTPServer, _ handle: IOLoopHandle, identity: ConnectionIdentity, usage: PublishedUsage) {
        (self.server, ioLoop, self.identity, published) = (server, handle, identity, usage)
    }

    func isCurrent(_ call: ServerCall) -> Bool { Int(call.slot) < streams.count && streams[Int(call.slot)].serial == call.serial }

    func awaitsResponse(_ call: ServerCall) -> Bool { isCurrent(call) && !streams[Int(call.slot)].isResponseComplete }

    private func open(_ call: ServerCall) {
        invariant(call.connection == index && call.serial > identity.firstSerial, "an event of another connection")
        let slot = Int(call.slot)
        if slot >= streams.count { streams += repeatElement(CallState(), count: slot + 1 - streams.count) }
        streams[slot] = CallState(serial: call.serial)
    }

    func objects(_ call: ServerCall) -> CallHandlers? {
        guard awaitsResponse(call) else { return nil }
        if streams[Int(call.slot)].objects == nil { streams[Int(call.slot)].objects = CallHandlers() }
        return streams[Int(call.slot)].objects
    }

    // MARK: Events from the I/O thread

    func receive(_ batch: IOEventBatch, _ run: IOEventBatch.ConnectionEvents) {
        inbox.append((batch, run))
        // If the inbox was not empty, the connection is already waiting for a time slice.
        guard inbox.count == 1 else { return }
        let isLate = Clock.monotonic() &- server.loop.now > FairScheduler.iterationMax
        if isLate || runSlice() { server.scheduler.add(index) }
    }

    func runSlice() -> Bool {
        if sliceUsage.iteration != server.loop.iterations { sliceUsage = (server.loop.iterations, 0) }
        let began = Clock.monotonic() - sliceUsage.used
        defer {
            sliceUsage.used = Clock.monotonic() - began
            if sliceUsage.used > FairScheduler.timeSlice { server.reportSliceExceeded(by: identity.peer, lastRoute, sliceUsage.used) }
        }
        if sliceUsage.used > FairScheduler.timeSlice { return !inbox.isEmpty }
        var count = 0
        while let (batch, run) = inbox.first {
            let (items, bytes) = (batch.items, batch.bytes)
            while done < run.items.count {
                if ioLoop.isBehind {
                    ioLoop.stalled.append(index)
                    return false
                }
                count += 1
                if count % FairScheduler.callsPerClockRead == 0, Clock.monotonic() - began > FairScheduler.timeSlice { return true }
                let (call, what) = items[run.items.lowerBound + done]
                done += 1
                if !isClosed { dispatch(call, what, bytes.rawSpan, batch) }
            }
            inbox.removeFirst()
            done = 0
            acknowledge(run.bytes)
        }
        return false
    }

    private func acknowledge(_ bytes: Int) {
        ioLoop.acknowledge(bytes)
        unacknowledgedBytes += bytes
        guard unacknowledgedBytes > IOLoopChannel.connectionPendingMax / 4, !isClosed else { return }
        ioLoop.enqueue(ServerCall(of: index), .acknowledged(unacknowledgedBytes))
        unacknowledgedBytes = 0
    }

    private func dispatch(_ call: ServerCall, _ what: IOEventBatch.Kind, _ bytes: RawSpan, _ batch: IOEventBatch) {
        switch what {
        case .unary(let route, let deadline, let head, let message):
            guard case .unary(let serve) = server.router.handlers[Int(route)].handler else { unreachable("loops have the same routes") }
            serve(begin(call, route, deadline, bytes.extracting(head)), bytes.extracting(message))
        case .stream(let route, let deadline, let head):
            guard case .stream(let open) = server.router.handlers[Int(route)].handler else { unreachable("loops have the same routes") }
            let handler = open(begin(call, route, deadline, bytes.extracting(head)))
            objects(call)?.handler = handler
        case .message(let message): objects(call)?.handler?.message(bytes.extracting(message))
        case .halfClosed: objects(call)?.handler?.halfClosed()
        case .http(let number, isWhole: false):
            open(call)
            _ = server.router.httpBodies?(batch.requests[number], call, identity.peer)
        case .http(let number, isWhole: true): if awaitsResponse(call) { server.router.http?(batch.requests[number], call, identity.peer) }
        case .sent(let count, let hasRoom): if awaitsResponse(call) { sent(call, count, hasRoom: hasRoom) }
        case .ended: cancel(call)
        case .closed: closed()
        }
    }

    private func begin(_ call: ServerCall, _ route: Int32, _ deadline: UInt64, _ records: RawSpan) -> CallContext {
        open(call)
        lastRoute = route
        if !head.isEmpty || records.byteCount > 0 { head.assign(records: records) }
        return CallContext(call: call, deadline: deadline, source: .proxied(self))
    }

    private func sent(_ call: ServerCall, _ count: Int, hasRoom: Bool) {
        let slot = Int(call.slot)
        invariant(count <= streams[slot].submitted, "more bytes were sent than submitted")
        streams[slot].sent = max(streams[slot].sent, count)
        guard hasRoom else { return }
        streams[slot].awaitsWritable = false
        // More data was submitted since the notification was requested, and the queue is still long, so request another.
        if queuedBytes(call) > server.limits.highWater / 2 { return notifyWritable(call) }
        let objects = streams[slot].objects
        objects?.handler?.writable()
        objects?.source?.canSendMore()
    }

    private func cancel(_ call: ServerCall) {
        guard isCurrent(call) else { return }
        streams[Int(call.slot)].isResponseComplete = true
        // The serial is cleared last, because the handler and observer may still query the call's peer.
        let objects = streams[Int(call.slot)].objects.take()
        objects?.handler?.cancelled()
        objects?.observer?.cancelled(call)
        streams[Int(call.slot)].serial = 0
    }

    /// Called when the connection has closed or its I/O thread has stopped.
    func closed() {
        guard !isClosed else { return }
        isClosed = true
        for slot in streams.indices { cancel(ServerCall(connection: index, slot: Int32(slot), serial: streams[slot].serial)) }
        server.removed(index)
    }
}
