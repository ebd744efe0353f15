// Processes incoming frames. A complete frame is read in place, and a frame split across reads is buffered first; DATA is passed on chunk
// by chunk as it arrives. Anything that RFC 9113 forbids ends the stream or the connection with the prescribed error code.
//
// For closed streams, only the highest stream ID is remembered. Frames that still arrive for them are ignored, because the peer may have
// sent them before it saw the close; they only update the header table and the connection's window.

import Primitives

/// The state of the frame reader.
struct FrameReaderState {
    var prefaceSeen = 0
    /// The peer's first SETTINGS have arrived.
    var hasReceivedSettings = false
    /// A frame that has not arrived completely, with its header. It is never a DATA frame.
    var pending: [UInt8] = []
    /// The header of the frame in `pending`. Valid once its nine bytes have arrived.
    var pendingHeader: FrameHeader { FrameHeader(pending.rawSpan, at: 0) }
    /// How many bytes of an unknown frame are still to be skipped.
    var skipped = 0

    // The current DATA frame: the remaining bytes of its data and of its padding, and the slot of its stream; -1 for none.
    var isInData = false
    var dataSlot = -1
    var dataLeft = 0
    var paddingLeft = 0
    var needsPadding = false
    var dataEnds = false
    var emptyFrames = 0

    // The stream whose header block awaits a CONTINUATION frame, or 0. No other frame is allowed in between.
    var blockStream: Int32 = 0
    var block: [UInt8] = []
    var blockEnds = false
    var continuations = 0
}

extension ServerSession {
    static let preface = Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)

    /// Feeds bytes from the peer. Returns false after a fatal connection error: flush (there may be a GOAWAY) and close.
    package func receive(_ bytes: RawSpan) -> Bool {
        _ = receive(bytes, from: 0, untilQueued: .max)
        return !isFinished
    }

    /// Feeds bytes from `start`, and returns the offset at which it stopped. It stops early in two cases: before a new request if more than
    /// `queueMax` response bytes are ready to send, and before a new request or message after `stepsMax` parsing steps (a small call takes
    /// three). It consumes at least one frame, and all bytes after a fatal connection error.
    package func receive(_ bytes: RawSpan, from start: Int, untilQueued queueMax: Int, stepsMax: Int = .max) -> Int {
        if control.count > limits.controlBytesMax { fail(HTTP2ErrorCode.enhanceYourCalm, "flood") }
        var (at, steps) = (start, 0)
        while at < bytes.byteCount && !isFinished {
            if reading.isInData {
                at = readData(bytes, at)
            } else if reading.pending.isEmpty && reading.skipped == 0 && reading.prefaceSeen == ServerSession.preface.count {
                at = readFrame(bytes, at)
            } else {
                at = readPartialFrame(bytes, at)
            }
            if queuedBytes > queueMax && !readyToSend.isEmpty && isRequest(bytes, at) { break }
            steps &+= 1
            if steps >= stepsMax && isRequest(bytes, at, orMessage: true) { break }
        }
        if pendingWindowChange != 0 { applyWindowChange() }
        return isFinished ? bytes.byteCount : at
    }

    /// Whether these bytes begin a new request. Only new requests may be deferred, because a stream is reset if its response is sent before
    /// the end of its request was read.
    private func isRequest(_ bytes: RawSpan, _ at: Int, orMessage: Bool = false) -> Bool {
        guard !reading.isInData, reading.pending.isEmpty, reading.skipped == 0, reading.blockStream == 0 else { return false }
        guard bytes.byteCount - at >= FrameHeader.size else { return false }
        let header = FrameHeader(bytes, at: at)
        return header.type == FrameHeader.Kind.headers || orMessage && header.type == FrameHeader.Kind.data && header.length > 0
    }

    /// Reads the frame that starts at `at`, and returns the offset after the consumed bytes.
    @inline(__always)
    private func readFrame(_ bytes: RawSpan, _ at: Int) -> Int {
        let have = bytes.byteCount - at - FrameHeader.size
        guard have >= 0 else {
            reading.pending.append(bytes.extracting(at..<bytes.byteCount))
            return bytes.byteCount
        }
        let header = FrameHeader(bytes, at: at)
        guard validateHeader(header) else { return bytes.byteCount }
        let start = at + FrameHeader.size
        if startsInChunks(header) { return start }
        guard have >= header.length else {
            reading.pending.append(bytes.extracting(at..<bytes.byteCount))
            return bytes.byteCount
        }
        handleFrame(header, bytes.extracting(start..<start + header.length))
        return start + header.length
    }

    /// Reads the connection preface, or continues a partially received frame.
    private func readPartialFrame(_ bytes: RawSpan, _ at: Int) -> Int {
        let have = bytes.byteCount - at
        if reading.prefaceSeen < ServerSession.preface.count {
            guard bytes[byte: at] == ServerSession.preface[reading.prefaceSeen] else {
                fail(HTTP2ErrorCode.protocolError, "bad preface")
                return bytes.byteCount
            }
            reading.prefaceSeen += 1
            return at + 1
        }
        if reading.skipped > 0 {
            let count = min(reading.skipped, have)
            reading.skipped -= count
            return at + count
        }
        if reading.pending.count < FrameHeader.size {
            let count = min(FrameHeader.size - reading.pending.count, have)
            reading.pending.append(bytes.extracting(at..<at + count))
            guard reading.pending.count == FrameHeader.size else { return at + count }
            let header = reading.pendingHeader
            guard validateHeader(header) else { return bytes.byteCount }
            if startsInChunks(header) {
                reading.pending.removeAll(keepingCapacity: true)
            } else if header.length == 0 {
                handlePendingFrame(header)
            }
            return at + count
        }
        let header = reading.pendingHeader
        let missing = FrameHeader.size + header.length - reading.pending.count
        let count = min(missing, have)
        reading.pending.append(bytes.extracting(at..<at + count))
        if count == missing { handlePendingFrame(header) }
        return at + count
    }

    private func handlePendingFrame(_ header: FrameHeader) {
        var frame: [UInt8] = []
        swap(&frame, &reading.pending)
        handleFrame(header, frame.rawSpan.extracting(FrameHeader.size..<FrameHeader.size + header.length))
        // Keep the buffer for reuse only if it is small; large frames are rare.
        guard frame.capacity <= 4096 else { return }
        frame.removeAll(keepingCapacity: true)
        swap(&frame, &reading.pending)
    }

    /// Validates the frame header alone, for all frame types.
    @inline(__always)
    private func validateHeader(_ header: FrameHeader) -> Bool {
        if header.length > FrameHeader.payloadMax {
            fail(HTTP2ErrorCode.frameSizeError, "frame larger than allowed")
        } else if !reading.hasReceivedSettings && (header.type != FrameHeader.Kind.settings || header.has(FrameHeader.acknowledge)) {
            fail(HTTP2ErrorCode.protocolError, "SETTINGS expected")
        } else if reading.blockStream != 0
            && (header.type != FrameHeader.Kind.continuation || header.streamID != reading.blockStream)
        {
            fail(HTTP2ErrorCode.protocolError, "CONTINUATION expected")
        } else {
            return true
        }
        return false
    }

    /// Starts a frame that is consumed incrementally instead of buffered: DATA, or an unknown type. Returns false for all others.
    @inline(__always)
    private func startsInChunks(_ header: FrameHeader) -> Bool {
        if header.type == FrameHeader.Kind.data {
            startData(header)
            return true
        }
        if header.type > FrameHeader.Kind.continuation {
            reading.skipped = header.length
            return true
        }
        return false
    }

    private func handleFrame(_ header: FrameHeader, _ payload: RawSpan) {
        switch header.type {
        case FrameHeader.Kind.headers: handleHeaders(header, payload)
        case FrameHeader.Kind.continuation: handleContinuation(header, payload)
        case FrameHeader.Kind.windowUpdate: handleWindowUpdate(header, payload)
        case FrameHeader.Kind.reset: handleReset(header, payload)
        case FrameHeader.Kind.ping: handlePing(header, payload)
        case FrameHeader.Kind.settings: handleSettings(header, payload)
        case FrameHeader.Kind.priority:
            // Priorities are deprecated and ignored, but the frame must still be valid.
            if header.streamID == 0 { return fail(HTTP2ErrorCode.protocolError, "PRIORITY on stream 0") }
            if header.length != 5 { fail(HTTP2ErrorCode.frameSizeError, "PRIORITY") }
        case FrameHeader.Kind.goAway:
            if header.streamID != 0 { return fail(HTTP2ErrorCode.protocolError, "GOAWAY on a stream") }
            if header.length < 8 { return fail(HTTP2ErrorCode.frameSizeError, "GOAWAY") }
            receivedGoAway = true
        default: fail(HTTP2ErrorCode.protocolError, "PUSH_PROMISE")
        }
    }

    // MARK: Heads and trailers

    private func handleHeaders(_ header: FrameHeader, _ payload: RawSpan) {
        guard header.streamID & 1 == 1 else { return fail(HTTP2ErrorCode.protocolError, "HEADERS on a server-initiated stream") }
        var start = 0
        var end = payload.byteCount
        if header.has(FrameHeader.padded) {
            guard end > 0 else { return fail(HTTP2ErrorCode.frameSizeError, "HEADERS") }
            start = 1
            end -= Int(payload[byte: 0])
        }
        if header.has(FrameHeader.priority) { start += 5 }
        guard start <= payload.byteCount else { return fail(HTTP2ErrorCode.frameSizeError, "HEADERS") }
        guard start <= end else { return fail(HTTP2ErrorCode.protocolError, "padding") }
        let block = payload.extracting(start..<end)
        let ends = header.has(FrameHeader.endStream)
        if header.has(FrameHeader.endHeaders) { return handleHeaderBlock(header.streamID, block, ends) }
        reading.blockStream = header.streamID
        reading.blockEnds = ends
        reading.continuations = 0
        reading.block.append(block)
    }

    private func handleContinuation(_ header: FrameHeader, _ payload: RawSpan) {
        guard reading.blockStream != 0 else { return fail(HTTP2ErrorCode.protocolError, "CONTINUATION without HEADERS") }
        reading.continuations += 1
        guard reading.continuations <= limits.continuationsMax else {
            return fail(HTTP2ErrorCode.enhanceYourCalm, "too many CONTINUATION frames")
        }
        reading.block.append(payload)
        guard header.has(FrameHeader.endHeaders) else { return }
        var block: [UInt8] = []
        swap(&block, &reading.block)
        reading.blockStream = 0
        handleHeaderBlock(header.streamID, block.rawSpan, reading.blockEnds)
    }

    private func handleHeaderBlock(_ streamID: Int32, _ block: RawSpan, _ ends: Bool) {
        if let slot = index[streamID] { return handleTrailers(slot, block, ends) }
        guard streamID > highestSeenID, !sentGoAway else {
            highestSeenID = max(highestSeenID, streamID)
            _ = decodeTrailers(block)
            return
        }
        highestSeenID = streamID
        guard openStreams < reservedStreams || reserveMoreStreams() else {
            if decodeTrailers(block) != nil {
                control.appendFrame(FrameHeader.Kind.reset, stream: streamID, word: HTTP2ErrorCode.refusedStream)
            }
            return
        }
        reading.emptyFrames = 0
        let slot = begin(streamID)
        guard decodeHead(slot, block) else { return }
        let stream = unsafe streams.pointer(slot)
        let serial = unsafe stream.pointee.serial
        unsafe stream.pointee.isStarted = true
        unsafe owner.requestStarted(slot)
        if ends && isCurrent(slot, serial) { ended(slot) }
    }

    /// Decodes and validates a request's headers. Returns false if the stream was reset or the connection failed.
    @inline(__always)
    private func decodeHead(_ slot: Int, _ block: RawSpan) -> Bool {
        let stream = unsafe streams.pointer(slot)
        let generation = decoder.table.generation
        if unsafe heads.find(block, generation, &stream.pointee.head, &stream.pointee.parsedHead) { return true }
        unsafe stream.pointee.head.removeAll()
        unsafe stream.pointee.parsedHead = ParsedRequestHead()
        do throws(HPACKError) {
            guard try unsafe decoder.decode(block, into: &stream.pointee.head, bytesMax: limits.maxHeadBytes) else {
                resetForPeerError(slot, HTTP2ErrorCode.internalError)
                return false
            }
        } catch {
            fail(HTTP2ErrorCode.compressionError, "header block")
            return false
        }
        unsafe stream.pointee.parsedHead = ParsedRequestHead(stream.pointee.head)
        if unsafe stream.pointee.parsedHead.malformed {
            resetForPeerError(slot, HTTP2ErrorCode.protocolError)
            return false
        }
        if unsafe stream.pointee.head.bytes.count > HeaderFieldList.largeBytes, unsafe !admitLargeHead(stream) {
            resetStream(slot, HTTP2ErrorCode.refusedStream)
            return false
        }
        if decoder.table.generation == generation {
            unsafe heads.insert(block, generation, stream.pointee.head, stream.pointee.parsedHead)
        }
        return true
    }

    /// Trims a large head to the metadata that handlers read. Returns false if it does not fit the memory budget.
    private func admitLargeHead(_ stream: UnsafeMutablePointer<ServerStream>) -> Bool {
        if let read = limits.metadataRead, unsafe stream.pointee.parsedHead.isGRPC {
            unsafe stream.pointee.head.keep(read)
            unsafe stream.pointee.parsedHead = ParsedRequestHead(stream.pointee.head)
        }
        return unsafe stream.pointee.head.bytes.count <= HeaderFieldList.largeBytes || reserveLargeHead(stream)
    }

    private func handleTrailers(_ slot: Int, _ block: RawSpan, _ ends: Bool) {
        guard let areGood = decodeTrailers(block) else { return }
        if unsafe streams.pointer(slot).pointee.remoteEnded { return resetForPeerError(slot, HTTP2ErrorCode.streamClosed) }
        guard areGood, ends else { return resetForPeerError(slot, HTTP2ErrorCode.protocolError) }
        ended(slot)
    }

    /// Decodes trailers, which keeps the HPACK table in sync, and returns whether they are valid. Nil after a connection error.
    private func decodeTrailers(_ block: RawSpan) -> Bool? {
        trailers.removeAll()
        do throws(HPACKError) {
            return try decoder.decode(block, into: &trailers, bytesMax: limits.maxHeadBytes) && trailers.areTrailers
        } catch {
            fail(HTTP2ErrorCode.compressionError, "header block")
            return nil
        }
    }

    private func ended(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.remoteEnded = true
        guard unsafe stream.pointee.matchesContentLength(ended: true) else { return resetForPeerError(slot, HTTP2ErrorCode.protocolError) }
        unsafe owner.requestEnded(slot)
    }

    /// Resets a stream because of an error by the peer. This counts against the peer's reset limit.
    private func resetForPeerError(_ slot: Int, _ errorCode: UInt32) {
        guard resets.tryConsume() else { return fail(HTTP2ErrorCode.enhanceYourCalm, "too many streams were reset") }
        resetStream(slot, errorCode)
    }

    // MARK: Bodies

    @inline(__always)
    private func startData(_ header: FrameHeader) {
        guard isKnown(header.streamID) else { return fail(HTTP2ErrorCode.protocolError, "DATA on a stream that is not open") }
        let length = Int32(truncatingIfNeeded: header.length)
        received += length
        guard received <= max(limits.connectionWindow, 65_535) else {
            return fail(HTTP2ErrorCode.flowControlError, "connection flow-control window exceeded")
        }
        reading.dataEnds = header.has(FrameHeader.endStream)
        reading.needsPadding = header.has(FrameHeader.padded)
        if length == 0 {
            if reading.needsPadding { return fail(HTTP2ErrorCode.frameSizeError, "DATA") }
            if !reading.dataEnds { reading.emptyFrames += 1 }
            guard reading.emptyFrames <= limits.emptyFramesMax else { return fail(HTTP2ErrorCode.enhanceYourCalm, "empty DATA") }
        } else {
            reading.emptyFrames = 0
        }
        reading.dataLeft = header.length
        reading.dataSlot = -1
        if let slot = index[header.streamID] {
            let stream = unsafe streams.pointer(slot)
            if unsafe stream.pointee.remoteEnded {
                resetForPeerError(slot, HTTP2ErrorCode.streamClosed)
            } else if unsafe stream.pointee.received + length > max(limits.streamWindow, 65_535) + stream.pointee.credit {
                resetForPeerError(slot, HTTP2ErrorCode.flowControlError)
            } else {
                unsafe stream.pointee.received += length
                reading.dataSlot = slot
            }
        }
        reading.isInData = true
        if length == 0 { endData() }
    }

    @inline(__always)
    private func readData(_ bytes: RawSpan, _ start: Int) -> Int {
        var at = start
        if reading.needsPadding {
            let padding = Int(bytes[byte: at])
            at += 1
            reading.needsPadding = false
            guard padding < reading.dataLeft else {
                fail(HTTP2ErrorCode.protocolError, "padding")
                return bytes.byteCount
            }
            reading.dataLeft -= padding + 1
            reading.paddingLeft = padding
            // Padding counts against the flow-control windows but never reaches the owner, so it is credited here.
            if reading.dataSlot >= 0 { consume(reading.dataSlot, padding + 1) } else { consumeOfConnection(Int32(padding + 1)) }
        }
        if reading.dataLeft > 0 {
            let count = min(reading.dataLeft, bytes.byteCount - at)
            reading.dataLeft -= count
            if count > 0 { handleBody(bytes.extracting(at..<at + count)) }
            at += count
        }
        if reading.dataLeft == 0 {
            let count = min(reading.paddingLeft, bytes.byteCount - at)
            reading.paddingLeft -= count
            at += count
            if reading.paddingLeft == 0 { endData() }
        }
        return at
    }

    @inline(__always)
    private func handleBody(_ bytes: RawSpan) {
        let slot = reading.dataSlot
        guard slot >= 0 else { return consumeOfConnection(Int32(truncatingIfNeeded: bytes.byteCount)) }
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.bodyBytes += bytes.byteCount
        guard unsafe stream.pointee.matchesContentLength(ended: false) else {
            return resetForPeerError(slot, HTTP2ErrorCode.protocolError)
        }
        unsafe owner.requestBody(slot, bytes)
    }

    @inline(__always)
    private func endData() {
        reading.isInData = false
        if reading.dataEnds && reading.dataSlot >= 0 { ended(reading.dataSlot) }
    }

    /// Whether the stream is or was open.
    @inline(__always)
    private func isKnown(_ streamID: Int32) -> Bool { streamID & 1 == 1 && streamID <= highestSeenID }

    /// Returns flow-control credit for processed bytes to the peer.
    package func consume(_ slot: Int, _ count: Int) {
        let count = Int32(truncatingIfNeeded: count)
        consumeOfConnection(count)
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.consumed += count
        if unsafe !stream.pointee.keepsWindow { unsafe replenishWindow(stream) }
    }

    @inline(__always)
    private func replenishWindow(_ stream: UnsafeMutablePointer<ServerStream>) {
        guard unsafe stream.pointee.consumed >= limits.streamWindow / 2 && !stream.pointee.remoteEnded else { return }
        unsafe control.appendFrame(
            FrameHeader.Kind.windowUpdate, stream: stream.pointee.streamID, word: UInt32(bitPattern: stream.pointee.consumed))
        unsafe stream.pointee.received -= stream.pointee.consumed
        unsafe stream.pointee.consumed = 0
    }

    // A message larger than its stream's window is received in three steps: `holdWindow` when its length is known, `admitLargeMessage` when
    // there is memory for all of it, and `releaseWindow` when it is complete. The owner thus controls how many large messages arrive at a
    // time, and ordinary flow control holds back the others.

    /// Withholds stream flow-control credit for processed bytes until `releaseWindow` is called.
    package func holdWindow(_ slot: Int) { unsafe streams.pointer(slot).pointee.keepsWindow = true }

    /// Enlarges the stream's window so that the whole message can arrive. `rest`: the bytes not yet passed to the owner.
    package func admitLargeMessage(_ slot: Int, rest: Int) {
        let stream = unsafe streams.pointer(slot)
        // The whole frame that is being read has been counted as received.
        let counted = reading.isInData && reading.dataSlot == slot ? reading.dataLeft : 0
        let left = unsafe max(limits.streamWindow, 65_535) + stream.pointee.credit - stream.pointee.received
        let missing = Int32(clamping: rest - counted - Int(left))
        guard missing > 0 else { return }
        unsafe control.appendFrame(FrameHeader.Kind.windowUpdate, stream: stream.pointee.streamID, word: UInt32(missing))
        unsafe stream.pointee.credit += missing
    }

    package func releaseWindow(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        // These bytes were already granted to the peer as advance window credit.
        unsafe stream.pointee.received -= stream.pointee.credit
        unsafe stream.pointee.consumed -= stream.pointee.credit
        unsafe stream.pointee.credit = 0
        unsafe stream.pointee.keepsWindow = false
        let isLast = reading.dataSlot == slot && reading.dataEnds
        if !isLast { unsafe replenishWindow(stream) }
    }

    func consumeOfConnection(_ count: Int32) {
        consumed += count
        guard consumed >= limits.connectionWindow / 2 else { return }
        control.appendFrame(FrameHeader.Kind.windowUpdate, word: UInt32(bitPattern: consumed))
        received -= consumed
        consumed = 0
    }

    // MARK: Control frames

    private func handleWindowUpdate(_ header: FrameHeader, _ payload: RawSpan) {
        guard header.length == 4 else { return fail(HTTP2ErrorCode.frameSizeError, "WINDOW_UPDATE") }
        let more = Int(payload.word(at: 0) & 0x7fff_ffff)
        if header.streamID == 0 {
            guard more > 0 else { return fail(HTTP2ErrorCode.protocolError, "WINDOW_UPDATE of 0") }
            guard sendWindow + more <= Int(Int32.max) else { return fail(HTTP2ErrorCode.flowControlError, "WINDOW_UPDATE") }
            sendWindow += more
            return
        }
        guard isKnown(header.streamID) else { return fail(HTTP2ErrorCode.protocolError, "WINDOW_UPDATE of an idle stream") }
        guard let slot = index[header.streamID] else { return }
        guard more > 0 else { return resetForPeerError(slot, HTTP2ErrorCode.protocolError) }
        let stream = unsafe streams.pointer(slot)
        guard unsafe stream.pointee.sendWindow + pendingWindowChange + more <= Int(Int32.max) else {
            return resetForPeerError(slot, HTTP2ErrorCode.flowControlError)
        }
        unsafe stream.pointee.sendWindow += more
        if unsafe stream.pointee.queuedBytes > 0 { unsafe schedule(slot, stream) }
    }

    private func handleReset(_ header: FrameHeader, _ payload: RawSpan) {
        guard header.length == 4 else { return fail(HTTP2ErrorCode.frameSizeError, "RST_STREAM") }
        guard isKnown(header.streamID) else { return fail(HTTP2ErrorCode.protocolError, "RST_STREAM of an idle stream") }
        guard let slot = index[header.streamID] else { return }
        // Clients end watches and lease renewals this way. Waiting for a response first makes it as slow as any other call.
        guard withStream(slot, { $0.headSent }) || resets.tryConsume() else {
            return fail(HTTP2ErrorCode.enhanceYourCalm, "too many streams were reset")
        }
        close(slot, payload.word(at: 0))
    }

    private func handlePing(_ header: FrameHeader, _ payload: RawSpan) {
        guard header.streamID == 0 else { return fail(HTTP2ErrorCode.protocolError, "PING on a stream") }
        guard header.length == 8 else { return fail(HTTP2ErrorCode.frameSizeError, "PING") }
        if header.has(FrameHeader.acknowledge) { return unsafe owner.pingAcknowledged() }
        guard countAcknowledgement() else { return }
        control.append(addingCapacity: FrameHeader.size + 8) { output in
            output.appendFrame(FrameHeader.Kind.ping, flags: FrameHeader.acknowledge, stream: 0, length: 8)
            output.append(payload)
        }
        unsafe owner.pingReceived()
    }

    private func countAcknowledgement() -> Bool {
        waitingAcknowledgements += 1
        if waitingAcknowledgements > limits.acknowledgementsMax { fail(HTTP2ErrorCode.enhanceYourCalm, "flood") }
        return !isFinished
    }

    private func handleSettings(_ header: FrameHeader, _ payload: RawSpan) {
        guard header.streamID == 0 else { return fail(HTTP2ErrorCode.protocolError, "SETTINGS on a stream") }
        if header.has(FrameHeader.acknowledge) {
            if header.length != 0 { fail(HTTP2ErrorCode.frameSizeError, "SETTINGS") }
            return
        }
        guard header.length % 6 == 0 else { return fail(HTTP2ErrorCode.frameSizeError, "SETTINGS") }
        guard header.length <= 6 * limits.settingsMax, settingsLimiter.tryConsume() else {
            return fail(HTTP2ErrorCode.enhanceYourCalm, "too many settings")
        }
        for at in stride(from: 0, to: header.length, by: 6) {
            let value = payload.word(at: at + 2)
            switch Int(payload[byte: at]) << 8 | Int(payload[byte: at + 1]) {
            case 1: responseHeaders.setPeerTableSize(value)
            case 2 where value > 1: return fail(HTTP2ErrorCode.protocolError, "ENABLE_PUSH")
            case 4:
                guard value <= UInt32(Int32.max) else { return fail(HTTP2ErrorCode.flowControlError, "INITIAL_WINDOW_SIZE") }
                pendingWindowChange += Int(value) - peerStreamWindow
                peerStreamWindow = Int(value)
            case 5 where value < 16_384 || value > 16_777_215: return fail(HTTP2ErrorCode.protocolError, "MAX_FRAME_SIZE")
            default: break
            }
        }
        reading.hasReceivedSettings = true
        guard countAcknowledgement() else { return }
        control.append(addingCapacity: FrameHeader.size) { output in
            output.appendFrame(FrameHeader.Kind.settings, flags: FrameHeader.acknowledge, stream: 0, length: 0)
        }
    }

    /// Applies a changed INITIAL_WINDOW_SIZE to every open stream. That is expensive, so several changes are applied together.
    private func applyWindowChange() {
        let change = pendingWindowChange
        pendingWindowChange = 0
        if isFinished { return }
        for slot in unsafe 0..<streams.slotCount {
            let stream = unsafe streams.pointer(slot)
            guard unsafe stream.pointee.isOpen else { continue }
            unsafe stream.pointee.sendWindow += change
            guard unsafe stream.pointee.sendWindow <= Int(Int32.max) else {
                return fail(HTTP2ErrorCode.flowControlError, "INITIAL_WINDOW_SIZE")
            }
            if unsafe stream.pointee.queuedBytes > 0 { unsafe schedule(slot, stream) }
        }
    }
}
