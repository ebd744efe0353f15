// HTTP/1.1 on one server connection. Requests are served one at a time, and pipelined ones wait unparsed. Responses are sent whole or
// chunked.
//
//     idle -> head -> buffering -> handler -> responding -> idle
//                  \-> receiving (chunks to a receiver) -> responding

import HTTP1
import Primitives

final class HTTP1Exchange: HTTPResponder {
    private let connection: ConnectionState
    private let context: ServerContext
    private(set) var lastSerial: UInt64
    private var parser: HTTPRequestParser
    private var waiting: [UInt8] = []
    /// The serial number of the current request; zero when there is none.
    private var current: UInt64 = 0
    /// The request whose body is being collected.
    private var bufferedRequest: HTTPRequest?
    /// The receiver of the body that is being read.
    private var receiver: (any HTTPBodyReceiver)?
    /// After a protocol upgrade (WebSocket), the receiver of all further input.
    private var upgraded: (any HTTPBodyReceiver)?
    /// A request's head has been dispatched, but its body is not complete yet.
    private var isInMessage = false
    private var keepsConnection = true
    private var isHead = false
    private var chunked = false
    private var draining = false
    private var isParsing = false
    private var isPaused = false
    /// If the response is sent now, the remaining request body is not read, and the connection must close.
    private var responseEnds = false
    private var inputEnded = false
    /// The client waits for a "100 Continue" before it sends the body.
    private var owesContinue = false
    var output: [UInt8] = []
    private(set) var isOver = false
    private var observer: (any CallCancellationObserver)?
    /// The current response has no end of its own; it lasts until the client closes its side of the connection.
    private(set) var endsWithInput = false
    /// The requests that have begun in one loop iteration.
    private var slice: (iteration: UInt64, requests: Int) = (0, 0)
    /// Further pipelined requests wait for `runSlice`. One read can hold thousands, which would keep the loop from all other connections.
    private(set) var needsSlice = false
    private static let requestsPerSlice = 8

    init(_ connection: ConnectionState, _ context: ServerContext) {
        (self.connection, self.context, lastSerial) = (connection, context, connection.identity.firstSerial)
        var limits = HTTPLimits()
        limits.bodyBytesMax = context.limits.bodyBytesMax
        parser = HTTPRequestParser(limits: limits)
    }

    /// When the first byte of the current request arrived; zero when there is none.
    private var requestStartedAt: UInt64 = 0
    /// When the headers arrived for the request whose body is being buffered.
    private var bodyStartedAt: UInt64 = 0
    private(set) var hasResponded = false

    private var isIdle: Bool { current == 0 && requestStartedAt == 0 && !isInMessage }
    var isUpgraded: Bool { upgraded != nil }
    var isResponding: Bool { current != 0 }
    /// When the incomplete body, or the incomplete message on an upgraded connection, began to arrive; nil if there is none.
    var bodySince: UInt64? {
        bufferedRequest != nil || upgraded != nil && connection.account.unfinishedBytes > 0 ? bodyStartedAt : nil
    }

    /// Whether the connection has timed out. A head has a total time limit, however slowly it arrives. A body must make progress,
    /// and a buffered body also has a total time limit.
    func hasTimedOut(_ now: UInt64) -> Bool {
        let (limits, lastRead) = (context.limits, connection.lastRead)
        if limits.idleTimeout > 0, isIdle, now > lastRead + limits.idleTimeout { return true }
        if let since = bodySince, now > since + limits.arrivalTime(connection.account.unfinishedBytes) { return true }
        if isInMessage { return !isPaused && now > lastRead + limits.headTimeout }
        return current == 0 && requestStartedAt != 0 && now > requestStartedAt + limits.headTimeout
    }

    func hold(_ bytes: Int, isNew: Bool) -> Bool {
        let held = connection.account.unfinishedBytes
        if held == 0 || isNew { bodyStartedAt = connection.lastRead }
        if bytes > held { return context.budget.reserve(bytes - held, for: connection.account) }
        context.budget.release(held - bytes, of: connection.account)
        return true
    }

    /// Drops an incomplete body to free its memory for other connections.
    func dropBody() {
        guard bufferedRequest != nil else { return }
        takeBufferedRequest()
        fail(.bufferBudgetExceeded)
        connection.closesAfterFlush = true
    }

    /// Removes and returns the buffered request, complete or not, and releases its memory reservation.
    @discardableResult
    private func takeBufferedRequest() -> HTTPRequest? {
        defer { bufferedRequest = nil }
        context.budget.release(connection.account.unfinishedBytes, of: connection.account)
        return bufferedRequest
    }

    /// Called when the peer has closed its side. The connection closes after all its responses are sent.
    func endOfInput() {
        inputEnded = true
        noteEnd()
    }

    func endWithInput() {
        endsWithInput = true
        guard inputEnded else { return }
        connection.closesAfterFlush = true
        context.markDirty(connection)
    }

    private func noteEnd() {
        guard inputEnded else { return }
        if isInMessage && waiting.isEmpty { dropReceiver() }
        if current == 0 && (waiting.isEmpty || mayParse) { isOver = true }
    }

    /// Notifies the receiver that the body will not be completed.
    private func dropReceiver() {
        guard let receiver else { return }
        self.receiver = nil
        current = 0
        isOver = true
        receiver.failed()
    }

    func receive(_ bytes: RawSpan) {
        guard !isOver else { return }
        if waiting.isEmpty && !isParsing {
            let taken = parseRequests(bytes)
            if taken < bytes.byteCount && !isOver { waiting.append(bytes.extracting(taken..<bytes.byteCount)) }
        } else {
            waiting.append(bytes)
            resumeParsing()
        }
    }

    /// Whether to stop reading the socket, because too many pipelined bytes are buffered or the body's receiver has paused.
    var isFull: Bool { isPaused || waiting.count > HTTP1Exchange.waitingMax }
    private static let waitingMax = 16 * 1024

    /// While more than this many response bytes are unsent, no further requests are parsed.
    private static let outputMax = 1 << 20
    private var mayParse: Bool { !needsSlice && output.count < HTTP1Exchange.outputMax }

    func runSlice() {
        needsSlice = false
        slice.requests = 0
        resumeParsing()
    }

    func pause(_ paused: Bool) {
        context.markDirty(connection)
        isPaused = paused && receiver != nil
        if isPaused { return }
        // The pause was on this side, so it does not count against the read timeout.
        connection.lastRead = context.loop.now
        resumeParsing()
    }

    /// Resumes parsing pipelined requests, after output has drained or a response has been completed.
    func resumeParsing() {
        guard !waiting.isEmpty, !isParsing, !isOver, !needsSlice else { return }
        let bytes = waiting
        waiting = []
        let taken = parseRequests(bytes.rawSpan)
        // Data that was appended re-entrantly while handlers ran comes after the unparsed bytes.
        if taken < bytes.count && !isOver { waiting = bytes[taken...] + waiting }
        noteEnd()
    }

    /// Parses requests until one gets no immediate response, the input or the slice is used up, or too much output is waiting. Returns the
    /// number of bytes consumed.
    private func parseRequests(_ bytes: RawSpan) -> Int {
        guard !isParsing else { return 0 }
        isParsing = true
        defer { isParsing = false }
        var at = 0
        if let upgraded {
            upgraded.received(bytes)
            return bytes.byteCount
        }
        if slice.iteration != context.loop.iterations { slice = (context.loop.iterations, 0) }
        do throws(HTTPError) {
            while (current == 0 || isInMessage) && !isOver && !isPaused && mayParse {
                if isIdle && at < bytes.byteCount {
                    guard slice.requests < Self.requestsPerSlice else {
                        needsSlice = true
                        context.markDirty(connection)
                        break
                    }
                    slice.requests += 1
                    requestStartedAt = connection.lastRead
                }
                guard let event = try parser.next(bytes, &at) else {
                    sendContinue()
                    break
                }
                switch event {
                case .head(let head): begin(head)
                case .body(let range):
                    owesContinue = false
                    if let receiver {
                        receiver.received(bytes.extracting(range))
                    } else if bufferedRequest != nil {
                        guard context.budget.reserve(range.count, for: connection.account) else { throw .bufferBudgetExceeded }
                        bufferedRequest?.body.append(bytes.extracting(range))
                    }
                case .end: ended()
                }
            }
        } catch { fail(error) }
        if let upgraded, at < bytes.byteCount {
            upgraded.received(bytes.extracting(at..<bytes.byteCount))
            at = bytes.byteCount
        }
        if inputEnded && current == 0 && mayParse { isOver = true }
        return at
    }

    private func sendContinue() {
        guard owesContinue else { return }
        owesContinue = false
        output.append(contentsOf: "HTTP/1.1 100 Continue\r\n\r\n".utf8)
    }

    private func begin(_ head: HTTPRequestHead) {
        isInMessage = true
        requestStartedAt = 0
        bodyStartedAt = connection.lastRead
        owesContinue = head.expectsContinue
        let request = HTTPRequest(head, body: [])
        guard let choose = context.router.httpBodies else {
            bufferedRequest = request
            return
        }
        start(request)
        let call = ServerCall(connection: connection.identity.index, slot: 0, serial: current)
        responseEnds = head.framing != .none
        receiver = choose(request, call, connection.identity.peer)
        responseEnds = false
        if current == 0 {
            // The response is complete or has started, so the remaining request body is skipped.
            receiver = nil
        } else if receiver != nil {
            parser.limits.bodyBytesMax = .max
        } else if !chunked {
            current = 0
            bufferedRequest = request
        }
    }

    private func start(_ request: HTTPRequest) {
        lastSerial += 1
        current = lastSerial
        keepsConnection = request.keepsConnection && !draining
        isHead = request.method == "HEAD"
    }

    private func ended() {
        isInMessage = false
        owesContinue = false
        parser.limits.bodyBytesMax = context.limits.bodyBytesMax
        if let receiver {
            self.receiver = nil
            receiver.ended()
        } else if let request = takeBufferedRequest() {
            start(request)
            handle(request)
        }
    }

    private func handle(_ request: HTTPRequest) {
        let call = ServerCall(connection: connection.identity.index, slot: 0, serial: current)
        guard let handler = context.router.http else {
            return respond(
                call, status: 404, headers: [("Content-Type", "text/plain")], body: Array("not found\n".utf8))
        }
        handler(request, call, connection.identity.peer)
    }

    private func fail(_ error: HTTPError) {
        if chunked {
            isOver = true
            return dropReceiver()
        }
        let body = Array("\(error.status) \(HTTPStatus.reason(error.status)): \(error)".utf8)
        ResponseWriter.head(
            status: error.status, headers: [("Content-Type", "text/plain; charset=utf-8")], date: context.date,
            length: body.count, close: true, into: &output)
        output.append(contentsOf: body)
        isOver = true
        dropReceiver()
    }

    func isCurrent(_ call: ServerCall) -> Bool { current != 0 && call.serial == current && !isOver }

    func observe(_ call: ServerCall, _ observer: any CallCancellationObserver) { self.observer = observer }

    func queuedBytes(_ call: ServerCall) -> Int { output.count + connection.backlogBytes }

    /// Returns whether the call is current, and if so has the connection flushed.
    private func beginWrite(_ call: ServerCall) -> Bool {
        if isCurrent(call) { context.markDirty(connection) }
        return isCurrent(call)
    }

    func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        guard beginWrite(call) else { return }
        if receiver != nil && isInMessage || responseEnds { keepsConnection = false }
        ResponseWriter.head(
            status: status, headers: headers, date: context.date, length: body.count, close: !keepsConnection,
            into: &output)
        if !isHead { output.append(contentsOf: body) }
        done()
    }

    func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        guard beginWrite(call) else { return }
        ResponseWriter.head(
            status: status, headers: headers, date: context.date, length: nil, close: !keepsConnection, into: &output)
        chunked = true
    }

    func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        guard beginWrite(call), chunked else { return nil }
        ResponseWriter.chunk(bytes, into: &output)
        return output.count
    }

    func sendChunk(_ call: ServerCall, _ make: (inout [UInt8]) -> Void) -> Int? {
        guard beginWrite(call), chunked else { return nil }
        HTTPWriter.appendChunk(to: &output, make)
        return queuedBytes(call)
    }

    /// Responds with status 101 and `headers`, and hands the connection to `receiver`.
    func upgrade(_ call: ServerCall, headers: [(name: String, value: String)], _ receiver: any HTTPBodyReceiver) {
        guard beginWrite(call), !isInMessage else { return }
        var fields = HTTPFields()
        for (name, value) in headers { fields.append(name, value) }
        HTTPWriter.append(HTTPResponseHead(101, fields: fields, framing: .none), to: &output)
        upgraded = receiver
        keepsConnection = false
        endsWithInput = true
    }

    func sendUpgraded(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        guard beginWrite(call), upgraded != nil else { return nil }
        output.append(contentsOf: bytes)
        return queuedBytes(call)
    }

    func endUpgraded(_ call: ServerCall) { if beginWrite(call), upgraded != nil { done() } }

    func endChunks(_ call: ServerCall) {
        guard beginWrite(call), chunked else { return }
        ResponseWriter.lastChunk(into: &output)
        done()
    }

    private func done() {
        invariant(current != 0, "a response ends without a request")
        current = 0
        hasResponded = true
        chunked = false
        observer = nil
        receiver = nil
        upgraded = nil
        endsWithInput = false
        isPaused = false
        if !keepsConnection {
            isOver = true
        } else {
            resumeParsing()
        }
    }

    func drain() {
        draining = true
        if let upgraded {
            upgraded.ended()
        } else if chunked {
            connection.closesAfterFlush = true
        } else {
            keepsConnection = false
        }
    }

    /// Called when the connection is gone.
    func abandon() {
        isOver = true
        guard current != 0 else { return }
        let call = ServerCall(connection: connection.identity.index, slot: 0, serial: current)
        let (receiver, observer) = (receiver ?? upgraded, observer)
        self.receiver = nil
        upgraded = nil
        self.observer = nil
        current = 0
        receiver?.failed()
        observer?.cancelled(call)
    }
}
