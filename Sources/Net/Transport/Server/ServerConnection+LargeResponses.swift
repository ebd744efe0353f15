// Streams a response that is too large to build at once. Its first part waits in the stream's queue until the total length is known. It is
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

/// Produces the remainder of a large response. `cancelled` is called if the call ends before the response is complete.
package protocol LargeResponseSource: CallCancellationObserver {
    /// Called when the queue is short, so that `appendRemainder` may be called now or later.
    func canSendMore()
}

extension ServerConnection {
    func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource) {
        guard let session else { return }
        let objects = objects(Int(call.slot), session)
        objects.observer = source
        objects.source = source
    }

    func setRemainingLength(_ call: ServerCall, bytes: Int) {
        guard let session else { return }
        let slot = Int(call.slot)
        let isOver = session.withStream(slot) { stream in
            if stream.trailers != nil { return true }
            let message = stream.queuedBytes - GRPCFraming.headerSize + bytes
            GRPCFraming.setLength(message, headerAt: 0, in: &stream.outbound)
            server.sentBytes &+= UInt64(message)
            return false
        }
        if isOver { return }
        session.respondGRPC(slot)
        session.requestWritable(slot)
        server.markDirty(self)
    }

    func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus) {
        guard let session else { return }
        let slot = Int(call.slot)
        var failure: GRPCStatus?
        var route: Int32 = -1
        var isLast = false
        session.expectMore(slot)
        let isOver = session.withStream(slot) { stream in
            if stream.trailers != nil { return true }
            do throws(GRPCStatus) { isLast = try make(&stream.outbound) } catch { failure = error }
            guard isLast else { return false }
            stream.trailers = .ok
            stream.objects?.observer = nil
            stream.objects?.source = nil
            route = stream.route
            return false
        }
        if let failure { throw failure }
        if isOver { return }
        if isLast { return succeeded(call, session, route) }
        session.respondGRPC(slot)
        session.requestWritable(slot)
        server.markDirty(self)
    }

    func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void) {
        sendPart(call) { stream in
            let start = GRPCFraming.reserveHeader(in: &stream.outbound)
            encode(&stream.outbound)
            let length = stream.outbound.count - start - GRPCFraming.headerSize + rest
            GRPCFraming.setLength(length, headerAt: start, in: &stream.outbound)
            server.sentBytes &+= UInt64(length)
            if stream.route >= 0 { server.callCounts[Int(stream.route)].streamSent &+= 1 }
        }
    }

    func sendRemainder(_ call: ServerCall, _ part: RawSpan) { sendPart(call) { $0.outbound.append(part) } }

    private func sendPart(_ call: ServerCall, _ append: (inout ServerStream) -> Void) {
        guard let session else { return }
        let slot = Int(call.slot)
        session.expectMore(slot)
        let isOver = session.withStream(slot) { stream in
            if stream.trailers != nil { return true }
            append(&stream)
            return false
        }
        if isOver { return }
        session.respondGRPC(slot)
        session.requestWritable(slot)
        resetPingStrikes()
        server.markDirty(self)
    }
}

extension HTTPServer {
    /// Sets the source for the remainder of a response that `replyOrFail` has started.
    package func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource) {
        transport(call)?.setResponseSource(call, source)
    }

    /// Supplies the length of the remainder, which lets the first part of the response be sent.
    package func setRemainingLength(_ call: ServerCall, bytes: Int) { transport(call)?.setRemainingLength(call, bytes: bytes) }

    /// Sends the next chunk. `make` returns true for the last one. If it throws, the error is rethrown and the call stays open.
    package func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus) {
        try transport(call)?.appendRemainder(call, make)
    }

    /// Sends the first part of a stream message. `rest` more bytes must follow through `sendRemainder`.
    package func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void) {
        transport(call)?.beginMessage(call, rest: rest, encode)
    }

    package func sendRemainder(_ call: ServerCall, _ part: RawSpan) { transport(call)?.sendRemainder(call, part) }
}
