// The HTTP/1.1, HTTP/2 and gRPC server of one event loop: its connections, and the functions with which handlers respond to calls. The
// loop's thread owns it.
//
// A unary call over cleartext allocates nothing once the buffers have grown. The request is borrowed from the loop's receive buffer. The
// response is encoded once into the stream's buffer and copied once into the loop's output buffer. All responses to one connection in one
// loop iteration are sent in a single write.

import GRPC
import Glibc
import HTTP1
import HTTP2
import Linux
import Primitives

package final class HTTPServer {
    package struct Limits: Sendable {
        package var messageBytesMax = 2_097_152
        package var maxConcurrentStreams: UInt32 = .max
        package var connectionsMax = 100_000
        /// Each connection's timeouts are checked once a second, for at most this many connections per loop iteration.
        package var timeoutChecksPerIteration = 500
        /// The shortest time between two pings of a client. More frequent ones end the connection with too_many_pings.
        package var pingIntervalMin: UInt64 = 5_000_000_000
        package var keepaliveInterval: UInt64 = 7_200_000_000_000
        package var keepaliveTimeout: UInt64 = 20_000_000_000
        /// The time allowed for the first bytes, for a TLS handshake, and for the head of a request.
        package var headTimeout: UInt64 = 30_000_000_000
        /// If more than this many response bytes are waiting for the peer, the server stops reading its requests.
        package var backlogMax = 1 << 20
        package var bodyBytesMax = 8 << 20
        /// How many bytes of incomplete messages and bodies all connections of the loop may hold together.
        package var unfinishedBytesMax = 256 << 20
        /// The limit on incomplete messages and bodies per connection. It is raised if the maximum message size requires it.
        package var unfinishedBytesPerConnectionMax = 48 << 20
        /// The total size of the large messages that one connection may send concurrently. A single message may exceed it.
        package var largeMessagesMax = 24 << 20
        /// The limit for response bytes that clients have not read, across all connections of the loop.
        package var unsentBytesMax = 512 << 20
        /// The base timeout for receiving a whole message or body. It is extended by a second for each 16 KiB received.
        package var arrivalTimeout: UInt64 = 60_000_000_000
        /// The metadata that handlers of gRPC calls read, in lower case; nil for all. Other metadata in a large head is dropped.
        package var metadataRead: [String]?
        /// A stream that queues more than this is notified when its queue has drained (`StreamHandler.writable`).
        package var highWater = 64 * 1024
        /// How long a partially sent response may continue after its deadline. Clients normally cancel such calls themselves.
        package var lateResponseTimeout: UInt64 = 1_000_000_000
        /// How long an idle HTTP/1.1 connection is kept; zero for no limit.
        package var idleTimeout: UInt64 = 0
        /// A peer that reads none of its waiting bytes for this long is disconnected; zero for never.
        package var writeTimeout: UInt64 = 0

        package init() {}
    }

    package let loop: EventLoop
    package let router: GRPCRouter
    package let limits: Limits
    /// The call counters of one method, for metrics. They cost two increments per call.
    package struct CallCounts: Sendable {
        package var started: UInt64 = 0
        package var succeeded: UInt64 = 0
        /// Counts only the messages of streams, because a unary call has exactly one each way.
        package var streamReceived: UInt64 = 0
        package var streamSent: UInt64 = 0
    }
    var callCounts: [CallCounts] = []
    var receivedBytes: UInt64 = 0
    var sentBytes: UInt64 = 0

    package struct TrafficTotals: Sendable {
        /// The call counters, indexed by method.
        package var calls: [CallCounts] = []
        /// The bytes of gRPC messages, without their framing.
        package var receivedBytes: UInt64 = 0
        package var sentBytes: UInt64 = 0
    }

    /// The start time of each open call. Recorded only if `observeDuration` is set.
    var starts: [UInt64: UInt64] = [:]
    /// Called with the method and the nanoseconds of each call when it ends.
    package var observeDuration: ((_ method: Int32, _ nanoseconds: UInt64) -> Void)?
    /// Called when a TLS handshake fails, with the client's address, the requested server name, and the reason.
    package var observeRejection: ((_ address: String, _ serverName: String, _ reason: String) -> Void)?
    /// Called when one connection's requests exceed their time slice in a loop iteration, with the method of the last request.
    package var observeSliceExceeded: ((PeerIdentity, _ method: String, _ nanoseconds: UInt64) -> Void)?
    /// Called with the headers of each request over HTTP/2.
    package var observeHead: ((HeaderFieldList) -> Void)?
    /// Notified when a client with a certificate connects, and when it disconnects.
    package weak var certificateObserver: (any ClientCertificateObserver)?
    /// Called when a call ends with an error, with its method and code.
    package var observeFailure: ((_ method: Int32, _ code: GRPCCode) -> Void)?

    var connections: [ServerConnection?] = []
    private var freeConnections: [Int32] = []
    private var dirty: [ServerConnection] = []
    /// The last loop iteration whose end-of-iteration flush has run.
    private var flushedIteration: UInt64 = .max
    private var earliestDeadline: UInt64 = .max
    private var deadlineTimer: TimerID?
    private var drained: (() -> Void)?
    private var drainTimers: [TimerID] = []
    private var ticker: TimerID?
    var unfinishedBytes = 0
    var unsentBytes = 0
    var lastCounterSample = ConnectionCounterSample()
    private var connectionsSeen: UInt64 = 0
    private var dateSecond = -1
    private var dateText = ""
    package private(set) var isDraining = false
    package private(set) var connectionCount = 0

    private let weakSelf = UnsafeWeakBox<HTTPServer>()

    deinit { weakSelf.clear() }

    /// The I/O threads to which this server can move connections.
    private(set) var loops: IOLoopGroup?
    /// Called for each I/O loop before its thread starts.
    package var makeLoopService: ((IOLoop) -> any IOThreadRequestHandler)?
    /// Set if this server runs on an I/O thread and relays its calls to the main server.
    var relay: IOLoop?
    let input = InputBuffer()
    /// Shared by all connections of the loop, because only one of them writes at a time.
    var output: [UInt8] = []
    let bufferPool = ResponseBufferPool()
    let streamBudget = StreamMemoryBudget()
    private(set) lazy var scheduler = FairScheduler(loop) { [weakSelf] index in
        weakSelf.owner?.connections[Int(index)]?.processDeferred() ?? weakSelf.owner?.connectionProxy(index)?.processEvents() ?? false
    }

    package init(loop: EventLoop, router: GRPCRouter, limits: Limits = Limits()) {
        self.loop = loop
        self.router = router
        self.limits = limits
        output.reserveCapacity(256 * 1024)
        weakSelf.set(to: self)
        loop.atEndOfIteration { [weakSelf] in weakSelf.owner?.endIteration() }
        scheduleTick()
    }

    @inline(__always)
    func countStart(_ method: Int32) {
        if Int(method) >= callCounts.count { growCounts(Int(method)) }
        callCounts[Int(method)].started &+= 1
    }

    /// Counts a successful call. `countStart` must have been called for it.
    @inline(__always)
    func countSuccess(_ method: Int32) { callCounts[Int(method)].succeeded &+= 1 }

    @inline(__always)
    func noteStart(_ serial: @autoclosure () -> UInt64) {
        if observeDuration != nil { starts[serial()] = Clock.monotonic() }
    }

    @inline(__always)
    func noteEnd(_ method: Int32, _ serial: UInt64) {
        guard let observeDuration, let start = starts.removeValue(forKey: serial) else { return }
        observeDuration(method, Clock.monotonic() - start)
    }

    var ownTotals: TrafficTotals { TrafficTotals(calls: callCounts, receivedBytes: receivedBytes, sentBytes: sentBytes) }

    /// The sum of the counters of all loops.
    package func totals() -> TrafficTotals {
        growCounts(0)
        var sum = ownTotals
        for part in loops?.handles.map({ $0.totals() }) ?? [] {
            sum.receivedBytes += part.receivedBytes
            sum.sentBytes += part.sentBytes
            for (method, counts) in part.calls.enumerated() {
                sum.calls[method].started += counts.started
                sum.calls[method].succeeded += counts.succeeded
                sum.calls[method].streamReceived += counts.streamReceived
                sum.calls[method].streamSent += counts.streamSent
            }
        }
        return sum
    }

    // MARK: Metrics for calls that do not arrive over gRPC

    /// Counts a call that did not arrive over gRPC but is served like one. Nil when there is no such method.
    package func countLocalStart(_ method: String, serial: UInt64) -> Int32? {
        guard let route = router.find(Array(method.utf8).rawSpan) else { return nil }
        countStart(route)
        noteStart(serial)
        return route
    }

    package func countLocalMessage(_ method: Int32, isStream: Bool, received bytes: Int) {
        receivedBytes &+= UInt64(bytes)
        if isStream { callCounts[Int(method)].streamReceived &+= 1 }
    }

    package func countLocalMessage(_ method: Int32, isStream: Bool, sent bytes: Int) {
        sentBytes &+= UInt64(bytes)
        if isStream { callCounts[Int(method)].streamSent &+= 1 }
    }

    package func countLocalEnd(_ method: Int32, serial: UInt64, _ code: GRPCCode) {
        if code == .ok { countSuccess(method) } else { observeFailure?(method, code) }
        noteEnd(method, serial)
    }

    func growCounts(_ method: Int) {
        callCounts.append(contentsOf: repeatElement(CallCounts(), count: max(method + 1, router.handlers.count) - callCounts.count))
    }

    // MARK: Connections

    /// Adds I/O threads for HTTP/2 connections. Must be called before the first connection. With `moveAllConnections`, every new connection
    /// is moved to an I/O thread; otherwise only the busiest ones are, when this loop is overloaded.
    package func addLoops(_ count: Int, moveAllConnections: Bool) throws(SystemError) {
        invariant(loops == nil && connectionsSeen == 0, "loops are added before the first connection")
        if count > 0 { loops = try IOLoopGroup(count, for: self, movesAllConnections: moveAllConnections) }
    }

    /// Moves the busiest connections to I/O threads, as an overloaded server does. Returns how many were moved.
    package func offloadConnections() -> Int { loops?.offloadConnections() ?? 0 }

    /// The number of connections on I/O threads.
    package var offloadedConnections: Int { loops?.handles.reduce(0) { $0 + $1.connectionCount } ?? 0 }

    /// Decides after the TLS handshake whether a peer is admitted, immediately or later. Until then its requests are not read.
    package typealias Admission = (_ peer: PeerIdentity, _ decide: @escaping (Bool) -> Void) -> Void

    /// Takes ownership of an accepted socket. With `acceptsCleartext`, TLS is optional and is detected from the first byte.
    package func add(
        _ descriptor: Int32, tls: (any TLSEngine)? = nil, acceptsCleartext: Bool = false, grpcOnly: Bool = false,
        httpOnly: Bool = false, admission: Admission? = nil
    ) {
        guard connectionCount < limits.connectionsMax || evictConnections() else {
            close(descriptor)
            return
        }
        let index: Int32
        if let reused = freeConnections.popLast() {
            index = reused
        } else {
            index = Int32(connections.count)
            connections.append(nil)
        }
        let accepted = AcceptedSocket(descriptor: descriptor, tls: tls, acceptsCleartext: acceptsCleartext)
        let connection = ServerConnection(server: self, index: index, accepted)
        connection.allowsGRPC = !httpOnly
        connection.allowsHTTP = !grpcOnly
        connection.admission = admission
        do {
            try connection.start()
        } catch {
            close(descriptor)
            freeConnections.append(index)
            return
        }
        insert(connection)
    }

    func insert(_ connection: ServerConnection) {
        let index = Int(connection.index)
        if index >= connections.count { connections += repeatElement(nil, count: index + 1 - connections.count) }
        connections[index] = connection
        connectionCount += 1
    }

    func removed(_ index: Int32) {
        connections[Int(index)] = nil
        if connectionProxy(index) != nil { loops?.connections[Int(index)] = nil }
        // Only the main server allocates connection indices.
        if let relay { relay.closed(index) } else { freeConnections.append(index) }
        connectionCount -= 1
        if isDraining && connectionCount == 0 { finishDrain() }
    }

    /// Reserves a range of call serial numbers for a new connection, and returns its start.
    func nextSerials() -> UInt64 {
        connectionsSeen += 1
        return connectionsSeen << 32
    }

    func markDirty(_ connection: ServerConnection) {
        guard !connection.isDirty else { return }
        connection.isDirty = true
        dirty.append(connection)
        if dirty.count == 1 { requestFlush() }
    }

    /// Requests another loop iteration if this one's flush has already run, so that output from a later hook does not wait for an event.
    func requestFlush() { if flushedIteration == loop.iterations { loop.iterateAgain() } }

    private func endIteration() {
        if let relay { relay.endIteration() } else { flush() }
        loops?.endIteration()
        flushedIteration = loop.iterations
    }

    /// Writes queued data. This also happens at the end of each loop iteration.
    package func flush() {
        // Repeat, because flushing can run handlers that queue more output.
        while !dirty.isEmpty {
            let now = dirty
            dirty.removeAll(keepingCapacity: true)
            for connection in now {
                connection.isDirty = false
                connection.flush()
                if let loops, loops.movesAllConnections, connection.session != nil { loops.leaving.append(connection.index) }
            }
        }
        loops?.send()
    }

    /// Writes what is queued on the connection of a call.
    package func flush(_ call: ServerCall) {
        current(call)?.flush()
        loops?.send()
    }

    // MARK: Responding

    @inline(__always)
    func current(_ call: ServerCall) -> ServerConnection? {
        guard let connection = connections[Int(call.connection)], connection.isCurrent(call) else { return nil }
        return connection
    }

    package func isOpen(_ call: ServerCall) -> Bool { transport(call) != nil }

    /// The client's address; nil if the call has ended.
    package func address(of call: ServerCall) -> String? { peer(of: call)?.address }
    package func peer(of call: ServerCall) -> PeerIdentity? { transport(call)?.peer }
    /// The bytes transferred on the call's connection since the previous call of this function.
    package func takeTransferred(of call: ServerCall) -> UInt64 { transport(call)?.takeTransferred() ?? 0 }
    package func peer(ofConnection number: Int32) -> PeerIdentity? {
        connections.indices.contains(Int(number)) ? transport(number)?.peer : nil
    }

    /// Responds to a unary call: `encode` appends the message.
    package func reply(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) {
        if let connection = current(call) { connection.reply(call, encode) } else { connectionProxy(call)?.reply(call, encode) }
    }

    /// Like `reply`, but `encode` may throw: nothing is sent then, and the call ends with the error. `isLarge`: the message is likely to be
    /// many kilobytes. `encode` returns false if it wrote only the start of the message, which is then held until `setRemainingLength`
    /// supplies the length.
    package func replyOrFail(
        _ call: ServerCall, isLarge: Bool = false, _ encode: (inout [UInt8]) throws(GRPCStatus) -> Bool
    ) {
        guard let connection = current(call) else { return connectionProxy(call)?.replyOrFail(call, encode) ?? () }
        if isLarge { connection.session?.expectLargeResponse(Int(call.slot)) }
        connection.replyOrFail(call, encode)
    }

    package func reply(_ call: ServerCall, _ message: [UInt8]) { reply(call) { $0.append(contentsOf: message) } }

    /// Ends a call with an error, or a stream with any status.
    package func finish(_ call: ServerCall, _ status: GRPCStatus) {
        transport(call)?.finish(call, status)
    }

    /// Sends one message of a stream and returns the number of queued bytes; nil when the call is gone.
    @discardableResult
    package func send(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) -> Int? {
        guard let connection = current(call) else {
            let connection = connectionProxy(call)
            connection?.send(call, encode)
            return connection?.queuedBytes(call)
        }
        return connection.send(call, encode)
    }

    /// The handler of a streaming call; nil when the call is over.
    package func streamHandler(of call: ServerCall) -> (any StreamHandler)? { transport(call)?.streamHandler(of: call) }

    package func queuedBytes(_ call: ServerCall) -> Int { transport(call)?.queuedBytes(call) ?? 0 }

    /// Requests `StreamHandler.writable` when the call's queue is short; at the end of this loop iteration if it already is.
    package func notifyWritable(_ call: ServerCall) { transport(call)?.notifyWritable(call) }

    /// Notifies the observer if the call ends without a response.
    package func observe(_ call: ServerCall, _ observer: any CallCancellationObserver) {
        transport(call)?.observe(call, observer)
    }

    /// Closes all connections immediately, cancels the timers and stops the I/O threads.
    package func closeAll() {
        for connection in connections { connection?.close() }
        loops?.stop()
        if let ticker { loop.cancel(ticker) }
        if let deadlineTimer { loop.cancel(deadlineTimer) }
        ticker = nil
        deadlineTimer = nil
    }

    /// Shuts down gracefully: accepts no new calls, lets unary calls finish, ends streams with `status`, and calls `done` when the last
    /// connection has closed. Clients get a GOAWAY first, and calls already in flight are still served. Connections that remain after
    /// `timeout` are closed.
    package func drain(
        status: GRPCStatus = EtcdError.stopped, timeout: UInt64 = 10_000_000_000, _ done: @escaping () -> Void
    ) {
        invariant(!isDraining, "a server drains once")
        isDraining = true
        drained = done
        for connection in transports { connection.announceDrain(status) }
        // Allow time for requests in flight to arrive. A client that has seen the GOAWAY starts no new calls on this connection.
        drainTimers = [
            loop.schedule(after: min(200_000_000, timeout / 2)) { for connection in self.transports { connection.drain(status) } },
            loop.schedule(after: timeout) { for connection in self.transports { connection.close() } },
        ]
        if connectionCount == 0 { finishDrain() }
    }

    private func finishDrain() {
        for timer in drainTimers { loop.cancel(timer) }
        drainTimers = []
        let done = drained
        drained = nil
        done?()
    }

    // MARK: Plain HTTP

    /// The value of the Date header, which is computed once a second.
    var date: String {
        let second = Int(Clock.wall() / 1_000_000_000)
        if second != dateSecond {
            dateSecond = second
            dateText = HTTPDate.text(second)
        }
        return dateText
    }

    package func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        transport(call)?.respond(call, status: status, headers: headers, body: body)
    }

    /// Starts a response of unknown length. Continue with `sendChunk` and finish with `endChunks`.
    package func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        transport(call)?.startChunks(call, status: status, headers: headers)
    }

    @discardableResult
    package func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        transport(call)?.sendChunk(call, bytes)
    }

    /// Sends a chunk of an HTTP/1.1 response, built in place. Returns the number of queued bytes; nil if the call has ended.
    @discardableResult
    package func sendChunk(_ call: ServerCall, _ make: (inout [UInt8]) -> Void) -> Int? {
        connections[Int(call.connection)]?.sendChunk(call, make)
    }

    /// Starts an HTTP/1.1 response that lasts until the client disconnects; see `observe`.
    package func startEndless(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        connections[Int(call.connection)]?.startEndless(call, status: status, headers: headers)
    }

    /// Switches an HTTP/1.1 connection to another protocol. All further input goes to `receiver`, which responds with `sendUpgraded`. The
    /// receiver is notified when the server stops (`ended`) or the connection is lost (`failed`).
    package func upgrade(_ call: ServerCall, headers: [(name: String, value: String)], _ receiver: any HTTPBodyReceiver) {
        current(call)?.upgrade(call, headers: headers, receiver)
    }

    /// Sends bytes on an upgraded connection. Returns the number of queued bytes; nil if the connection is closed.
    @discardableResult
    package func sendUpgraded(_ call: ServerCall, _ bytes: [UInt8]) -> Int? { current(call)?.sendUpgraded(call, bytes) }

    /// Closes an upgraded connection once its queued data has been sent.
    package func endUpgraded(_ call: ServerCall) { current(call)?.endUpgraded(call) }

    /// Pauses or resumes reading the body of an HTTP/1.1 request. Up to 256 KiB of further data may already have been read.
    package func pauseBody(_ call: ServerCall, _ paused: Bool) { current(call)?.pauseBody(paused) }

    /// Closes the connection of a call at once.
    package func abort(_ call: ServerCall) { transport(call)?.close() }

    package func endChunks(_ call: ServerCall) { transport(call)?.endChunks(call) }

    // MARK: Time

    func noteDeadline(_ deadline: UInt64) {
        guard deadline < earliestDeadline else { return }
        earliestDeadline = deadline
        if let deadlineTimer { loop.cancel(deadlineTimer) }
        let now = Clock.monotonic()
        deadlineTimer = loop.schedule(after: deadline > now ? deadline - now : 0) { [weak self] in
            self?.sweepDeadlines()
        }
    }

    /// Fails the calls whose deadline has passed. Deadlines are rarely reached, so there is only one timer, for the earliest.
    private func sweepDeadlines() {
        earliestDeadline = .max
        deadlineTimer = nil
        let now = Clock.monotonic()
        var next = UInt64.max
        for connection in connections { next = min(next, connection?.expireDeadlines(now) ?? .max) }
        if next != .max { noteDeadline(next) }
    }

    private func scheduleTick() {
        ticker = loop.schedule(after: 1_000_000_000) { [self] in
            loops?.tick()
            tick(from: 0)
        }
    }

    /// Checks connections in batches, one batch per loop iteration, because there may be tens of thousands.
    private func tick(from first: Int) {
        let end = min(first + limits.timeoutChecksPerIteration, connections.count)
        for i in first..<end { connections[i]?.tick(loop.now) }
        if end == connections.count { return scheduleTick() }
        ticker = loop.schedule(after: 0) { [self] in tick(from: end) }
    }
}
