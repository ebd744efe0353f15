// The calls of an outgoing connection: translates between the callers and the HTTP/2 session.

import GRPC
import HTTP2
import Primitives
import Zlib

extension GRPCClientConnection {
    /// Starts a call. Returns nil if this connection accepts no more calls; the caller must then use another connection.
    package func start(_ head: GRPCCallHead, _ receiver: any GRPCCallReceiver) -> GRPCClientCall? {
        guard state == .ready, closeReason == nil else { return nil }
        let request = RequestHead.grpc(
            path: head.path, authority: settings.authority, scheme: scheme, userAgent: settings.userAgent,
            timeout: head.timeout.map { GRPCTimeout.format(nanoseconds: $0) }, metadata: head.metadata)
        let call = GRPCClientCall(connection: self, receiver: receiver, receiveBytesMax: settings.receiveBytesMax)
        guard let slot = session.request(request, object: call) else { return nil }
        call.slot = slot
        countCall()
        dialler.markDirty(self)
        return call
    }

    func send(_ call: GRPCClientCall, _ bytes: [UInt8]) -> Int {
        dialler.markDirty(self)
        return session.write(call.slot) { $0.append(contentsOf: bytes) }
    }

    func finishSending(_ call: GRPCClientCall) {
        call.sendingIsOver = true
        session.endBody(call.slot)
        dialler.markDirty(self)
    }

    /// Resets the stream of a call that the caller has cancelled.
    func abandon(_ call: GRPCClientCall) {
        replenishWindow(call)
        session.reset(call.slot)
        dialler.markDirty(self)
    }

    func replenishWindow(_ call: GRPCClientCall) {
        guard call.withheld > 0 else { return }
        session.consumeOfStream(call.slot, call.withheld)
        call.withheld = 0
        dialler.markDirty(self)
    }

    /// Returns the call of the stream in `slot`. The downcast is safe, because only `start` attaches objects to streams.
    private func call(_ slot: Int) -> GRPCClientCall? {
        session.withStream(slot) { stream in
            stream.object.map { unsafe unsafeDowncast($0, to: GRPCClientCall.self) }
        }
    }

    /// Ends the call because of a local error.
    private func abort(_ call: GRPCClientCall, _ status: GRPCStatus) {
        guard !call.isOver else { return }
        abandon(call)
        call.end(GRPCCallOutcome(status))
    }
}

extension GRPCClientConnection: ClientSessionOwner {
    package func responseStarted(_ slot: Int) {
        guard let call = call(slot), !call.isOver else { return }
        let (httpStatus, contentType, hasStatus, encoding) = session.withStream(slot) {
            ($0.httpStatus, $0.contentType, !$0.grpcStatus.isEmpty, $0.fields["grpc-encoding"])
        }
        if httpStatus != 200 && !hasStatus {
            let text = "unexpected HTTP status code received from server: \(httpStatus)"
            return abort(call, GRPCStatus(GRPCCode(httpStatus: httpStatus), text))
        }
        if !contentType.starts(with: "application/grpc".utf8) {
            let text = "transport: received unexpected content-type \"\(String(decoding: contentType, as: UTF8.self))\""
            return abort(call, GRPCStatus(.unknown, text))
        }
        switch encoding.map({ String(decoding: $0, as: UTF8.self) }) {
        case nil, "identity": break
        case "gzip": call.isGzip = true
        case let other?: abort(call, EtcdError.unknownCompression(other))
        }
    }

    package func responseBody(_ slot: Int, _ bytes: RawSpan) {
        // Replenish the connection's flow-control window at once, so that an unread call blocks only its own stream.
        session.consumeOfConnection(bytes.byteCount)
        guard let call = call(slot), !call.isOver else { return session.consumeOfStream(slot, bytes.byteCount) }
        do throws(GRPCStatus) {
            try call.deframer.feed(bytes) { (message, compressed) throws(GRPCStatus) in
                guard compressed else {
                    call.receiver?.message(message)
                    return
                }
                guard call.isGzip else { throw EtcdError.compressedWithoutEncoding }
                let whole = try Gzip.message(message, bytesMax: settings.receiveBytesMax)
                call.receiver?.message(whole.rawSpan)
            }
        } catch {
            abort(call, error)
        }
        if call.isPaused && !call.isOver {
            call.withheld += bytes.byteCount
        } else {
            session.consumeOfStream(slot, bytes.byteCount)
        }
    }

    package func responseEnded(_ slot: Int) {
        guard let call = call(slot), !call.isOver else { return }
        let (number, text) = session.withStream(slot) { ($0.grpcStatus, $0.grpcMessage) }
        var status: GRPCStatus
        if number.isEmpty {
            status = GRPCStatus(.internal, "server closed the stream without sending trailers")
        } else if let code = GRPCCode(header: number) {
            status = GRPCStatus(code, GRPCMessageHeaderEncoding.decode(text))
        } else {
            status = GRPCStatus(.unknown, "malformed grpc-status: \(String(decoding: number, as: UTF8.self))")
        }
        if status.isOK && !call.deframer.isBetweenMessages { status = GRPCDeframer.truncated }
        // If the server responds before the request is complete, it does not want the remainder.
        if !call.sendingIsOver { session.reset(slot) }
        call.end(GRPCCallOutcome(status))
    }

    package func streamClosed(_ slot: Int, errorCode: UInt32, refused: Bool) {
        guard let call = call(slot), !call.isOver else { return }
        if let closeReason { return call.end(GRPCCallOutcome(closeReason)) }
        if refused {
            let text = "stream terminated by RST_STREAM with error code: REFUSED_STREAM"
            return call.end(GRPCCallOutcome(GRPCStatus(.unavailable, text), notProcessed: true))
        }
        let text = "stream terminated by RST_STREAM with error code: \(HTTP2ErrorName.of(errorCode))"
        call.end(GRPCCallOutcome(GRPCStatus(GRPCCode(http2Error: errorCode), text)))
    }

    package func settingsReceived() { handleSettings() }

    package func goAwayReceived(errorCode: UInt32, text: String) { handleGoAway(errorCode: errorCode, text: text) }

    package func pingAcknowledged() { handlePingAck() }

    package func bodyQueueDrained(_ slot: Int) {
        guard let call = call(slot), !call.isOver else { return }
        call.receiver?.writable()
    }
}
