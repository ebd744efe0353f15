// The server side of HTTP/2 (RFC 9113). It does no I/O: the owner feeds it received bytes, handles its events, and fetches the bytes to
// send. Framing and HPACK are implemented here, because a general-purpose library dominated the cost of a small call.
//
//     receive -> frame by frame (ServerSession+Receiving) -> events
//     respond -> the stream is scheduled (ServerSession+Sending) -> send
//
// Events are delivered during `receive`, and `streamClosed` also during `send`. The owner may respond immediately or later, and fetches
// output in chunks with `send`. For backpressure, the peer's windows reopen only when the owner has processed the bytes (`consume`).
//
// A small unary call costs one `RequestHeadCache` lookup (which copies a few hundred bytes), two stream lookups, and three response frames
// written to the output in one step. It allocates nothing.

import Primitives

package protocol ServerSessionOwner: AnyObject {
    /// Called when the head of a request is complete and valid.
    func requestStarted(_ slot: Int)
    /// Called for each chunk of the body. The bytes are valid only during the call.
    func requestBody(_ slot: Int, _ bytes: RawSpan)
    /// Called when the peer has sent the whole request.
    func requestEnded(_ slot: Int)
    /// Called when a stream has ended or was reset by either side, before its slot is reused.
    func streamClosed(_ slot: Int, errorCode: UInt32)
    /// Called between frames when a queue that was too long (`wantsWritable`) has drained to the low watermark.
    func canSendMore(_ slot: Int)
    func pingReceived()
    func pingAcknowledged()
}

@safe @usableFromInline
package final class ServerSession {
    package struct Limits: Sendable {
        package var maxConcurrentStreams: UInt32 = .max
        /// The initial window of each stream. Longer messages must be admitted with `admitLargeMessage`. It is small, because peers can
        /// open many streams, but large enough for nearly all messages.
        package var streamWindow: Int32 = 1 << 18
        package var connectionWindow: Int32 = 1 << 24
        package var maxHeadBytes = 64 * 1024
        /// The maximum number of CONTINUATION frames per header block.
        package var continuationsMax = 8
        /// The low watermark: a writer that was paused by backpressure resumes when the send queue has drained to this many bytes.
        package var lowWater = 32 * 1024
        /// The burst and rate limits for stream resets. They tolerate a client whose calls all time out together; a client that only resets
        /// streams gets GOAWAY.
        package var resetBurst: UInt64 = 20_000
        package var resetsPerSecond: UInt64 = 2_000
        /// The maximum number of unsent PING and SETTINGS acknowledgements.
        package var acknowledgementsMax = 1_000
        /// The maximum number of unsent bytes in control frames.
        package var controlBytesMax = 1 << 20
        /// The maximum number of settings in one SETTINGS frame.
        package var settingsMax = 32
        /// The maximum number of consecutive empty DATA frames.
        package var emptyFramesMax = 10_000
        /// The burst and rate limits for SETTINGS frames, each of which may affect all streams. A client sends them at the start, and
        /// whenever it raises its bandwidth estimate.
        package var settingsBurst: UInt64 = 1_000
        package var settingsPerSecond: UInt64 = 100
        /// The lower-case names of the gRPC metadata that handlers read. Other fields of a large head are dropped. Nil keeps all.
        package var metadataRead: [String]?

        package init() {}
    }

    /// Unowned: only the owner calls the functions that deliver events, so it is alive then. It must be set before the first of them.
    package unowned(unsafe) var owner: (any ServerSessionOwner)!
    package let limits: Limits
    /// A fatal protocol error occurred: flush pending output and close.
    package internal(set) var isFinished = false

    @exclusivity(unchecked) var streams = StreamSlab<ServerStream> { ServerStream() }
    var index = StreamIDTable()
    let bufferPool: ResponseBufferPool
    /// Limits the number of open streams, and the memory of their large heads, for all sessions together.
    let streamBudget: StreamMemoryBudget
    var reservedStreams = 0
    var largeHeads = 0
    package private(set) var nextSerial: UInt64
    package private(set) var openStreams = 0
    /// The total number of unsent response body bytes of all streams.
    package internal(set) var queuedBytes = 0
    /// The part of them that belongs to streams with `isStreaming`.
    package internal(set) var streamingBytes = 0
    /// The highest accepted stream ID. Streams that the peer opens after a GOAWAY are ignored, and do not count.
    package private(set) var highestStreamID: Int32 = 0
    var highestSeenID: Int32 = 0

    // Receiving.
    var reading = FrameReaderState()
    var decoder = HPACKDecoder()
    var heads = RequestHeadCache()
    var trailers = HeaderFieldList()
    /// Connection-level flow control: the bytes received and the bytes processed that have not been credited back to the peer.
    var received: Int32 = 0
    var consumed: Int32 = 0
    var resets: FrameRateLimiter
    var settingsLimiter: FrameRateLimiter
    var receivedGoAway = false
    var sentGoAway = false

    // Sending.
    /// Control frames and stream resets. They are sent before everything else.
    var control: [UInt8] = []
    var waitingAcknowledgements = 0
    var responseHeaders = GRPCResponseHeaderEncoder()
    /// The round-robin queue of streams with data to send, and the queue of those blocked on the connection's window.
    var readyToSend = StreamQueue()
    var blockedOnConnection = StreamQueue()
    var sendWindow = 65_535
    var peerStreamWindow = 65_535
    /// The change in the peer's INITIAL_WINDOW_SIZE that has not been applied to the open streams yet.
    var pendingWindowChange = 0
    var drainedStreams: [(slot: Int, serial: UInt64)] = []
    /// Incremented whenever a stream gets to send. The owner uses it to detect activity between pings.
    package internal(set) var sendCount: UInt64 = 0

    /// Creates a session whose streams get serial numbers from `firstSerial` upwards.
    package init(
        owner: (any ServerSessionOwner)? = nil, limits: Limits = Limits(), firstSerial: UInt64 = 1,
        spares: ResponseBufferPool = ResponseBufferPool(),
        streamBudget: StreamMemoryBudget = StreamMemoryBudget()
    ) {
        unsafe self.owner = owner
        self.bufferPool = spares
        self.streamBudget = streamBudget
        nextSerial = firstSerial
        self.limits = limits
        resets = FrameRateLimiter(burst: limits.resetBurst, perSecond: limits.resetsPerSecond)
        settingsLimiter = FrameRateLimiter(burst: limits.settingsBurst, perSecond: limits.settingsPerSecond)
        let settings: [(id: UInt8, value: UInt32)] = [
            (3, limits.maxConcurrentStreams), (4, UInt32(limits.streamWindow)), (6, UInt32(limits.maxHeadBytes)),
        ]
        control.append(addingCapacity: FrameHeader.size) { output in
            output.appendFrame(FrameHeader.Kind.settings, flags: 0, stream: 0, length: 6 * settings.count)
        }
        for (id, value) in settings {
            control.append(contentsOf: [0, id])
            control.appendWord(value)
        }
        let more = limits.connectionWindow - 65_535
        if more > 0 { control.appendFrame(FrameHeader.Kind.windowUpdate, word: UInt32(more)) }
    }

    deinit { streamBudget.release(reservedStreams + largeHeads) }

    // MARK: Streams

    /// Gives direct access to a stream's state. `body` must not call the session.
    @inlinable @inline(__always)
    package func withStream<R>(_ slot: Int, _ body: (inout ServerStream) -> R) -> R {
        unsafe body(&pointer(toStream: slot).pointee)
    }

    /// An accessor for `withStream`. It exists because marking `streams` as `@usableFromInline` crashes the Swift 6.3 compiler.
    @usableFromInline
    func pointer(toStream slot: Int) -> UnsafeMutablePointer<ServerStream> { unsafe streams.pointer(slot) }

    /// Calls `body` with the request's `:path`, without copying it.
    package func withPath<R>(_ slot: Int, _ body: (RawSpan) -> R) -> R {
        let stream = unsafe streams.pointer(slot)
        let path = unsafe stream.pointee.parsedHead.path
        return unsafe body(stream.pointee.head.bytes.rawSpan.extracting(Int(path.lowerBound)..<Int(path.upperBound)))
    }

    /// Call this before queuing a large response, to reuse a pooled buffer.
    package func expectLargeResponse(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        if unsafe stream.pointee.outbound.isEmpty { unsafe stream.pointee.outbound = bufferPool.take() }
    }

    /// Call this before queuing a message of a stream. A busy stream gives its buffer to the pool whenever it drains, and would otherwise
    /// grow a new one in every loop iteration.
    package func reclaimBuffer(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        if unsafe stream.pointee.headSent && stream.pointee.outbound.capacity == 0 { expectLargeResponse(slot) }
    }

    /// Call this before queuing the next chunk of a large response. It compacts the stream's buffer, so that the same memory is reused.
    package func expectMore(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        expectLargeResponse(slot)
        if unsafe stream.pointee.outboundStart > stream.pointee.queuedBytes {
            unsafe stream.pointee.outbound.removeSubrange(..<stream.pointee.outboundStart)
            unsafe stream.pointee.outboundStart = 0
        }
    }

    package var slotCount: Int { unsafe streams.slotCount }

    /// Whether the slot still contains the stream with this serial number.
    package func isCurrent(_ slot: Int, _ serial: UInt64) -> Bool {
        guard unsafe slot >= 0 && slot < streams.slotCount else { return false }
        let stream = unsafe streams.pointer(slot)
        return unsafe stream.pointee.isOpen && stream.pointee.serial == serial
    }

    func begin(_ streamID: Int32) -> Int {
        let slot = unsafe streams.allocate()
        let stream = unsafe streams.pointer(slot)
        invariant(unsafe !stream.pointee.isOpen, "the slot of an open stream is reused")
        unsafe stream.pointee.streamID = streamID
        unsafe stream.pointee.serial = nextSerial
        unsafe stream.pointee.isOpen = true
        unsafe stream.pointee.sendWindow = peerStreamWindow - pendingWindowChange
        nextSerial &+= 1
        openStreams &+= 1
        highestStreamID = streamID
        index.insert(streamID, slot)
        return slot
    }

    /// Notifies the owner that the stream has closed, which is its last event, and frees its slot.
    func close(_ slot: Int, _ errorCode: UInt32) {
        unsafe owner.streamClosed(slot, errorCode: errorCode)
        let stream = unsafe streams.pointer(slot)
        unsafe count(-stream.pointee.counted, of: stream)
        // The stream's unprocessed bytes are discarded, so credit them to the connection. (Bytes that arrive later are credited then.)
        var left = unsafe stream.pointee.received - stream.pointee.consumed
        if reading.dataSlot == slot {
            if reading.isInData { left -= Int32(truncatingIfNeeded: reading.dataLeft) }
            reading.dataSlot = -1
        }
        if left > 0 { consumeOfConnection(left) }
        switch unsafe stream.pointee.sendQueue {
        case .notQueued: break
        case .readyToSend: unsafe readyToSend.remove(slot, &streams)
        case .blockedOnConnection: unsafe blockedOnConnection.remove(slot, &streams)
        }
        if unsafe stream.pointee.head.bytes.count > HeaderFieldList.largeBytes { unsafe releaseLargeHead(stream) }
        index.remove(unsafe stream.pointee.streamID)
        unsafe stream.pointee.reset()
        openStreams &-= 1
        invariant(openStreams == index.count && queuedBytes >= 0, "the stream counters disagree")
        unsafe streams.deallocate(slot)
    }

    /// Reserves budget for sixteen more streams, a kilobyte each. Returns false if the budget or the stream limit is exhausted.
    func reserveMoreStreams() -> Bool {
        let more = min(16, Int(limits.maxConcurrentStreams) - reservedStreams)
        guard more > 0, streamBudget.reserve(more, held: reservedStreams + largeHeads) else { return false }
        reservedStreams += more
        return true
    }

    /// Reserves budget for a head that exceeds a stream's standard allowance. Returns false if the budget is exhausted.
    func reserveLargeHead(_ stream: UnsafeMutablePointer<ServerStream>) -> Bool {
        let kilobytes = unsafe stream.pointee.head.bytes.count >> 10
        guard streamBudget.reserve(kilobytes, held: reservedStreams + largeHeads) else { return false }
        unsafe stream.pointee.headKilobytes = kilobytes
        largeHeads += kilobytes
        return true
    }

    private func releaseLargeHead(_ stream: UnsafeMutablePointer<ServerStream>) {
        let kilobytes = unsafe stream.pointee.headKilobytes
        unsafe stream.pointee.head = HeaderFieldList()
        unsafe stream.pointee.headKilobytes = 0
        largeHeads -= kilobytes
        streamBudget.release(kilobytes)
    }

    /// Frees the stream slots left over from a burst of streams. Does nothing while a stream is open.
    package func shrink() {
        guard openStreams == 0, reservedStreams > 64 else { return }
        invariant(readyToSend.isEmpty && blockedOnConnection.isEmpty, "a closed stream waits to send")
        unsafe streams.removeAll()
        streamBudget.release(reservedStreams)
        reservedStreams = 0
    }

    package func resetStream(_ slot: Int, _ errorCode: UInt32) {
        control.appendFrame(
            FrameHeader.Kind.reset, stream: unsafe streams.pointer(slot).pointee.streamID, word: errorCode)
        close(slot, errorCode)
    }

    // MARK: The connection

    package func ping() { control.appendFrame(FrameHeader.Kind.ping, word: 0, 0) }

    /// Sends the first GOAWAY of a graceful shutdown. Streams that are already in flight are still accepted.
    package func startDrain() { appendGoAway(.max, HTTP2ErrorCode.noError, "") }

    /// Sends the final GOAWAY. Streams up to the highest one accepted may finish.
    package func goAway(_ errorCode: UInt32, _ text: String = "") {
        sentGoAway = true
        appendGoAway(highestStreamID, errorCode, text)
    }

    private func appendGoAway(_ last: Int32, _ errorCode: UInt32, _ text: String) {
        control.append(addingCapacity: FrameHeader.size) { output in
            output.appendFrame(FrameHeader.Kind.goAway, flags: 0, stream: 0, length: 8 + text.utf8.count)
        }
        control.appendWord(UInt32(bitPattern: last))
        control.appendWord(errorCode)
        control.append(contentsOf: text.utf8)
    }

    /// Handles a fatal connection error: sends GOAWAY with the reason, and nothing after it.
    func fail(_ errorCode: UInt32, _ text: String) {
        guard !isFinished else { return }
        isFinished = true
        goAway(errorCode, text)
    }

    package var wantsToSend: Bool {
        if !control.isEmpty { return true }
        return !isFinished && (!readyToSend.isEmpty || (sendWindow > 0 && !blockedOnConnection.isEmpty))
    }

    /// Whether there is nothing left to read or to send.
    package var isOver: Bool {
        (isFinished || openStreams == 0 && (sentGoAway || receivedGoAway)) && !wantsToSend
    }
}
