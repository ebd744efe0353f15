// The responses of one HTTP/2 connection: frames gRPC messages and plain HTTP bodies into the queues of their streams.
//
// A response may be too large to build at once. Its first part waits in the stream's queue until the total length is known. It is
// then sent, and the source supplies the next chunk whenever the queue runs short:
//
//     replyOrFail -> false    setRemainingLength(bytes)    appendRemainder, appendRemainder, ... appendRemainder(isLast)
//
// The messages of a stream can be sent in the same way. Until one is complete, no other may begin:
//
//     begin(rest: bytes)    writable -> sendRemainder    writable -> sendRemainder ...

import GRPC
import HTTP2
import Primitives

extension ServerStream {
    var objects: CallHandlers? { object.map { unsafe unsafeDowncast($0, to: CallHandlers.self) } }
}

final class HTTP2Responder: GRPCResponder {
    let session: ServerSession
    let connection: ConnectionState
    private let context: ServerContext
    /// Changes whenever part of a gRPC response is queued.
    private(set) var writeCount: UInt64 = 0

    init(_ session: ServerSession, _ connection: ConnectionState, _ context: ServerContext) {
        (self.session, self.connection, self.context) = (session, connection, context)
    }

    func objects(_ slot: Int) -> CallHandlers {
        session.withStream(slot) { stream in
            if let objects = stream.objects { return objects }
            let objects = CallHandlers()
            stream.object = objects
            return objects
        }
    }

    func notifyWritable(_ call: ServerCall) {
        session.requestWritable(Int(call.slot))
        context.markDirty(connection)
    }

    func streamHandler(of call: ServerCall) -> (any StreamHandler)? { session.withStream(Int(call.slot)) { $0.objects?.handler } }

    func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource) {
        let objects = objects(Int(call.slot))
        objects.observer = source
        objects.source = source
    }

    func observe(_ call: ServerCall, _ observer: any CallCancellationObserver) { objects(Int(call.slot)).observer = observer }

    func queuedBytes(_ call: ServerCall) -> Int { session.withStream(Int(call.slot)) { $0.queuedBytes } }

    /// Runs `body` with the call's stream. Returns false instead if the response is already complete.
    @inline(__always)
    private func write(_ call: ServerCall, _ body: (inout ServerStream) -> Void) -> Bool {
        session.withStream(Int(call.slot)) { stream in
            invariant(stream.serial == call.serial, "a response is written to the stream of another call")
            if stream.trailers != nil { return false }
            body(&stream)
            return true
        }
    }

    // MARK: gRPC

    /// Completes the header at `start`, for a message of which `rest` bytes are not in the queue yet.
    @inline(__always)
    private func frame(_ stream: inout ServerStream, at start: Int, rest: Int = 0, isStream: Bool) {
        let length = stream.outbound.count - start - GRPCFraming.headerSize + rest
        invariant(rest >= 0 && length >= rest, "an encoder removed bytes that it had not written")
        GRPCFraming.setLength(length, headerAt: start, in: &stream.outbound)
        context.metrics.sent(length, by: stream.route, isStream: isStream)
    }

    @inline(__always)
    private func schedule(_ call: ServerCall, wantsMore: Bool = false) {
        session.respondGRPC(Int(call.slot))
        if wantsMore { session.requestWritable(Int(call.slot)) }
        writeCount &+= 1
        context.markDirty(connection)
    }

    @inline(__always)
    private func succeed(_ call: ServerCall) {
        let route = session.withStream(Int(call.slot)) { stream in
            stream.trailers = .ok
            stream.objects?.observer = nil
            stream.objects?.source = nil
            return stream.route
        }
        schedule(call)
        context.metrics.ended(route, serial: call.serial, .ok)
    }

    @inline(__always)
    func send(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) -> Int {
        session.reclaimBuffer(Int(call.slot))
        let isWritten = write(call) { stream in
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            encode(&stream.outbound)
            frame(&stream, at: start, isStream: true)
            if stream.queuedBytes > context.limits.highWater { stream.wantsWritable = true }
        }
        if isWritten { schedule(call) }
        return queuedBytes(call)
    }

    @inline(__always)
    func reply(_ call: ServerCall, _ encode: (inout [UInt8]) -> Void) {
        let isWritten = write(call) { stream in
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            encode(&stream.outbound)
            frame(&stream, at: start, isStream: false)
        }
        if isWritten { succeed(call) }
    }

    @inline(__always)
    func replyOrFail(_ call: ServerCall, isLarge: Bool, _ encode: (inout [UInt8]) throws(GRPCStatus) -> Bool) {
        if isLarge { session.expectLargeResponse(Int(call.slot)) }
        var failure: GRPCStatus?
        var isWhole = false
        let isWritten = write(call) { stream in
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            do throws(GRPCStatus) { isWhole = try encode(&stream.outbound) } catch {
                stream.outbound.removeSubrange(start...)
                failure = error
            }
            if isWhole { frame(&stream, at: start, isStream: false) }
        }
        if let failure { return finish(call, failure) }
        if isWhole { succeed(call) } else if isWritten { session.keepQueued(Int(call.slot)) }
    }

    func finish(_ call: ServerCall, _ status: GRPCStatus) {
        let (slot, code) = (Int(call.slot), status.code.rawValue)
        guard write(call, { $0.trailers = status.isOK ? .ok : .status(code: code, message: status.message) }) else { return }
        let (route, headSent, objects) = session.withStream(slot) { ($0.route, $0.headSent, $0.objects) }
        context.relay?.ended(call)
        if !headSent && !status.isOK { session.respondHeadOnly(slot, head: .trailersOnly(code: code, message: status.message)) }
        schedule(call)
        context.metrics.ended(route, serial: call.serial, status.code)
        objects?.clear()
    }

    func setRemainingLength(_ call: ServerCall, bytes: Int) {
        let isWritten = write(call) { stream in
            invariant(!stream.headSent, "a response was sent before its length was known")
            frame(&stream, at: 0, rest: bytes, isStream: false)
        }
        if isWritten { schedule(call, wantsMore: true) }
    }

    func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus) {
        var failure: GRPCStatus?
        var isLast = false
        session.expectMore(Int(call.slot))
        let isWritten = write(call) { stream in
            invariant(stream.headSent, "the length of a response comes before its remainder")
            do throws(GRPCStatus) { isLast = try make(&stream.outbound) } catch { failure = error }
        }
        if let failure { throw failure }
        if isLast { succeed(call) } else if isWritten { schedule(call, wantsMore: true) }
    }

    func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void) {
        session.expectMore(Int(call.slot))
        let isWritten = write(call) { stream in
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            encode(&stream.outbound)
            frame(&stream, at: start, rest: rest, isStream: true)
        }
        if isWritten { schedule(call, wantsMore: true) }
    }

    func sendRemainder(_ call: ServerCall, _ part: RawSpan) {
        session.expectMore(Int(call.slot))
        if write(call, { $0.outbound.append(part) }) { schedule(call, wantsMore: true) }
    }

    // MARK: Plain HTTP

    func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8]) {
        guard write(call, { if !$0.method.elementsEqual("HEAD".utf8) { $0.outbound += body } }) else { return }
        startChunks(call, status: status, headers: [("content-length", String(body.count))] + headers)
        endChunks(call)
    }

    func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)]) {
        // HTTP/2 requires lower-case names, and forbids these headers.
        let forbidden = ["connection", "keep-alive", "transfer-encoding"]
        let fields = headers.map { ($0.name.lowercased(), $0.value) }.filter { !forbidden.contains($0.0) }
        scheduleHTTP(call, head: [(":status", String(status)), ("date", context.date)] + fields)
    }

    func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int? {
        guard write(call, { $0.outbound += bytes }) else { return nil }
        scheduleHTTP(call)
        return queuedBytes(call)
    }

    func endChunks(_ call: ServerCall) {
        let isWritten = write(call) { stream in
            stream.trailers = ServerStream.Trailers.none
            stream.objects?.observer = nil
        }
        if isWritten { scheduleHTTP(call) }
    }

    func abort(_ call: ServerCall) {
        // A stream that is closing has its trailers already.
        guard write(call, { $0.objects?.observer = nil }) else { return }
        session.resetStream(Int(call.slot), HTTP2ErrorCode.internalError)
        context.markDirty(connection)
    }

    private func scheduleHTTP(_ call: ServerCall, head: [(String, String)] = [(":status", "200")]) {
        session.respond(Int(call.slot), head: .fields(head))
        context.markDirty(connection)
    }
}
