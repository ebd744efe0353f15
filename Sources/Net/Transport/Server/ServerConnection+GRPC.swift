// gRPC on an HTTP/2 connection: routes requests to handlers, splits bodies into messages, and frames responses.

import GRPC
import HTTP1
import HTTP2
import Linux
import Primitives

/// Special route numbers for streams without a gRPC handler. Real routes are not negative.
private let routeUnknown: Int32 = -1
private let routeHTTP: Int32 = -2

/// The handler objects attached to a stream for a streaming or observed call. A plain unary call needs none.
final class CallHandlers {
    var handler: (any StreamHandler)?
    var observer: (any CallCancellationObserver)?
    var source: (any LargeResponseSource)?
}

extension ServerStream {
    var objects: CallHandlers? { object.map { unsafe unsafeDowncast($0, to: CallHandlers.self) } }
}

extension ServerConnection: ServerSessionOwner {
    @inline(__always)
    func call(_ slot: Int, _ session: ServerSession) -> ServerCall {
        ServerCall(connection: index, slot: Int32(slot), serial: session.withStream(slot) { $0.serial })
    }

    @inline(__always)
    func isCurrent(_ call: ServerCall) -> Bool {
        switch wire {
        case .http2(let session): session.isCurrent(Int(call.slot), call.serial)
        case .http1(let exchange): exchange.isCurrent(call)
        case .unknown: false
        }
    }

    // MARK: Requests

    func requestStarted(_ slot: Int) {
        guard let session else { return }
        if let observe = server.observeHead { session.withStream(slot) { observe($0.head) } }
        let (isGRPC, isPost, hasTimeout) = session.withStream(slot) {
            ($0.parsedHead.isGRPC, $0.parsedHead.isPost, !$0.parsedHead.timeout.isEmpty)
        }
        guard isGRPC else { return startHTTP(slot, session) }
        guard allowsGRPC else { return finish(call(slot, session), GRPCStatus(.unimplemented, "this listener does not serve gRPC")) }
        let route = session.withPath(slot) { server.router.find($0) } ?? routeUnknown
        session.withStream(slot) { $0.route = route }
        guard route >= 0 else {
            return finish(call(slot, session), server.router.unknown(session.withStream(slot) { Array($0.path) }))
        }
        server.countStart(route)
        server.noteStart(session.withStream(slot) { $0.serial })
        guard isPost else {
            return finish(call(slot, session), GRPCStatus(.internal, "the method of a gRPC call must be POST"))
        }
        if hasTimeout, !parseTimeout(slot, session) { return }
        if case .stream(let open) = server.router.handlers[Int(route)].handler {
            let call = call(slot, session)
            let deadline = session.withStream(slot) { stream in
                // The handler starts without waiting for a first message, because there may be none.
                stream.tag = 1
                return stream.deadline
            }
            let handler = open(CallContext(call: call, deadline: deadline, source: .local(self)))
            if session.isCurrent(slot, call.serial), session.withStream(slot, { $0.trailers == nil }) {
                objects(slot, session).handler = handler
            }
        }
    }

    /// Parses grpc-timeout. Returns false, after failing the call, if the header is malformed.
    private func parseTimeout(_ slot: Int, _ session: ServerSession) -> Bool {
        guard let timeout = session.withStream(slot, { GRPCTimeout.parse($0.timeout) }) else {
            let text = session.withStream(slot) { String(decoding: $0.timeout, as: UTF8.self) }
            finish(call(slot, session), GRPCTimeout.malformed(text))
            return false
        }
        let (sum, overflow) = server.loop.now.addingReportingOverflow(UInt64(max(timeout, 1)))
        let deadline = overflow ? UInt64.max : sum
        session.withStream(slot) { $0.deadline = deadline }
        server.noteDeadline(deadline)
        return true
    }

    func requestBody(_ slot: Int, _ bytes: RawSpan) {
        guard let session else { return }
        session.consume(slot, bytes.byteCount)
        let (route, isResponseComplete) = session.withStream(slot) { ($0.route, $0.trailers != nil) }
        if isResponseComplete { return }
        if route == routeHTTP { return bufferHTTPBody(slot, session, bytes) }
        guard route >= 0 else { return }
        messages(slot, session, route, bytes)
    }

    /// Splits the body into messages. Complete messages are passed on without a copy. Only a message that arrives in several parts
    /// is collected first.
    private func messages(_ slot: Int, _ session: ServerSession, _ route: Int32, _ bytes: RawSpan) {
        let serial = session.withStream(slot) { $0.serial }
        var at = 0
        while at < bytes.byteCount && session.isCurrent(slot, serial) {
            let (gathered, isResponseComplete) = session.withStream(slot) { ($0.inbound.count, $0.trailers != nil) }
            if isResponseComplete { return }
            if gathered == 0 && bytes.byteCount - at >= GRPCFraming.headerSize {
                let length = messageLength(bytes, at)
                guard accepts(slot, session, flag: bytes[byte: at], length: length) else { return }
                let start = at + GRPCFraming.headerSize
                if bytes.byteCount - start >= length {
                    deliver(slot, session, route, bytes.extracting(start..<start + length))
                    at = start + length
                    continue
                }
            }
            guard let count = bufferMessage(slot, session, bytes, from: at) else { return }
            at += count
        }
    }

    /// Buffers the bytes that the current message still needs, first its five-byte header and then its body, and delivers it when it is
    /// complete. Returns the number of bytes consumed; nil if the call was failed.
    private func bufferMessage(_ slot: Int, _ session: ServerSession, _ bytes: RawSpan, from at: Int) -> Int? {
        let (have, need) = session.withStream(slot) { stream in
            let have = stream.inbound.count
            let header = GRPCFraming.headerSize
            return (have, have < header ? header : header + messageLength(stream.inbound.rawSpan, 0))
        }
        let count = min(need - have, bytes.byteCount - at)
        guard server.reserve(count, for: self) else {
            refuse(slot, session, GRPCStatus(.resourceExhausted, "this connection has too many incomplete messages in flight"))
            return nil
        }
        session.withStream(slot) { $0.inbound.append(bytes.extracting(at..<at + count)) }
        guard have + count == need else { return count }
        if have < GRPCFraming.headerSize {
            let (flag, length) = session.withStream(slot) { ($0.inbound[0], messageLength($0.inbound.rawSpan, 0)) }
            guard accepts(slot, session, flag: flag, length: length) else { return nil }
            if length > session.limits.streamWindow {
                beginLarge(slot, session, length, here: min(length, bytes.byteCount - at - count))
            }
            if length > 0 { return count }
        }
        let whole = session.withStream(slot) { stream in
            let whole = stream.inbound
            stream.inbound = []
            stream.arrivingSince = 0
            return whole
        }
        server.release(whole.count, of: self)
        if session.withStream(slot, { $0.keepsWindow }) {
            session.releaseWindow(slot)
            endLarge(slot, session)
        }
        let route = session.withStream(slot) { $0.route }
        deliver(slot, session, route, whole.rawSpan.extracting(GRPCFraming.headerSize..<whole.count))
        return count
    }

    private func messageLength(_ bytes: RawSpan, _ at: Int) -> Int {
        Int(bytes[byte: at + 1]) << 24 | Int(bytes[byte: at + 2]) << 16 | Int(bytes[byte: at + 3]) << 8
            | Int(bytes[byte: at + 4])
    }

    private func accepts(_ slot: Int, _ session: ServerSession, flag: UInt8, length: Int) -> Bool {
        if flag == 0 && length <= server.limits.messageBytesMax { return true }
        let status: GRPCStatus
        if flag == 1 {
            let encoding = session.withStream(slot) { String(decoding: $0.encoding, as: UTF8.self) }
            status =
                encoding.isEmpty || encoding == "identity"
                ? EtcdError.compressedWithoutEncoding : EtcdError.unknownCompression(encoding)
        } else if flag != 0 {
            status = EtcdError.unexpectedPayloadFormat(flag)
        } else {
            status = EtcdError.messageTooLarge(length, limit: server.limits.messageBytesMax)
        }
        refuse(slot, session, status)
        return false
    }

    /// Ends a call whose request is invalid.
    func refuse(_ slot: Int, _ session: ServerSession, _ status: GRPCStatus) {
        let call = call(slot, session)
        if session.withStream(slot, { $0.route }) == routeHTTP {
            let code = status.code == .deadlineExceeded ? 408 : 503
            return respond(call, status: code, headers: [("Content-Type", "text/plain; charset=utf-8")], body: Array(status.message.utf8))
        }
        let handler = session.withStream(slot) { $0.objects?.handler }
        finish(call, status)
        handler?.cancelled()
    }

    private func deliver(_ slot: Int, _ session: ServerSession, _ route: Int32, _ message: RawSpan) {
        server.receivedBytes &+= UInt64(message.byteCount)
        lastRoute = route
        switch server.router.handlers[Int(route)].handler {
        case .unary(let handler):
            let (serial, again, deadline) = session.withStream(slot) { stream in
                let again = stream.tag != 0
                stream.tag = 1
                return (stream.serial, again, stream.deadline)
            }
            guard !again else { return }  // ignore a second message on a unary call
            let call = ServerCall(connection: index, slot: Int32(slot), serial: serial)
            handler(CallContext(call: call, deadline: deadline, source: .local(self)), message)
        case .stream:
            server.callCounts[Int(route)].streamReceived &+= 1
            session.withStream(slot) { $0.objects?.handler }?.message(message)
        }
    }

    func requestEnded(_ slot: Int) {
        guard let session else { return }
        let (route, tag, isResponseComplete, cut) = session.withStream(slot) {
            ($0.route, $0.tag, $0.trailers != nil, !$0.inbound.isEmpty)
        }
        if isResponseComplete { return }
        if route == routeHTTP { return deliverHTTP(slot, session) }
        guard route >= 0 else { return }
        if cut { return refuse(slot, session, GRPCDeframer.truncated) }
        switch server.router.handlers[Int(route)].handler {
        case .unary:
            if tag == 0 { finish(call(slot, session), GRPCStatus(.internal, "the unary call ended without a request message")) }
        case .stream: session.withStream(slot) { $0.objects?.handler }?.halfClosed()
        }
    }

    func streamClosed(_ slot: Int, errorCode: UInt32) {
        guard let session else { return }
        let (isResponseComplete, held, route, isLarge) = session.withStream(slot) {
            ($0.trailers != nil, $0.inbound.count, $0.route, $0.keepsWindow)
        }
        if held > 0 { server.release(held, of: self) }
        if isLarge { endLarge(slot, session) }
        if !isResponseComplete || route == routeHTTP { abandon(slot, session) }
    }

    /// Called when the connection is gone.
    func abandonStreams(_ session: ServerSession) {
        for slot in 0..<session.slotCount where session.withStream(slot, { $0.isOpen }) {
            streamClosed(slot, errorCode: 8)
            session.withStream(slot) { $0.inbound = [] }
        }
    }

    private func abandon(_ slot: Int, _ session: ServerSession) {
        let call = call(slot, session)
        let (route, objects, isResponseComplete) = session.withStream(slot) { stream in
            let isResponseComplete = stream.trailers != nil
            stream.trailers = ServerStream.Trailers.none
            return (stream.route, stream.objects, isResponseComplete)
        }
        if isResponseComplete { return }
        server.relay?.ended(call)
        if route >= 0 {
            server.observeFailure?(route, .cancelled)
            server.noteEnd(route, call.serial)
        }
        guard let objects else { return }
        let (handler, observer) = (objects.handler, objects.observer)
        objects.handler = nil
        objects.observer = nil
        objects.source = nil
        handler?.cancelled()
        observer?.cancelled(call)
    }

    func canSendMore(_ slot: Int) {
        if let relay = server.relay, let session { return relay.canSendMore(call(slot, session)) }
        guard let objects = session?.withStream(slot, { $0.objects }) else { return }
        objects.handler?.writable()
        objects.source?.canSendMore()
    }

    func pingReceived() { if let session { notePing(session) } }

    func pingAcknowledged() {}

    func objects(_ slot: Int, _ session: ServerSession) -> CallHandlers {
        session.withStream(slot) { stream in
            if let objects = stream.objects { return objects }
            let objects = CallHandlers()
            stream.object = objects
            return objects
        }
    }

    // MARK: Responses

    func observe(_ call: ServerCall, _ observer: any CallCancellationObserver) {
        if case .http1(let exchange) = wire { exchange.observer = observer }
        guard let session else { return }
        objects(Int(call.slot), session).observer = observer
    }

    func notifyWritable(_ call: ServerCall) {
        session?.requestWritable(Int(call.slot))
        server.markDirty(self)
    }

    func streamHandler(of call: ServerCall) -> (any StreamHandler)? { session?.withStream(Int(call.slot)) { $0.objects?.handler } }

    func queuedBytes(_ call: ServerCall) -> Int {
        switch wire {
        case .http2(let session): session.withStream(Int(call.slot)) { $0.queuedBytes }
        case .http1(let exchange): exchange.output.count + backlogBytes
        case .unknown: 0
        }
    }

    /// Queues one message of a streaming response. Returns the number of bytes queued for the client.
    @inline(__always)
    func send(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) -> Int {
        guard let session else { return queuedBytes(call) }
        let slot = Int(call.slot)
        let (isOver, queued) = session.withStream(slot) { stream in
            if stream.trailers != nil { return (true, stream.queuedBytes) }
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            encode(&stream.outbound)
            GRPCFraming.setLength(headerAt: start, in: &stream.outbound)
            server.sentBytes &+= UInt64(stream.outbound.count - start - GRPCFraming.headerSize)
            let queued = stream.queuedBytes
            if queued > server.limits.highWater { stream.wantsWritable = true }
            if stream.route >= 0 { server.callCounts[Int(stream.route)].streamSent &+= 1 }
            return (false, queued)
        }
        if isOver { return queued }
        session.respondGRPC(slot)
        resetPingStrikes()
        server.markDirty(self)
        return queued
    }

    /// Sends the response of a unary call, followed by an OK status.
    @inline(__always)
    func reply(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) {
        guard let session else { return }
        let slot = Int(call.slot)
        var route = routeUnknown
        let isOver = session.withStream(slot) { stream in
            if stream.trailers != nil { return true }
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            encode(&stream.outbound)
            GRPCFraming.setLength(headerAt: start, in: &stream.outbound)
            server.sentBytes &+= UInt64(stream.outbound.count - start - GRPCFraming.headerSize)
            stream.trailers = .ok
            stream.objects?.observer = nil
            route = stream.route
            return false
        }
        if isOver { return }
        succeeded(call, session, route)
    }

    @inline(__always)
    func succeeded(_ call: ServerCall, _ session: ServerSession, _ route: Int32) {
        session.respondGRPC(Int(call.slot))
        if route >= 0 {
            server.countSuccess(route)
            server.noteEnd(route, call.serial)
        }
        resetPingStrikes()
        server.markDirty(self)
    }

    /// Like `reply`, for responses whose encoding may fail partway.
    @inline(__always)
    func replyOrFail(_ call: ServerCall, _ encode: (inout [UInt8]) throws(GRPCStatus) -> Bool) {
        guard let session else { return }
        let slot = Int(call.slot)
        var failure: GRPCStatus?
        var isWhole = true
        var route = routeUnknown
        let isOver = session.withStream(slot) { stream in
            if stream.trailers != nil { return true }
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            do throws(GRPCStatus) {
                isWhole = try encode(&stream.outbound)
            } catch {
                stream.outbound.removeSubrange(start...)
                failure = error
                return false
            }
            if !isWhole { return false }
            GRPCFraming.setLength(headerAt: start, in: &stream.outbound)
            server.sentBytes &+= UInt64(stream.outbound.count - start - GRPCFraming.headerSize)
            stream.trailers = .ok
            stream.objects?.observer = nil
            route = stream.route
            return false
        }
        if isOver { return }
        if let failure { return finish(call, failure) }
        if !isWhole { return session.keepQueued(slot) }
        succeeded(call, session, route)
    }

    func finish(_ call: ServerCall, _ status: GRPCStatus) {
        guard let session else { return }
        let slot = Int(call.slot)
        let (route, headSent, wasOver, objects) = session.withStream(slot) { stream in
            let wasOver = stream.trailers != nil
            if !wasOver {
                stream.trailers = status.isOK ? .ok : .status(code: status.code.rawValue, message: status.message)
            }
            return (stream.route, stream.headSent, wasOver, stream.objects)
        }
        if wasOver { return }
        server.relay?.ended(call)
        if headSent || status.isOK {
            session.respondGRPC(slot)
        } else {
            session.respondHeadOnly(slot, head: .trailersOnly(code: status.code.rawValue, message: status.message))
        }
        if route >= 0 {
            if status.isOK { server.countSuccess(route) } else { server.observeFailure?(route, status.code) }
            server.noteEnd(route, call.serial)
        }
        objects?.handler = nil
        objects?.observer = nil
        objects?.source = nil
        resetPingStrikes()
        server.markDirty(self)
    }

    /// Ends every streaming call. Unary calls still get their responses.
    func finishStreams(_ session: ServerSession, _ status: GRPCStatus) {
        for slot in 0..<session.slotCount {
            let handler = session.withStream(slot) { $0.isOpen && $0.trailers == nil ? $0.objects?.handler : nil }
            guard let handler else { continue }
            finish(call(slot, session), status)
            handler.cancelled()
        }
    }

    /// Ends calls whose deadline has passed, and returns the next deadline.
    func expireDeadlines(_ now: UInt64) -> UInt64 {
        guard let session else { return .max }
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
                let end = deadline + server.limits.lateResponseTimeout
                if end > now {
                    next = min(next, end)
                    continue
                }
                session.resetStream(slot, HTTP2ErrorCode.cancel)
                server.markDirty(self)
                continue
            }
            let call = call(slot, session)
            let (handler, observer) = (objects?.handler, objects?.observer)
            finish(call, EtcdError.contextDeadlineExceeded)
            handler?.cancelled()
            observer?.cancelled(call)
        }
        return next
    }

    // MARK: Plain HTTP over HTTP/2

    private func startHTTP(_ slot: Int, _ session: ServerSession) {
        guard allowsHTTP, server.router.http != nil else {
            let type = session.withStream(slot) { String(decoding: $0.contentType, as: UTF8.self) }
            session.withStream(slot) { $0.trailers = ServerStream.Trailers.none }
            session.respondHeadOnly(slot, head: .unsupportedContentType(type))
            return server.markDirty(self)
        }
        session.withStream(slot) { $0.route = routeHTTP }
        // The handler may respond to the head alone. Streamed request bodies are supported only for HTTP/1.1.
        if let choose = server.router.httpBodies { _ = choose(request(slot, session), call(slot, session), peer) }
    }

    private func bufferHTTPBody(_ slot: Int, _ session: ServerSession, _ bytes: RawSpan) {
        let size = session.withStream(slot) { $0.inbound.count + bytes.byteCount }
        guard size <= server.limits.bodyBytesMax, server.reserve(bytes.byteCount, for: self) else {
            let text = Array("413 Request Entity Too Large: body too large".utf8)
            return respond(
                call(slot, session), status: 413, headers: [("Content-Type", "text/plain; charset=utf-8")], body: text)
        }
        session.withStream(slot) { $0.inbound.append(bytes) }
    }

    private func deliverHTTP(_ slot: Int, _ session: ServerSession) {
        let request = request(slot, session)
        server.release(request.body.count, of: self)
        server.router.http?(request, call(slot, session), peer)
    }

    /// Builds the request from the stream's headers and the body received so far.
    private func request(_ slot: Int, _ session: ServerSession) -> HTTPRequest {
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

    func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        switch wire {
        case .http1(let exchange): exchange.respond(call, status: status, headers: headers, body: body)
        case .http2(let session):
            let slot = Int(call.slot)
            guard session.isCurrent(slot, call.serial), session.withStream(slot, { $0.trailers == nil }) else { return }
            let fields = [(":status", String(status)), ("date", server.date), ("content-length", String(body.count))]
            let isHead = session.withStream(slot) { $0.method.elementsEqual("HEAD".utf8) }
            session.withStream(slot) { stream in
                if !isHead { stream.outbound.append(contentsOf: body) }
                stream.trailers = ServerStream.Trailers.none
                stream.objects?.observer = nil
            }
            session.respond(slot, head: .fields(fields + lowerCased(headers)))
        case .unknown: break
        }
        server.markDirty(self)
    }

    func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        switch wire {
        case .http1(let exchange): exchange.startChunks(call, status: status, headers: headers)
        case .http2(let session):
            guard session.isCurrent(Int(call.slot), call.serial) else { return }
            session.respond(Int(call.slot), head: .fields([(":status", String(status)), ("date", server.date)] + lowerCased(headers)))
        case .unknown: break
        }
        server.markDirty(self)
    }

    /// Converts header names to lower case as HTTP/2 requires, and removes the headers that it forbids.
    private func lowerCased(_ headers: [(name: String, value: String)]) -> [(String, String)] {
        headers.map { ($0.name.lowercased(), $0.value) }.filter { !["connection", "keep-alive", "transfer-encoding"].contains($0.0) }
    }

    func startEndless(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        guard case .http1(let exchange) = wire else { return }
        exchange.startChunks(call, status: status, headers: headers)
        exchange.endsWithInput = true
        server.markDirty(self)
    }

    func sendChunk(_ call: ServerCall, _ make: (inout [UInt8]) -> Void) -> Int? {
        guard case .http1(let exchange) = wire, let count = exchange.sendChunk(call, make) else { return nil }
        server.markDirty(self)
        return count + backlogBytes
    }

    func upgrade(_ call: ServerCall, headers: [(name: String, value: String)], _ receiver: any HTTPBodyReceiver) {
        guard case .http1(let exchange) = wire else { return }
        exchange.upgrade(call, headers: headers, receiver)
        server.markDirty(self)
    }

    func sendUpgraded(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        guard case .http1(let exchange) = wire, let count = exchange.sendUpgraded(call, bytes) else { return nil }
        server.markDirty(self)
        return count + backlogBytes
    }

    func endUpgraded(_ call: ServerCall) {
        guard case .http1(let exchange) = wire else { return }
        exchange.endUpgraded(call)
        server.markDirty(self)
    }

    func pauseBody(_ paused: Bool) {
        guard case .http1(let exchange) = wire else { return }
        exchange.pause(paused)
        server.markDirty(self)
    }

    func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        defer { server.markDirty(self) }
        switch wire {
        case .http1(let exchange): return exchange.sendChunk(call, bytes)
        case .http2(let session):
            let slot = Int(call.slot)
            guard session.isCurrent(slot, call.serial) else { return nil }
            let isOver = session.withStream(slot) { stream in
                if stream.trailers != nil { return true }
                stream.outbound.append(contentsOf: bytes)
                return false
            }
            if isOver { return nil }
            session.respond(slot, head: .fields([(":status", "200")]))
            return queuedBytes(call)
        case .unknown: return nil
        }
    }

    func endChunks(_ call: ServerCall) {
        switch wire {
        case .http1(let exchange): exchange.endChunks(call)
        case .http2(let session):
            guard session.isCurrent(Int(call.slot), call.serial) else { return }
            session.withStream(Int(call.slot)) { stream in
                stream.trailers = ServerStream.Trailers.none
                stream.objects?.observer = nil
            }
            session.respond(Int(call.slot), head: .fields([(":status", "200")]))
        case .unknown: break
        }
        server.markDirty(self)
    }
}
