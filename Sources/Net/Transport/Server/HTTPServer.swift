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
    package typealias Limits = ServerLimits

    package let loop: EventLoop
    package let router: GRPCRouter
    package let limits: Limits
    /// Called with the method and the nanoseconds of each call when it ends.
    package var observeDuration: ((_ method: Int32, _ nanoseconds: UInt64) -> Void)? {
        didSet { context.metrics.observeDuration = observeDuration }
    }
    /// Called when a TLS handshake fails, with the client's address, the requested server name, and the reason.
    package var observeRejection: ((_ address: String, _ serverName: String, _ reason: String) -> Void)?
    /// Called when one connection's requests exceed their time slice in a loop iteration, with the method of the last request.
    package var observeSliceExceeded: ((PeerIdentity, _ method: String, _ nanoseconds: UInt64) -> Void)?
    /// Called with the headers of each request over HTTP/2.
    package var observeHead: ((HeaderFieldList) -> Void)? { didSet { context.observeHead = observeHead } }
    /// Notified when a client with a certificate connects, and when it disconnects.
    package weak var certificateObserver: (any ClientCertificateObserver)?
    /// Called when a call ends with an error, with its method and code.
    package var observeFailure: ((_ method: Int32, _ code: GRPCCode) -> Void)? {
        didSet { context.metrics.observeFailure = observeFailure }
    }
    /// Called for each I/O loop before its thread starts.
    package var makeLoopService: ((IOLoop) -> any IOThreadRequestHandler)?
    package private(set) var isDraining = false

    let context: ServerContext
    private(set) var connections = ConnectionTable()
    private(set) var loops: IOLoopGroup?
    private(set) lazy var scheduler = FairScheduler(loop) { [weakSelf] in weakSelf.owner?.connections[$0]?.runSlice() ?? false }
    /// Shared by all connections of the loop, because only one of them reads or writes at a time.
    private(set) lazy var input = InputBuffer()
    var output: [UInt8] = []
    private var loads = ClientLoadSampler()
    private var pendingDrain: (timers: [TimerID], done: () -> Void)?
    /// Runs only while there are connections.
    private var ticker: TimerID?
    private let weakSelf = UnsafeWeakBox<HTTPServer>()

    /// A server without connections has no timers, buffers, descriptors or threads.
    package init(loop: EventLoop, router: GRPCRouter, limits: Limits = Limits()) {
        (self.loop, self.router, self.limits) = (loop, router, limits)
        context = ServerContext(loop: loop, router: router, limits: limits)
        weakSelf.set(to: self)
        loop.atEndOfIteration { [weakSelf] in weakSelf.owner?.endIteration() }
        context.deadlines.expire = { [weakSelf] now in
            weakSelf.owner?.connections.entries.reduce(UInt64.max) { min($0, $1.local?.http2?.expireDeadlines(now) ?? .max) } ?? .max
        }
    }

    deinit { weakSelf.clear() }

    // MARK: Metrics

    package var connectionCount: Int { connections.count }

    /// The number of connections on I/O threads.
    package var offloadedConnections: Int { loops?.placement.counts.reduce(0, +) ?? 0 }

    /// The sum of the counters of all loops.
    package func totals() -> TrafficTotals {
        loop.assertOwner()
        context.metrics.reserve(methods: router.handlers.count)
        return (loops?.handles ?? []).reduce(into: context.metrics.totals) { $0.add($1.totals()) }
    }

    /// Each client's load since the previous call; see `ClientLoadSampler`.
    package func clientLoads() -> (nanoseconds: UInt64, clients: [ClientTrafficStats]) {
        loop.assertOwner()
        return loads.sample(connections.all.map { ($0.identity, $0.usage) }, at: loop.now)
    }

    func reportSliceExceeded(by peer: PeerIdentity, _ route: Int32, _ nanoseconds: UInt64) {
        if route >= 0 { observeSliceExceeded?(peer, router.handlers[Int(route)].path, nanoseconds) }
    }

    /// Counts a call that did not arrive over gRPC but is served like one. Nil when there is no such method.
    package func countLocalStart(_ method: String, serial: UInt64) -> Int32? {
        loop.assertOwner()
        guard let route = router.find(Array(method.utf8).rawSpan) else { return nil }
        context.metrics.started(route, serial: serial)
        return route
    }

    package func countLocalMessage(_ method: Int32, isStream: Bool, received bytes: Int) {
        context.metrics.received(bytes, by: method, isStream: isStream)
    }

    package func countLocalMessage(_ method: Int32, isStream: Bool, sent bytes: Int) {
        context.metrics.sent(bytes, by: method, isStream: isStream)
    }

    package func countLocalEnd(_ method: Int32, serial: UInt64, _ code: GRPCCode) { context.metrics.ended(method, serial: serial, code) }

    // MARK: Connections

    /// Adds I/O threads for HTTP/2 connections. Unless `moveAllConnections` is set, a few stay on this loop; see `ConnectionPlacement`.
    package func addLoops(_ count: Int, moveAllConnections: Bool) throws(SystemError) {
        invariant(loops == nil && connections.entries.isEmpty, "loops are added before the first connection")
        if count > 0 { loops = try IOLoopGroup(count, for: self, keeping: moveAllConnections ? 0 : ConnectionPlacement.keptByDefault) }
    }

    /// Decides after the TLS handshake whether a peer is admitted, immediately or later. Until then its requests are not read.
    package typealias Admission = (_ peer: PeerIdentity, _ decide: @escaping (Bool) -> Void) -> Void

    /// Takes ownership of an accepted socket. With `acceptsCleartext`, TLS is optional and is detected from the first byte.
    package func add(
        _ descriptor: Int32, tls: (any TLSEngine)? = nil, acceptsCleartext: Bool = false, grpcOnly: Bool = false,
        httpOnly: Bool = false, admission: Admission? = nil
    ) {
        loop.assertOwner()
        invariant(context.relay == nil, "only the main server accepts connections")
        let isFull = connectionCount >= limits.connectionsMax && connections.all.count >= limits.connectionsMax
        guard !isFull || Self.evictConnections(in: [self], for: nil) else {
            close(descriptor)
            return
        }
        var identity = connections.allocate(PeerIdentity(address: Socket.peer(descriptor)?.description ?? "", isTLS: tls != nil))
        (identity.allowsGRPC, identity.allowsHTTP) = (!httpOnly, !grpcOnly)
        if !identity.peer.address.hasPrefix("/") { Socket.prepare(descriptor) }
        let socket = AcceptedSocket(descriptor: descriptor, tls: tls, acceptsCleartext: acceptsCleartext)
        serve(NewConnection(identity: identity, socket: socket, openedAt: loop.now), admission: admission)
    }

    func serve(_ new: NewConnection, admission: Admission? = nil) {
        let connection = ServerConnection(new, self, admission: admission)
        connections.insert(connection, at: new.identity.index)
        if ticker == nil { scheduleTick() }
        connection.start()
    }

    func verified(_ certificate: VerifiedClientCertificate, of identity: ConnectionIdentity) {
        connections.entries[Int(identity.index)].certificate = certificateObserver?.began(certificate, from: identity.peer.address)
    }

    func handOver(_ new: NewConnection) {
        guard let proxy = loops?.assign(new, from: self) else { unreachable("a connection leaves a server without I/O threads") }
        connections.replace(new.identity.index, with: proxy)
    }

    func removed(_ index: Int32) {
        if let certificate = connections.remove(index).certificate { certificateObserver?.ended(certificate) }
        loops?.placement.remove(index)
        context.relay?.closed(index)
        finishDrainIfEmpty()
    }

    /// Frees descriptors for a new connection, across all servers of a process. Returns false if no connection may be closed. I/O
    /// threads close theirs shortly after this returns.
    package static func evictConnections(in servers: [HTTPServer], for newcomer: SocketAddress?) -> Bool {
        for server in servers { server.loop.assertOwner() }
        let (all, host) = (servers.flatMap { $0.connections.all }, newcomer.map { PeerIdentity.host(of: $0.description) })
        let victims = ConnectionUsage.victims(among: all.map { ($0.identity.peer.host, $0.usage) }, newcomer: host)
        for victim in victims { all[victim].evict() }
        return !victims.isEmpty
    }

    private func endIteration() {
        if let relay = context.relay { relay.endIteration() } else { flush() }
        context.flushedIteration = loop.iterations
    }

    /// Writes queued data. This also happens at the end of each loop iteration.
    package func flush() {
        loop.assertOwner()
        // Flushing can run handlers that queue more output.
        while !context.dirty.isEmpty {
            guard let connection = connections.local(context.dirty.removeFirst()) else { continue }
            connection.state.isDirty = false
            connection.flush()
        }
        loops?.send()
    }

    // MARK: Finding a call

    // Every function that takes a call begins with `http2` or `http1`, which check the thread.

    @inline(__always)
    func http2(_ call: ServerCall) -> HTTP2Responder? {
        loop.assertOwner()
        guard let responder = connections.local(call.connection)?.http2?.responder else { return nil }
        return responder.session.isCurrent(Int(call.slot), call.serial) ? responder : nil
    }

    private func http1(_ call: ServerCall) -> HTTP1Exchange? {
        loop.assertOwner()
        return connections.local(call.connection)?.http1.flatMap { $0.isCurrent(call) ? $0 : nil }
    }

    private func proxy(_ call: ServerCall) -> ConnectionProxy? {
        connections.proxy(call.connection).flatMap { $0.isCurrent(call) ? $0 : nil }
    }
    private func grpc(_ call: ServerCall) -> (any GRPCResponder)? { http2(call) ?? proxy(call) }
    private func http(_ call: ServerCall) -> (any HTTPResponder)? { grpc(call) ?? http1(call) }

    package func isOpen(_ call: ServerCall) -> Bool { http2(call) != nil || proxy(call) != nil || http1(call) != nil }

    /// The client's address; nil if the call has ended.
    package func address(of call: ServerCall) -> String? { peer(of: call)?.address }
    package func peer(of call: ServerCall) -> PeerIdentity? { isOpen(call) ? peer(ofConnection: call.connection) : nil }
    package func peer(ofConnection number: Int32) -> PeerIdentity? {
        loop.assertOwner()
        return connections[number]?.identity.peer
    }

    /// The bytes transferred on the call's connection since the previous call of this function.
    package func takeTransferred(of call: ServerCall) -> UInt64 {
        guard isOpen(call), let usage = connections[call.connection]?.usage else { return 0 }
        let total = usage.receivedBytes + usage.sentBytes
        return total - exchange(&connections.entries[Int(call.connection)].reportedBytes, with: total)
    }

    // MARK: Responding

    /// Responds to a unary call: `encode` appends the message.
    package func reply(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) {
        if let responder = http2(call) { responder.reply(call, encode) } else { proxy(call)?.reply(call, encode) }
    }

    /// Like `reply`, but `encode` may throw: nothing is sent then, and the call ends with the error. `isLarge`: the message is likely to be
    /// many kilobytes. `encode` returns false if it wrote only the start of the message, which is then held until `setRemainingLength`
    /// supplies the length.
    package func replyOrFail(
        _ call: ServerCall, isLarge: Bool = false, _ encode: (inout [UInt8]) throws(GRPCStatus) -> Bool
    ) {
        guard let responder = http2(call) else { return proxy(call)?.replyOrFail(call, encode) ?? () }
        responder.replyOrFail(call, isLarge: isLarge, encode)
    }

    package func reply(_ call: ServerCall, _ message: [UInt8]) { reply(call) { $0.append(contentsOf: message) } }

    /// Ends a call with an error, or a stream with any status.
    package func finish(_ call: ServerCall, _ status: GRPCStatus) { grpc(call)?.finish(call, status) }

    /// Sends one message of a stream and returns the number of queued bytes; nil when the call is gone.
    @discardableResult
    package func send(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) -> Int? {
        if let responder = http2(call) { responder.send(call, encode) } else { proxy(call)?.send(call, encode) }
    }

    /// The handler of a streaming call; nil when the call is over.
    package func streamHandler(of call: ServerCall) -> (any StreamHandler)? { grpc(call)?.streamHandler(of: call) }

    package func queuedBytes(_ call: ServerCall) -> Int { http(call)?.queuedBytes(call) ?? 0 }

    /// Requests `StreamHandler.writable` when the call's queue is short; at the end of this loop iteration if it already is.
    package func notifyWritable(_ call: ServerCall) { grpc(call)?.notifyWritable(call) }

    /// Notifies the observer if the call ends without a response.
    package func observe(_ call: ServerCall, _ observer: any CallCancellationObserver) { http(call)?.observe(call, observer) }

    /// Sets the source for the remainder of a response that `replyOrFail` has started.
    package func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource) { grpc(call)?.setResponseSource(call, source) }

    /// Supplies the length of the remainder, which lets the first part of the response be sent.
    package func setRemainingLength(_ call: ServerCall, bytes: Int) { grpc(call)?.setRemainingLength(call, bytes: bytes) }

    /// Sends the next chunk. `make` returns true for the last one. If it throws, the error is rethrown and the call stays open.
    package func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus) {
        try grpc(call)?.appendRemainder(call, make)
    }

    /// Sends the first part of a stream message. `rest` more bytes must follow through `sendRemainder`.
    package func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void) {
        grpc(call)?.beginMessage(call, rest: rest, encode)
    }

    package func sendRemainder(_ call: ServerCall, _ part: RawSpan) { grpc(call)?.sendRemainder(call, part) }

    // MARK: Shutdown

    /// Closes all connections immediately, cancels the timers and stops the I/O threads.
    package func closeAll() {
        loop.assertOwner()
        for entry in connections.entries { entry.local?.close() }
        loops?.stop()
        for entry in connections.entries { entry.proxy?.closed() }
        if let ticker = ticker.take() { loop.cancel(ticker) }
        context.deadlines.cancel()
    }

    /// Shuts down gracefully: accepts no new calls, lets unary calls finish, ends streams with `status`, and calls `done` when the last
    /// connection has closed. Clients get a GOAWAY first, and calls already in flight are still served. Connections that remain after
    /// `timeout` are closed.
    package func drain(
        status: GRPCStatus = EtcdError.stopped, timeout: UInt64 = 10_000_000_000, _ done: @escaping () -> Void
    ) {
        loop.assertOwner()
        invariant(!isDraining, "a server drains once")
        isDraining = true
        for connection in connections.all { connection.drain(status, isFinal: false) }
        let timers = [
            loop.schedule(after: min(Self.arrivalTime, timeout / 2)) {
                for connection in self.connections.all { connection.drain(status, isFinal: true) }
            },
            loop.schedule(after: timeout) { for connection in self.connections.all { connection.close() } },
        ]
        pendingDrain = (timers, done)
        finishDrainIfEmpty()
    }

    /// Time for requests in flight to arrive. A client that has seen a GOAWAY starts no new calls on its connection.
    private static let arrivalTime: UInt64 = 200_000_000

    /// Makes the present clients reconnect, as `drain` does, but the server goes on. Calls `done` when at most one of their connections is
    /// left, which may be that of the caller, or after `timeout`.
    package func dismissClients(timeout: UInt64 = 2_000_000_000, _ done: @escaping () -> Void = {}) {
        loop.assertOwner()
        let status = GRPCStatus(.unavailable, "the member asks its clients to reconnect")
        // A connection keeps its identity when it moves to an I/O thread.
        let dismissed = Set(connections.all.map(\.identity.firstSerial))
        let end = loop.now + timeout
        func remaining() -> [any ManagedConnection] { connections.all.filter { dismissed.contains($0.identity.firstSerial) } }
        func wait() { if remaining().count <= 1 || loop.now >= end { done() } else { loop.schedule(after: 20_000_000) { wait() } } }
        for connection in connections.all { connection.drain(status, isFinal: false) }
        loop.schedule(after: Self.arrivalTime) {
            for connection in remaining() { connection.drain(status, isFinal: true) }
            wait()
        }
    }

    private func finishDrainIfEmpty() {
        guard connectionCount == 0, let (timers, done) = pendingDrain.take() else { return }
        for timer in timers { loop.cancel(timer) }
        done()
    }

    // MARK: Plain HTTP

    package func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        http(call)?.respond(call, status: status, headers: headers, body: body)
    }

    /// Starts a response of unknown length. Continue with `sendChunk` and finish with `endChunks`.
    package func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        http(call)?.startChunks(call, status: status, headers: headers)
    }

    @discardableResult
    package func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int? { http(call)?.sendChunk(call, bytes) }

    /// Sends a chunk of an HTTP/1.1 response, built in place. Returns the number of queued bytes; nil if the call has ended.
    @discardableResult
    package func sendChunk(_ call: ServerCall, _ make: (inout [UInt8]) -> Void) -> Int? { http1(call)?.sendChunk(call, make) }

    /// Starts an HTTP/1.1 response that lasts until the client disconnects; see `observe`.
    package func startEndless(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        http1(call)?.startChunks(call, status: status, headers: headers)
        endWithInput(call)
    }

    /// Cancels an HTTP/1.1 call when its client stops sending. Until it writes, a server cannot tell that from a client that has left.
    package func endWithInput(_ call: ServerCall) { http1(call)?.endWithInput() }

    /// Switches an HTTP/1.1 connection to another protocol. All further input goes to `receiver`, which responds with `sendUpgraded`. The
    /// receiver is notified when the server stops (`ended`) or the connection is lost (`failed`).
    package func upgrade(_ call: ServerCall, headers: [(name: String, value: String)], _ receiver: any HTTPBodyReceiver) {
        http1(call)?.upgrade(call, headers: headers, receiver)
    }

    /// Sends bytes on an upgraded connection. Returns the number of queued bytes; nil if the connection is closed.
    @discardableResult
    package func sendUpgraded(_ call: ServerCall, _ bytes: [UInt8]) -> Int? { http1(call)?.sendUpgraded(call, bytes) }

    /// Reserves memory for the receiver of an upgraded connection. `bytes` is the size of its incomplete message, and `isNew` is true if
    /// that is a different message than before. Returns false if the budget is exhausted.
    package func hold(_ call: ServerCall, _ bytes: Int, isNew: Bool) -> Bool { http1(call)?.hold(bytes, isNew: isNew) ?? false }

    /// Closes an upgraded connection once its queued data has been sent.
    package func endUpgraded(_ call: ServerCall) { http1(call)?.endUpgraded(call) }

    /// Pauses or resumes reading the body of an HTTP/1.1 request. Up to 256 KiB of further data may already have been read.
    package func pauseBody(_ call: ServerCall, _ paused: Bool) { http1(call)?.pause(paused) }

    /// Ends a call at once, so that its client sees an incomplete response. With HTTP/1.1, that closes the connection.
    package func abort(_ call: ServerCall) {
        if let stream = grpc(call) { stream.abort(call) } else if isOpen(call) { connections[call.connection]?.close() }
    }

    package func endChunks(_ call: ServerCall) { http(call)?.endChunks(call) }

    // MARK: Time

    private func scheduleTick() { ticker = connectionCount == 0 ? nil : loop.schedule(after: 1_000_000_000) { [self] in tick(from: 0) } }

    /// Checks connections in batches, one batch per loop iteration, because there may be tens of thousands.
    private func tick(from first: Int) {
        let end = min(first + limits.timeoutChecksPerIteration, connections.entries.count)
        for i in first..<end { connections.local(Int32(i))?.tick(loop.now) }
        if end == connections.entries.count { return scheduleTick() }
        ticker = loop.schedule(after: 0) { [self] in tick(from: end) }
    }
}
