// The client side of HTTP/2, based on nghttp2. It does no I/O: the owner feeds it received bytes and fetches the bytes to send. As in
// `ServerSession`, events are delivered during `receive` (and during `send`, if a request cannot be sent), and flow-control windows are
// replenished only by `consume`.
//
//     let slot = session.request(head)          a stream; its body is added with `write`, ended with `endBody`
//     owner.responseStarted(slot)               :status and the head's fields are there
//     owner.responseBody(slot, bytes)           any number of times
//     owner.responseEnded(slot)                 trailers are there
//     owner.streamClosed(slot, code)            always, last: 0 after a complete exchange

import CNghttp2
import Primitives

package protocol ClientSessionOwner: AnyObject {
    func responseStarted(_ slot: Int)
    func responseBody(_ slot: Int, _ bytes: RawSpan)
    func responseEnded(_ slot: Int)
    /// Called when a stream has ended, before its slot is reused. `refused`: the peer has certainly not started the request.
    func streamClosed(_ slot: Int, errorCode: UInt32, refused: Bool)
    /// Called for the peer's first SETTINGS, and for all later ones.
    func settingsReceived()
    /// Called when the peer sends GOAWAY. Streams above its last stream ID are closed automatically, as refused.
    func goAwayReceived(errorCode: UInt32, text: String)
    func pingAcknowledged()
    /// Called when more of a request body was sent and the stream's queue has drained to `ClientSession.Limits.lowWater`.
    func bodyQueueDrained(_ slot: Int)
}

@safe package final class ClientSession {
    package struct Limits: Sendable {
        package var streamWindow: Int32 = 1 << 20
        package var connectionWindow: Int32 = 1 << 24
        package var maxHeadBytes = 1 << 20
        /// The low watermark: a writer that was paused by backpressure resumes when the send queue has drained to this many bytes.
        package var lowWater = 32 * 1024

        package init() {}
    }

    /// Unowned: the owner holds the session, and events are delivered only during its calls.
    package unowned let owner: any ClientSessionOwner
    package let limits: Limits
    /// A fatal protocol error occurred: flush pending output and close.
    package private(set) var isFinished = false
    package private(set) var receivedSettings = false
    package private(set) var receivedGoAway = false
    package private(set) var openStreams = 0

    /// Owned by this session and freed in deinit. Callbacks receive `self` unretained, because they run only within calls of this
    /// session.
    private var session: OpaquePointer?
    private var streams = StreamSlab<ClientStream> { ClientStream() }
    private var nextSerial: UInt64 = 1

    package init(owner: any ClientSessionOwner, limits: Limits = Limits()) {
        self.owner = owner
        self.limits = limits
        var options: OpaquePointer?
        unsafe nghttp2_option_new(&options)
        unsafe nghttp2_option_set_no_auto_window_update(options, 1)
        unsafe nghttp2_option_set_no_http_messaging(options, 1)
        unsafe nghttp2_option_set_no_closed_streams(options, 1)
        let result = unsafe nghttp2_session_client_new2(
            &session, Nghttp2ClientCallbacks.shared.pointer, Unmanaged.passUnretained(self).toOpaque(), options)
        invariant(result == 0, "nghttp2_session_client_new2: \(result)")
        unsafe nghttp2_option_del(options)
        var settings = [
            nghttp2_settings_entry(settings_id: Int32(NGHTTP2_SETTINGS_ENABLE_PUSH.rawValue), value: 0),
            nghttp2_settings_entry(
                settings_id: Int32(NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE.rawValue), value: UInt32(limits.streamWindow)),
            nghttp2_settings_entry(
                settings_id: Int32(NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE.rawValue), value: UInt32(limits.maxHeadBytes)),
        ]
        unsafe nghttp2_submit_settings(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), &settings, settings.count)
        unsafe nghttp2_session_set_local_window_size(
            session, UInt8(NGHTTP2_FLAG_NONE.rawValue), 0, limits.connectionWindow)
    }

    deinit { unsafe nghttp2_session_del(session) }

    // MARK: Bytes

    /// Feeds bytes from the peer. Returns false after a fatal connection error.
    package func receive(_ bytes: RawSpan) -> Bool {
        let taken = unsafe bytes.withUnsafeBytes { buffer in
            unsafe nghttp2_session_mem_recv(
                session, buffer.baseAddress?.assumingMemoryBound(to: UInt8.self), buffer.count)
        }
        if taken < 0 { isFinished = true }
        return taken >= 0
    }

    /// Appends more output until there is none left or `output` contains `limit` bytes.
    package func send(into output: inout [UInt8], limit: Int) {
        while output.count < limit {
            var chunk: UnsafePointer<UInt8>?
            let count = unsafe nghttp2_session_mem_send(session, &chunk)
            if count < 0 { isFinished = true }
            if count <= 0 { return }
            unsafe output.append(contentsOf: UnsafeBufferPointer(start: chunk, count: count))
        }
    }

    /// Whether there is nothing left to read or to send.
    package var isOver: Bool {
        unsafe nghttp2_session_want_read(session) == 0 && nghttp2_session_want_write(session) == 0
    }

    // MARK: Streams

    /// Opens a stream and returns its slot. Nil if this connection accepts no more streams; the caller must then open a new connection.
    package func request(_ head: RequestHead, tag: UInt64 = 0, object: AnyObject? = nil) -> Int? {
        guard !isFinished, !receivedGoAway else { return nil }
        let slot = streams.allocate()
        let stream = unsafe streams.pointer(slot)
        var provider = unsafe nghttp2_data_provider()
        unsafe provider.source.ptr = UnsafeMutableRawPointer(stream)
        unsafe provider.read_callback = readRequestBody
        let id = unsafe head.withNameValues { fields, count in
            // The user data is the slot index plus one, so that slot 0 is not a null pointer.
            unsafe nghttp2_submit_request(
                session, nil, fields, count, &provider, UnsafeMutableRawPointer(bitPattern: slot + 1))
        }
        guard id > 0 else {
            streams.deallocate(slot)
            return nil
        }
        unsafe stream.pointee.streamID = id
        unsafe stream.pointee.serial = nextSerial
        unsafe stream.pointee.isOpen = true
        unsafe stream.pointee.tag = tag
        unsafe stream.pointee.object = object
        nextSerial += 1
        openStreams += 1
        return slot
    }

    /// Gives direct access to a stream's state. `body` must not call the session.
    package func withStream<R>(_ slot: Int, _ body: (inout ClientStream) -> R) -> R {
        unsafe body(&streams.pointer(slot).pointee)
    }

    /// Whether the slot still contains the stream with this serial number.
    package func isCurrent(_ slot: Int, _ serial: UInt64) -> Bool {
        guard slot >= 0 && slot < streams.slotCount else { return false }
        let stream = unsafe streams.pointer(slot)
        return unsafe stream.pointee.isOpen && stream.pointee.serial == serial
    }

    /// Adds to the request's body. `append` writes to the end of the stream's queue. Returns the number of queued bytes.
    @discardableResult
    package func write(_ slot: Int, _ append: (inout [UInt8]) -> Void) -> Int {
        let stream = unsafe streams.pointer(slot)
        invariant(unsafe !stream.pointee.bodyComplete, "the body has been ended")
        unsafe append(&stream.pointee.outbound)
        unsafe resume(stream)
        return unsafe stream.pointee.queuedBytes
    }

    /// Marks the end of the request's body.
    package func endBody(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.bodyComplete = true
        unsafe resume(stream)
    }

    private func resume(_ stream: UnsafeMutablePointer<ClientStream>) {
        guard unsafe stream.pointee.waitsForBody else { return }
        unsafe stream.pointee.waitsForBody = false
        unsafe nghttp2_session_resume_data(session, stream.pointee.streamID)
    }

    /// Returns flow-control credit for processed bytes to the peer.
    package func consume(_ slot: Int, _ count: Int) {
        unsafe nghttp2_session_consume(session, streams.pointer(slot).pointee.streamID, count)
    }

    /// Like `consume`, but only for the connection's window, so that an owner can pause one stream without pausing the others.
    package func consumeOfConnection(_ count: Int) { unsafe nghttp2_session_consume_connection(session, count) }

    package func consumeOfStream(_ slot: Int, _ count: Int) {
        unsafe nghttp2_session_consume_stream(session, streams.pointer(slot).pointee.streamID, count)
    }

    /// Resets a stream. `streamClosed` is called once the RST_STREAM frame has been sent.
    package func reset(_ slot: Int, _ errorCode: UInt32 = NGHTTP2_CANCEL.rawValue) {
        unsafe nghttp2_submit_rst_stream(
            session, UInt8(NGHTTP2_FLAG_NONE.rawValue), streams.pointer(slot).pointee.streamID, errorCode)
    }

    /// The connection is lost: reports every stream to the owner as closed.
    package func closeAll(errorCode: UInt32) {
        isFinished = true
        for slot in 0..<streams.slotCount where unsafe streams.pointer(slot).pointee.isOpen {
            closed(slot, errorCode, refused: false)
        }
    }

    // MARK: The connection

    package func ping() { unsafe nghttp2_submit_ping(session, UInt8(NGHTTP2_FLAG_NONE.rawValue), nil) }

    // MARK: Called by the nghttp2 callbacks

    fileprivate func slot(of streamID: Int32) -> Int? {
        unsafe nghttp2_session_get_stream_user_data(session, streamID).map { Int(bitPattern: $0) - 1 }
    }

    fileprivate func holds(_ slot: Int, _ streamID: Int32) -> Bool {
        let stream = unsafe streams.pointer(slot)
        return unsafe stream.pointee.isOpen && stream.pointee.streamID == streamID
    }

    fileprivate func header(_ slot: Int, _ name: RawSpan, _ value: RawSpan) -> Int32 {
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.headBytes += name.byteCount + value.byteCount + 32
        guard unsafe stream.pointee.headBytes <= limits.maxHeadBytes else {
            return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue
        }
        unsafe stream.pointee.addField(name, value)
        return 0
    }

    fileprivate func headersComplete(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        // Ignore trailers, and informational (1xx) responses, which precede the final one.
        if unsafe stream.pointee.headSeen || (100..<200).contains(stream.pointee.httpStatus) { return }
        guard unsafe stream.pointee.httpStatus > 0 else { return reset(slot, NGHTTP2_PROTOCOL_ERROR.rawValue) }
        unsafe stream.pointee.headSeen = true
        owner.responseStarted(slot)
    }

    fileprivate func ended(_ slot: Int) {
        unsafe streams.pointer(slot).pointee.remoteEnded = true
        owner.responseEnded(slot)
    }

    fileprivate func body(_ slot: Int, _ data: UnsafePointer<UInt8>, _ count: Int) {
        guard unsafe streams.pointer(slot).pointee.headSeen else { return reset(slot, NGHTTP2_PROTOCOL_ERROR.rawValue) }
        unsafe owner.responseBody(slot, UnsafeRawBufferPointer(start: data, count: count).bytes)
    }

    fileprivate func closed(_ slot: Int, _ errorCode: UInt32, refused: Bool) {
        let stream = unsafe streams.pointer(slot)
        owner.streamClosed(slot, errorCode: errorCode, refused: refused)
        unsafe stream.pointee.reset()
        openStreams -= 1
        streams.deallocate(slot)
    }

    /// Closes a request that was never sent, because of a GOAWAY or because the connection has run out of stream IDs. nghttp2 has no user
    /// data for such a stream, so its slot is found by a linear search.
    fileprivate func notSent(_ streamID: Int32) {
        for slot in 0..<streams.slotCount {
            let stream = unsafe streams.pointer(slot)
            if unsafe stream.pointee.isOpen && stream.pointee.streamID == streamID {
                return closed(slot, NGHTTP2_REFUSED_STREAM.rawValue, refused: true)
            }
        }
    }

    fileprivate func settings() {
        receivedSettings = true
        owner.settingsReceived()
    }

    fileprivate func goAway(_ errorCode: UInt32, _ text: String) {
        receivedGoAway = true
        owner.goAwayReceived(errorCode: errorCode, text: text)
    }

    /// nghttp2 calls this when it can send more of a stream's body.
    fileprivate func fill(
        _ stream: UnsafeMutablePointer<ClientStream>, _ buffer: UnsafeMutablePointer<UInt8>, _ capacity: Int,
        _ flags: UnsafeMutablePointer<UInt32>
    ) -> Int {
        let start = unsafe stream.pointee.outboundStart
        let waiting = unsafe stream.pointee.queuedBytes
        let count = min(capacity, waiting)
        if count > 0 {
            unsafe stream.pointee.outbound.withUnsafeBufferPointer { bytes in
                unsafe buffer.update(from: bytes.baseAddress.unsafelyUnwrapped + start, count: count)
            }
            unsafe stream.pointee.outboundStart = start + count
        }
        if count == waiting {
            let large = unsafe stream.pointee.outbound.capacity > 16384
            unsafe stream.pointee.outbound.removeAll(keepingCapacity: !large)
            unsafe stream.pointee.outboundStart = 0
        } else {
            unsafe stream.pointee.outbound.dropSentPrefix(&stream.pointee.outboundStart)
        }
        if count > 0 && waiting > limits.lowWater && waiting - count <= limits.lowWater {
            if let slot = unsafe slot(of: stream.pointee.streamID) { owner.bodyQueueDrained(slot) }
        }
        guard unsafe stream.pointee.queuedBytes == 0 else { return count }
        if unsafe stream.pointee.bodyComplete {
            unsafe flags.pointee |= NGHTTP2_DATA_FLAG_EOF.rawValue
            return count
        }
        if count > 0 { return count }
        unsafe stream.pointee.waitsForBody = true
        return Int(NGHTTP2_ERR_DEFERRED.rawValue)
    }
}

extension ClientStream {
    /// Stores a response header. Those that gRPC needs get their own properties; all others go to `fields`.
    fileprivate mutating func addField(_ name: RawSpan, _ value: RawSpan) {
        if name.byteCount > 0 && name[byte: 0] == 0x3a {
            guard named(name, ":status"), !headSeen else { return }
            httpStatus = 0
            for i in 0..<min(value.byteCount, 3) {
                let digit = value[byte: i]
                if (0x30...0x39).contains(digit) { httpStatus = httpStatus * 10 + Int(digit - 0x30) }
            }
        } else if named(name, "grpc-status") {
            grpcStatus.removeAll(keepingCapacity: true)
            grpcStatus.append(value)
        } else if named(name, "grpc-message") {
            grpcMessage.removeAll(keepingCapacity: true)
            grpcMessage.append(value)
        } else if named(name, "content-type") {
            contentType.removeAll(keepingCapacity: true)
            contentType.append(value)
        } else {
            fields.append(name, value)
        }
    }
}

/// The nghttp2 callback table, shared by all sessions. Each callback forwards its event to the `ClientSession`.
/// Sendable: the table is never modified after init.
@safe private final class Nghttp2ClientCallbacks: @unchecked Sendable {
    // Written once in init and only read afterwards, so it is safe to share.
    static let shared = Nghttp2ClientCallbacks()
    let pointer: OpaquePointer?

    private init() {
        var callbacks: OpaquePointer?
        unsafe nghttp2_session_callbacks_new(&callbacks)
        unsafe nghttp2_session_callbacks_set_on_header_callback(callbacks) {
            _, frame, name, nameLength, value, valueLength, _, user in
            let id = unsafe frame.unsafelyUnwrapped.pointee.hd.stream_id
            return unsafe with(user) { session in
                guard let slot = session.slot(of: id) else { return 0 }
                let name = unsafe UnsafeRawBufferPointer(start: name, count: nameLength)
                let value = unsafe UnsafeRawBufferPointer(start: value, count: valueLength)
                return unsafe session.header(slot, name.bytes, value.bytes)
            }
        }
        unsafe nghttp2_session_callbacks_set_on_frame_recv_callback(callbacks) { _, frame, user in
            unsafe with(user) { session in unsafe received(frame.unsafelyUnwrapped, session) }
            return 0
        }
        unsafe nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks) { _, _, id, data, count, user in
            unsafe with(user) { session in
                if let slot = session.slot(of: id), let data = unsafe data { unsafe session.body(slot, data, count) }
            }
            return 0
        }
        unsafe nghttp2_session_callbacks_set_on_stream_close_callback(callbacks) { _, id, errorCode, user in
            unsafe with(user) { session in
                // A stream that was reset before it was sent has already been reported, and its slot may belong to another one.
                guard let slot = session.slot(of: id), session.holds(slot, id) else { return }
                session.closed(slot, errorCode, refused: errorCode == NGHTTP2_REFUSED_STREAM.rawValue)
            }
            return 0
        }
        unsafe nghttp2_session_callbacks_set_on_frame_not_send_callback(callbacks) { _, frame, _, user in
            let frame = unsafe frame.unsafelyUnwrapped
            guard unsafe frame.pointee.hd.type == UInt8(NGHTTP2_HEADERS.rawValue),
                unsafe frame.pointee.headers.cat == NGHTTP2_HCAT_REQUEST
            else { return 0 }
            let id = unsafe frame.pointee.hd.stream_id
            unsafe with(user) { $0.notSent(id) }
            return 0
        }
        unsafe pointer = callbacks
    }
}

private func received(_ frame: UnsafePointer<nghttp2_frame>, _ session: ClientSession) {
    let header = unsafe frame.pointee.hd
    switch UInt32(header.type) {
    case NGHTTP2_HEADERS.rawValue, NGHTTP2_DATA.rawValue:
        guard let slot = session.slot(of: header.stream_id) else { return }
        if UInt32(header.type) == NGHTTP2_HEADERS.rawValue { session.headersComplete(slot) }
        if UInt32(header.flags) & NGHTTP2_FLAG_END_STREAM.rawValue != 0, session.slot(of: header.stream_id) == slot {
            session.ended(slot)
        }
    case NGHTTP2_SETTINGS.rawValue:
        if UInt32(header.flags) & NGHTTP2_FLAG_ACK.rawValue == 0 { session.settings() }
    case NGHTTP2_PING.rawValue:
        if UInt32(header.flags) & NGHTTP2_FLAG_ACK.rawValue != 0 { session.owner.pingAcknowledged() }
    case NGHTTP2_GOAWAY.rawValue:
        let away = unsafe frame.pointee.goaway
        let text = unsafe UnsafeBufferPointer(start: away.opaque_data, count: away.opaque_data_len)
        unsafe session.goAway(away.error_code, String(decoding: text, as: UTF8.self))
    default: break
    }
}

/// Converts a C callback's user pointer back to its session. The pointer is unretained; the session is alive during every callback.
@inline(__always)
private func with<R>(_ user: UnsafeMutableRawPointer?, _ body: (ClientSession) -> R) -> R {
    unsafe Unmanaged<ClientSession>.fromOpaque(user.unsafelyUnwrapped)._withUnsafeGuaranteedRef { body($0) }
}

private func readRequestBody(
    _: OpaquePointer?, _: Int32, _ buffer: UnsafeMutablePointer<UInt8>?, _ capacity: Int,
    _ flags: UnsafeMutablePointer<UInt32>?, _ source: UnsafeMutablePointer<nghttp2_data_source>?,
    _ user: UnsafeMutableRawPointer?
) -> Int {
    let stream = unsafe source.unsafelyUnwrapped.pointee.ptr.assumingMemoryBound(to: ClientStream.self)
    return unsafe with(user) {
        unsafe $0.fill(stream, buffer.unsafelyUnwrapped, capacity, flags.unsafelyUnwrapped)
    }
}
