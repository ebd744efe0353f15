// The requests of one HTTP/2 connection: routes them to handlers, splits bodies into gRPC messages, and ends calls that take too long.

import GRPC
import HTTP1
import HTTP2
import Linux
import Primitives
import Zlib

/// Special route numbers for streams without a gRPC handler. Real routes are not negative.
private let routeUnknown: Int32 = -1
private let routeHTTP: Int32 = -2

final class HTTP2Exchange: ServerSessionOwner {
    let session: ServerSession
    let responder: HTTP2Responder
    /// The method of the last call, for reporting what exceeded the time slice.
    private(set) var lastRoute = routeUnknown
    private let context: ServerContext
    private let connection: ConnectionState
    private var largeMessages = LargeMessageLimiter()
    private var pings = PingPolicy()

    init(_ connection: ConnectionState, _ context: ServerContext) {
        (self.connection, self.context) = (connection, context)
        var limits = ServerSession.Limits()
        limits.maxConcurrentStreams = context.limits.maxConcurrentStreams
        limits.metadataRead = context.limits.metadataRead
        session = ServerSession(
            limits: limits, firstSerial: connection.identity.firstSerial + 1, spares: context.bufferPool, streamBudget: context.streamBudget
        )
        responder = HTTP2Responder(session, connection, context)
        unsafe session.owner = self
    }

    @inline(__always)
    private func call(_ slot: Int) -> ServerCall {
        ServerCall(connection: connection.identity.index, slot: Int32(slot), serial: session.withStream(slot) { $0.serial })
    }

    /// Called once a second. Returns false if the peer has not acknowledged a ping in time.
    func tick(_ now: UInt64) -> Bool {
        connection.account.unfinishedSince = .max
        expireArrivals(now)
        if now > connection.lastRead + 10_000_000_000 { session.shrink() }
        let action = pings.tick(now, lastRead: connection.lastRead, context.limits)
        if action == .ping {
            session.ping()
            context.markDirty(connection)
        }
        return action != .close
    }

    // MARK: Requests

    func requestStarted(_ slot: Int) {
        if let observe = context.observeHead { session.withStream(slot) { observe($0.head) } }
        let (isGRPC, isPost, hasTimeout) = session.withStream(slot) {
            ($0.parsedHead.isGRPC, $0.parsedHead.isPost, !$0.parsedHead.timeout.isEmpty)
        }
        guard isGRPC else { return startHTTP(slot) }
        guard connection.identity.allowsGRPC else {
            return responder.finish(call(slot), GRPCStatus(.unimplemented, "this listener does not serve gRPC"))
        }
        let route = session.withPath(slot) { context.router.find($0) } ?? routeUnknown
        session.withStream(slot) { $0.route = route }
        guard route >= 0 else {
            return responder.finish(call(slot), context.router.unknown(session.withStream(slot) { Array($0.path) }))
        }
        // Only reads are refused, which clients retry. Streams do not count: a proxy's client that is frozen would lock out all others.
        if session.queuedBytes - session.streamingBytes > context.limits.unreadResponsesMax,
            session.withStream(slot, { $0.path.elementsEqual("/etcdserverpb.KV/Range".utf8) })
        {
            session.withStream(slot) { $0.trailers = ServerStream.Trailers.none }
            return session.resetStream(slot, HTTP2ErrorCode.refusedStream)
        }
        context.metrics.started(route, serial: session.withStream(slot) { $0.serial })
        guard isPost else {
            return responder.finish(call(slot), GRPCStatus(.internal, "the method of a gRPC call must be POST"))
        }
        if hasTimeout, !parseTimeout(slot) { return }
        if case .stream(let open) = context.router.handlers[Int(route)].handler {
            let call = call(slot)
            let deadline = session.withStream(slot) { stream in
                // The handler starts without waiting for a first message, because there may be none.
                stream.tag = 1
                stream.isStreaming = true
                return stream.deadline
            }
            let handler = open(CallContext(call: call, deadline: deadline, source: .local(responder)))
            if session.isCurrent(slot, call.serial), session.withStream(slot, { $0.trailers == nil }) {
                responder.objects(slot).handler = handler
            }
        }
    }

    /// Parses grpc-timeout. Returns false, after failing the call, if the header is malformed.
    private func parseTimeout(_ slot: Int) -> Bool {
        guard let timeout = session.withStream(slot, { GRPCTimeout.parse($0.timeout) }) else {
            let text = session.withStream(slot) { String(decoding: $0.timeout, as: UTF8.self) }
            responder.finish(call(slot), GRPCTimeout.malformed(text))
            return false
        }
        let (sum, overflow) = context.loop.now.addingReportingOverflow(UInt64(max(timeout, 1)))
        let deadline = overflow ? UInt64.max : sum
        session.withStream(slot) { $0.deadline = deadline }
        context.deadlines.add(deadline)
        return true
    }

    func requestBody(_ slot: Int, _ bytes: RawSpan) {
        session.consume(slot, bytes.byteCount)
        let (route, isResponseComplete) = session.withStream(slot) { ($0.route, $0.trailers != nil) }
        if isResponseComplete { return }
        if route == routeHTTP { return bufferHTTPBody(slot, bytes) }
        guard route >= 0 else { return }
        messages(slot, route, bytes)
    }

    /// Splits the body into messages. Complete messages are passed on without a copy. Only a message that arrives in several parts
    /// is collected first.
    private func messages(_ slot: Int, _ route: Int32, _ bytes: RawSpan) {
        let serial = session.withStream(slot) { $0.serial }
        var at = 0
        while at < bytes.byteCount && session.isCurrent(slot, serial) {
            let (gathered, isResponseComplete) = session.withStream(slot) { ($0.inbound.count, $0.trailers != nil) }
            if isResponseComplete { return }
            if gathered == 0 && bytes.byteCount - at >= GRPCFraming.headerSize {
                let length = messageLength(bytes, at)
                guard accepts(slot, flag: bytes[byte: at], length: length) else { return }
                let start = at + GRPCFraming.headerSize
                if bytes.byteCount - start >= length {
                    deliver(slot, route, bytes.extracting(start..<start + length), isCompressed: bytes[byte: at] == 1)
                    at = start + length
                    continue
                }
            }
            guard let count = bufferMessage(slot, bytes, from: at) else { return }
            at += count
        }
    }

    /// Buffers the bytes that the current message still needs, first its five-byte header and then its body, and delivers it when it is
    /// complete. Returns the number of bytes consumed; nil if the call was failed.
    private func bufferMessage(_ slot: Int, _ bytes: RawSpan, from at: Int) -> Int? {
        let (have, need) = session.withStream(slot) { stream in
            let have = stream.inbound.count
            let header = GRPCFraming.headerSize
            return (have, have < header ? header : header + messageLength(stream.inbound.rawSpan, 0))
        }
        invariant(have < need, "a complete message stayed in the buffer")
        let count = min(need - have, bytes.byteCount - at)
        guard context.budget.reserve(count, for: connection.account) else {
            refuse(slot, GRPCStatus(.resourceExhausted, "this connection has too many incomplete messages in flight"))
            return nil
        }
        session.withStream(slot) { $0.inbound.append(bytes.extracting(at..<at + count)) }
        guard have + count == need else { return count }
        if have < GRPCFraming.headerSize {
            let (flag, length) = session.withStream(slot) { ($0.inbound[0], messageLength($0.inbound.rawSpan, 0)) }
            guard accepts(slot, flag: flag, length: length) else { return nil }
            if length > session.limits.streamWindow {
                beginLarge(slot, length, here: min(length, bytes.byteCount - at - count))
            }
            if length > 0 { return count }
        }
        let whole = session.withStream(slot) { stream in
            let whole = stream.inbound
            stream.inbound = []
            stream.arrivingSince = 0
            return whole
        }
        context.budget.release(whole.count, of: connection.account)
        if session.withStream(slot, { $0.keepsWindow }) {
            session.releaseWindow(slot)
            endLarge(slot)
        }
        let route = session.withStream(slot) { $0.route }
        deliver(slot, route, whole.rawSpan.extracting(GRPCFraming.headerSize..<whole.count), isCompressed: whole[0] == 1)
        return count
    }

    private func messageLength(_ bytes: RawSpan, _ at: Int) -> Int {
        Int(bytes[byte: at + 1]) << 24 | Int(bytes[byte: at + 2]) << 16 | Int(bytes[byte: at + 3]) << 8
            | Int(bytes[byte: at + 4])
    }

    private func accepts(_ slot: Int, flag: UInt8, length: Int) -> Bool {
        if flag == 0 && length <= context.limits.messageBytesMax { return true }
        let encoding = session.withStream(slot) { String(decoding: $0.encoding, as: UTF8.self) }
        let status: GRPCStatus
        if flag == 1, encoding != "gzip" {
            status =
                encoding.isEmpty || encoding == "identity"
                ? EtcdError.compressedWithoutEncoding : EtcdError.unknownCompression(encoding)
        } else if flag > 1 {
            status = EtcdError.unexpectedPayloadFormat(flag)
        } else if length > context.limits.messageBytesMax {
            status = EtcdError.messageTooLarge(length, limit: context.limits.messageBytesMax)
        } else {
            return true
        }
        refuse(slot, status)
        return false
    }

    /// Ends a call whose request is invalid.
    private func refuse(_ slot: Int, _ status: GRPCStatus) {
        let call = call(slot)
        if session.withStream(slot, { $0.route }) == routeHTTP {
            let code = status.code == .deadlineExceeded ? 408 : 503
            return responder.respond(
                call, status: code, headers: [("Content-Type", "text/plain; charset=utf-8")], body: Array(status.message.utf8))
        }
        let handler = session.withStream(slot) { $0.objects?.handler }
        responder.finish(call, status)
        handler?.cancelled()
    }

    @inline(__always)
    private func deliver(_ slot: Int, _ route: Int32, _ message: RawSpan, isCompressed: Bool) {
        guard isCompressed else { return deliver(slot, route, message) }
        do throws(GRPCStatus) {
            let plain = try Gzip.message(message, bytesMax: context.limits.messageBytesMax)
            deliver(slot, route, plain.rawSpan)
        } catch { refuse(slot, error) }
    }

    private func deliver(_ slot: Int, _ route: Int32, _ message: RawSpan) {
        lastRoute = route
        switch context.router.handlers[Int(route)].handler {
        case .unary(let handler):
            context.metrics.received(message.byteCount, by: route, isStream: false)
            let (serial, again, deadline) = session.withStream(slot) { stream in
                let again = stream.tag != 0
                stream.tag = 1
                return (stream.serial, again, stream.deadline)
            }
            guard !again else { return }  // ignore a second message on a unary call
            let call = ServerCall(connection: connection.identity.index, slot: Int32(slot), serial: serial)
            handler(CallContext(call: call, deadline: deadline, source: .local(responder)), message)
        case .stream:
            context.metrics.received(message.byteCount, by: route, isStream: true)
            session.withStream(slot) { $0.objects?.handler }?.message(message)
        }
    }

    func requestEnded(_ slot: Int) {
        let (route, tag, isResponseComplete, cut) = session.withStream(slot) {
            ($0.route, $0.tag, $0.trailers != nil, !$0.inbound.isEmpty)
        }
        if isResponseComplete { return }
        if route == routeHTTP { return deliverHTTP(slot) }
        guard route >= 0 else { return }
        if cut { return refuse(slot, GRPCDeframer.truncated) }
        switch context.router.handlers[Int(route)].handler {
        case .unary:
            if tag == 0 { responder.finish(call(slot), GRPCStatus(.internal, "the unary call ended without a request message")) }
        case .stream: session.withStream(slot) { $0.objects?.handler }?.halfClosed()
        }
    }

    func streamClosed(_ slot: Int, errorCode: UInt32) {
        let (isResponseComplete, held, route, isLarge) = session.withStream(slot) {
            ($0.trailers != nil, $0.inbound.count, $0.route, $0.keepsWindow)
        }
        if held > 0 { context.budget.release(held, of: connection.account) }
        if isLarge { endLarge(slot) }
        if !isResponseComplete || route == routeHTTP { abandon(slot) }
    }

    /// Called when the connection is gone.
    func abandonStreams() {
        for slot in 0..<session.slotCount where session.withStream(slot, { $0.isOpen }) {
            streamClosed(slot, errorCode: 8)
            session.withStream(slot) { $0.inbound = [] }
        }
    }

    private func abandon(_ slot: Int) {
        let call = call(slot)
        let (route, objects, isResponseComplete) = session.withStream(slot) { stream in
            let isResponseComplete = stream.trailers != nil
            stream.trailers = ServerStream.Trailers.none
            return (stream.route, stream.objects, isResponseComplete)
        }
        if isResponseComplete { return }
        context.relay?.ended(call)
        context.metrics.ended(route, serial: call.serial, .cancelled)
        guard let objects else { return }
        let (handler, observer) = (objects.handler, objects.observer)
        objects.clear()
        handler?.cancelled()
        observer?.cancelled(call)
    }

    func canSendMore(_ slot: Int) {
        if let relay = context.relay { return relay.canSendMore(call(slot)) }
        guard let objects = session.withStream(slot, { $0.objects }) else { return }
        objects.handler?.writable()
        objects.source?.canSendMore()
    }

    func pingReceived() {
        let progress = session.sendCount &+ responder.writeCount
        if pings.allowsPing(at: context.loop.now, progress: progress, hasCalls: session.openStreams > 0, context.limits) { return }
        session.goAway(11, "too_many_pings")
        connection.closesAfterFlush = true
    }

    func pingAcknowledged() {}

    /// Ends every streaming call. Unary calls still get their responses.
    func finishStreams(_ status: GRPCStatus) {
        for slot in 0..<session.slotCount {
            let handler = session.withStream(slot) { $0.isOpen && $0.trailers == nil ? $0.objects?.handler : nil }
            guard let handler else { continue }
            responder.finish(call(slot), status)
            handler.cancelled()
        }
    }

    /// Ends calls whose deadline has passed, and returns the next deadline.
    func expireDeadlines(_ now: UInt64) -> UInt64 {
        var next = UInt64.max
        for slot in 0..<session.slotCount {
            let (deadline, objects, isUnderWay) = session.withStream(slot) { stream in
                stream.isOpen && stream.trailers == nil ? (stream.deadline, stream.objects, stream.headSent) : (0, nil, false)
            }
            guard deadline != 0 else { continue }
            if deadline > now {
                next = min(next, deadline)
                continue
            }
            // Part of the message has been sent. A status now would make the response appear truncated to the client.
            if isUnderWay && objects?.handler == nil {
                let end = deadline + context.limits.lateResponseTimeout
                if end > now {
                    next = min(next, end)
                    continue
                }
                session.resetStream(slot, HTTP2ErrorCode.cancel)
                context.markDirty(connection)
                continue
            }
            let call = call(slot)
            let (handler, observer) = (objects?.handler, objects?.observer)
            responder.finish(call, EtcdError.contextDeadlineExceeded)
            handler?.cancelled()
            observer?.cancelled(call)
        }
        return next
    }

    // MARK: Plain HTTP over HTTP/2

    private func startHTTP(_ slot: Int) {
        guard connection.identity.allowsHTTP, context.router.http != nil else {
            let type = session.withStream(slot) { String(decoding: $0.contentType, as: UTF8.self) }
            session.withStream(slot) { $0.trailers = ServerStream.Trailers.none }
            session.respondHeadOnly(slot, head: .unsupportedContentType(type))
            return context.markDirty(connection)
        }
        session.withStream(slot) { $0.route = routeHTTP }
        // The handler may respond to the head alone. Streamed request bodies are supported only for HTTP/1.1.
        if let choose = context.router.httpBodies { _ = choose(request(slot), call(slot), connection.identity.peer) }
    }

    private func bufferHTTPBody(_ slot: Int, _ bytes: RawSpan) {
        let size = session.withStream(slot) { $0.inbound.count + bytes.byteCount }
        guard size <= context.limits.bodyBytesMax, context.budget.reserve(bytes.byteCount, for: connection.account) else {
            let text = Array("413 Request Entity Too Large: body too large".utf8)
            return responder.respond(
                call(slot), status: 413, headers: [("Content-Type", "text/plain; charset=utf-8")], body: text)
        }
        session.withStream(slot) { $0.inbound.append(bytes) }
    }

    private func deliverHTTP(_ slot: Int) {
        let request = request(slot)
        context.budget.release(request.body.count, of: connection.account)
        context.router.http?(request, call(slot), connection.identity.peer)
    }

    /// Builds the request from the stream's headers and the body received so far.
    private func request(_ slot: Int) -> HTTPRequest {
        session.withStream(slot) { stream in
            var request = HTTPRequest(
                method: String(decoding: stream.method, as: UTF8.self), target: String(decoding: stream.path, as: UTF8.self))
            request.headers.append(("host", String(decoding: stream.authority, as: UTF8.self)))
            stream.forEachField { name, value in
                let name = String(decoding: name, as: UTF8.self)
                if name == "host" && !stream.authority.isEmpty { return }
                request.headers.append((name, String(decoding: value, as: UTF8.self)))
            }
            request.body = stream.inbound
            stream.inbound = []
            return request
        }
    }

    // MARK: Incomplete messages

    /// Called with the header of a message that is longer than its stream's window. `here`: the bytes received so far.
    private func beginLarge(_ slot: Int, _ length: Int, here: Int) {
        session.holdWindow(slot)
        let message = LargeMessageLimiter.Message(slot: slot, serial: session.withStream(slot) { $0.serial }, length: length)
        if largeMessages.admit(message, max: context.limits.largeMessagesMax) { admitLarge(message, rest: length - here) }
    }

    private func admitLarge(_ message: LargeMessageLimiter.Message, rest: Int) {
        session.withStream(message.slot) { stream in
            stream.reservedBytes = message.length
            // Restart the receive timeout, so that time spent waiting for admission does not count.
            stream.arrivingSince = 0
        }
        session.admitLargeMessage(message.slot, rest: rest)
        context.markDirty(connection)
    }

    /// Releases a stream's reservation when its message is complete or the stream ends, and admits waiting messages.
    private func endLarge(_ slot: Int) {
        let (length, isWaiting) = session.withStream(slot) { stream in
            defer { stream.reservedBytes = 0 }
            return (stream.reservedBytes, stream.keepsWindow && stream.reservedBytes == 0)
        }
        if isWaiting { largeMessages.forget { session.isCurrent($0.slot, $0.serial) } }
        guard length > 0 else { return }
        largeMessages.release(length)
        while !connection.isClosed, let next = largeMessages.next(max: context.limits.largeMessagesMax) {
            guard session.isCurrent(next.slot, next.serial), session.withStream(next.slot, { $0.trailers == nil }) else {
                largeMessages.release(next.length)
                continue
            }
            let here = session.withStream(next.slot) { $0.inbound.count } - GRPCFraming.headerSize
            admitLarge(next, rest: next.length - here)
        }
    }

    /// Fails messages and bodies that take too long to arrive. This runs once a second and starts timing a message only when it finds it
    /// incomplete, so that messages that arrive in one chunk cost nothing.
    private func expireArrivals(_ now: UInt64) {
        guard session.openStreams > 0 else { return }
        for slot in 0..<session.slotCount {
            let (since, held) = session.withStream(slot) { stream -> (UInt64, Int) in
                guard stream.isArriving else {
                    stream.arrivingSince = 0
                    return (0, 0)
                }
                if stream.arrivingSince == 0 { stream.arrivingSince = now }
                return (stream.arrivingSince, stream.inbound.count)
            }
            if since == 0 { continue }
            connection.account.unfinishedSince = min(connection.account.unfinishedSince, since)
            if now > since + context.limits.arrivalTime(held) { dropArriving(slot, isLate: true) }
        }
    }

    func dropUnfinished() {
        for slot in 0..<session.slotCount where session.withStream(slot, { $0.isArriving && !$0.inbound.isEmpty }) {
            dropArriving(slot, isLate: false)
        }
    }

    private func dropArriving(_ slot: Int, isLate: Bool) {
        let held = session.withStream(slot) { stream in
            defer { stream.inbound = [] }
            return stream.inbound.count
        }
        context.budget.release(held, of: connection.account)
        refuse(
            slot,
            isLate
                ? GRPCStatus(.deadlineExceeded, "timed out waiting for the complete request")
                : GRPCStatus(.resourceExhausted, "the server is buffering too many incomplete requests; this one was dropped as too slow"))
    }
}

extension ServerStream {
    /// Whether bytes are expected: the rest of a message, or the only message of a unary call.
    fileprivate var isArriving: Bool { isOpen && !remoteEnded && trailers == nil && (tag == 0 || !inbound.isEmpty) }
}
