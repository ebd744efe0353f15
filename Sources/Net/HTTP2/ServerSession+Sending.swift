// Produces outgoing frames. Connection-level frames go first; then streams are served round robin, one DATA frame each. A unary response
// that fits the flow-control windows is written directly into the output in one step: headers, body and trailers.

import Primitives

extension ServerSession {
    // MARK: Responses

    /// Starts or continues a response. Must be called after `outbound` or `trailers` has changed. `head` is used if no head has been sent
    /// yet.
    package func respond(_ slot: Int, head: ResponseHead) {
        let stream = unsafe streams.pointer(slot)
        unsafe count(stream)
        if unsafe !stream.pointee.headSent {
            unsafe stream.pointee.headSent = true
            if head.isGRPC {
                unsafe stream.pointee.pendingHead = .grpc
            } else {
                unsafe stream.pointee.pendingHead = .block
                unsafe head.appendBlock(to: &stream.pointee.headBlock)
            }
        }
        unsafe schedule(slot, stream)
    }

    /// Like `respond`, with the head of a successful gRPC response.
    package func respondGRPC(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        unsafe count(stream)
        if unsafe !stream.pointee.headSent {
            unsafe stream.pointee.headSent = true
            unsafe stream.pointee.pendingHead = .grpc
        }
        unsafe schedule(slot, stream)
    }

    /// Sends a response that consists only of a head and ends the stream. gRPC calls this form "Trailers-Only".
    package func respondHeadOnly(_ slot: Int, head: ResponseHead) {
        let stream = unsafe streams.pointer(slot)
        unsafe stream.pointee.headSent = true
        unsafe stream.pointee.pendingHead = .onlyBlock
        unsafe head.appendBlock(to: &stream.pointee.headBlock)
        unsafe schedule(slot, stream)
    }

    /// Accounts for the stream's queued data without scheduling it for sending.
    package func keepQueued(_ slot: Int) { unsafe count(streams.pointer(slot)) }

    /// Adds the bytes that the owner has newly queued to the session's `queuedBytes`.
    @inline(__always)
    private func count(_ stream: UnsafeMutablePointer<ServerStream>) {
        unsafe count(stream.pointee.queuedBytes - stream.pointee.counted, of: stream)
    }

    @inline(__always)
    func count(_ bytes: Int, of stream: UnsafeMutablePointer<ServerStream>) {
        unsafe stream.pointee.counted += bytes
        queuedBytes += bytes
        if unsafe stream.pointee.isStreaming { streamingBytes += bytes }
    }

    /// Adds the stream to the send queue, unless it is already queued.
    @inline(__always)
    func schedule(_ slot: Int, _ stream: UnsafeMutablePointer<ServerStream>) {
        if unsafe stream.pointee.sendQueue == .notQueued { unsafe readyToSend.append(slot, .readyToSend, &streams) }
    }

    /// Requests a `canSendMore` callback. If the queue is already at or below the low watermark, it comes during the next `send`.
    package func requestWritable(_ slot: Int) {
        let stream = unsafe streams.pointer(slot)
        if unsafe stream.pointee.queuedBytes <= limits.lowWater {
            unsafe drainedStreams.append((slot, stream.pointee.serial))
            // Nothing empties the list while the peer does not read, so drop repeated requests and those of closed streams.
            guard drainedStreams.count > 2 * slotCount else { return }
            var seen: Set<Int> = []
            drainedStreams = drainedStreams.filter { isCurrent($0.slot, $0.serial) && seen.insert($0.slot).inserted }
        } else {
            unsafe stream.pointee.wantsWritable = true
        }
    }

    private func notifyDrainedStreams() {
        let waiting = drainedStreams
        drainedStreams.removeAll(keepingCapacity: true)
        for (slot, serial) in waiting where isCurrent(slot, serial) { unsafe owner.canSendMore(slot) }
    }

    // MARK: Output

    /// Appends more output until there is none left or `output` contains `limit` bytes.
    package func send(into output: inout [UInt8], limit: Int) {
        if !control.isEmpty {
            output.append(contentsOf: control)
            control.removeAll(keepingCapacity: control.capacity <= 4096)
            waitingAcknowledgements = 0
        }
        while output.count < limit && !isFinished {
            if sendWindow > 0 && !blockedOnConnection.isEmpty {
                let slot = Int(blockedOnConnection.first)
                unsafe blockedOnConnection.remove(slot, &streams)
                serve(slot, &output)
            } else if !readyToSend.isEmpty {
                let slot = Int(readyToSend.first)
                unsafe readyToSend.remove(slot, &streams)
                serve(slot, &output)
            } else {
                break
            }
        }
        if !drainedStreams.isEmpty { notifyDrainedStreams() }
    }

    /// The maximum size of the frame headers, response head and trailers around one DATA payload.
    private static let overheadBytes = 3 * FrameHeader.size + 2 * GRPCResponseHeaderEncoder.bytesMax

    /// Serves one stream: sends its head if necessary, one DATA frame, and the trailers if that was the end of the body.
    @inline(__always)
    private func serve(_ slot: Int, _ output: inout [UInt8]) {
        let stream = unsafe streams.pointer(slot)
        guard unsafe stream.pointee.headSent else { return }
        sendCount &+= 1
        if unsafe stream.pointee.pendingHead == .block || stream.pointee.pendingHead == .onlyBlock {
            if unsafe sendBlock(stream, &output) { return unsafe responseSent(slot, stream, &output) }
        }
        let start = unsafe stream.pointee.outboundStart
        let waiting = unsafe stream.pointee.queuedBytes
        let count = unsafe max(0, min(waiting, stream.pointee.sendWindow, sendWindow, FrameHeader.payloadMax))
        let end: StreamEnding = if count < waiting { .open } else { unsafe StreamEnding(stream.pointee.trailers) }
        let needsHead = unsafe stream.pointee.pendingHead == .grpc
        unsafe stream.pointee.pendingHead = .none
        let id = unsafe stream.pointee.streamID
        unsafe stream.pointee.outbound.withUnsafeBytes { bytes in
            let chunk = unsafe UnsafeRawBufferPointer(rebasing: bytes[start..<start + count]).bytes
            output.append(addingCapacity: count + ServerSession.overheadBytes) { output in
                if needsHead {
                    output.appendFrame(
                        FrameHeader.Kind.headers, flags: FrameHeader.endHeaders, stream: id, length: responseHeaders.headBytes)
                    responseHeaders.appendHead(to: &output)
                }
                if count > 0 || end == .body {
                    output.appendFrame(
                        FrameHeader.Kind.data, flags: end == .body ? FrameHeader.endStream : 0, stream: id, length: count)
                    output.append(chunk)
                }
                if end == .ok {
                    output.appendFrame(
                        FrameHeader.Kind.headers, flags: FrameHeader.endHeaders | FrameHeader.endStream, stream: id,
                        length: responseHeaders.trailerBytes)
                    responseHeaders.appendTrailers(to: &output)
                }
            }
        }
        unsafe sent(count, of: waiting, slot, stream)
        switch end {
        case .open: break
        case .status:
            unsafe sendStatus(stream, &output)
            unsafe responseSent(slot, stream, &output)
        case .body, .ok: unsafe responseSent(slot, stream, &output)
        }
    }

    /// How the stream ends after its queued body bytes have been sent.
    private enum StreamEnding {
        /// More data may come.
        case open
        case ok
        case status
        /// The last DATA frame ends the stream; there are no trailers.
        case body

        @inline(__always)
        init(_ trailers: borrowing ServerStream.Trailers?) {
            switch trailers {
            case nil: self = .open
            case .some(.ok): self = .ok
            case .some(.status): self = .status
            case .some(.none): self = .body
            }
        }
    }

    /// Updates the counters after a DATA frame, and requeues the stream if it has more to send.
    @inline(__always)
    private func sent(_ count: Int, of waiting: Int, _ slot: Int, _ stream: UnsafeMutablePointer<ServerStream>) {
        if count > 0 {
            unsafe stream.pointee.sendWindow -= count
            sendWindow -= count
            unsafe stream.pointee.outboundStart += count
            unsafe self.count(-count, of: stream)
            if unsafe stream.pointee.wantsWritable && waiting - count <= limits.lowWater {
                unsafe stream.pointee.wantsWritable = false
                unsafe drainedStreams.append((slot, stream.pointee.serial))
            }
        }
        if count == waiting {
            if waiting > 0 { unsafe empty(stream) }
            return
        }
        unsafe stream.pointee.outbound.dropSentPrefix(&stream.pointee.outboundStart)
        // If the stream's window is exhausted, a WINDOW_UPDATE will requeue it.
        guard unsafe stream.pointee.sendWindow > 0 else { return }
        if sendWindow > 0 {
            unsafe readyToSend.append(slot, .readyToSend, &streams)
        } else {
            unsafe blockedOnConnection.append(slot, .blockedOnConnection, &streams)
        }
    }

    /// Called when the queue has drained. The stream keeps a small buffer; a large one is returned to the shared pool.
    @inline(__always)
    private func empty(_ stream: UnsafeMutablePointer<ServerStream>) {
        if unsafe stream.pointee.outbound.capacity < ResponseBufferPool.bufferBytes.lowerBound {
            unsafe stream.pointee.outbound.removeAll(keepingCapacity: true)
        } else {
            unsafe bufferPool.recycle(&stream.pointee.outbound)
        }
        unsafe stream.pointee.outboundStart = 0
    }

    /// Sends the encoded head. Returns true if that is the whole response.
    private func sendBlock(_ stream: UnsafeMutablePointer<ServerStream>, _ output: inout [UInt8]) -> Bool {
        let isAll = unsafe stream.pointee.pendingHead == .onlyBlock
        unsafe stream.pointee.pendingHead = .none
        unsafe responseHeaders.begin(&stream.pointee.headBlock)
        unsafe output.appendHeaders(stream.pointee.headBlock, stream: stream.pointee.streamID, endsStream: isAll)
        unsafe stream.pointee.headBlock.removeAll(keepingCapacity: stream.pointee.headBlock.capacity <= 4096)
        return isAll
    }

    private func sendStatus(_ stream: UnsafeMutablePointer<ServerStream>, _ output: inout [UInt8]) {
        guard case .status(let code, let message)? = unsafe stream.pointee.trailers else { return }
        var block: [UInt8] = []
        ResponseHead.trailers(code: code, message: message).appendBlock(to: &block)
        responseHeaders.begin(&block)
        unsafe output.appendHeaders(block, stream: stream.pointee.streamID, endsStream: true)
    }

    /// Called when a response has been sent completely. If the peer is still sending its request, the stream is reset with NO_ERROR,
    /// because it would otherwise stay half open.
    @inline(__always)
    private func responseSent(_ slot: Int, _ stream: UnsafeMutablePointer<ServerStream>, _ output: inout [UInt8]) {
        if unsafe !stream.pointee.remoteEnded {
            unsafe output.appendFrame(
                FrameHeader.Kind.reset, stream: stream.pointee.streamID, word: HTTP2ErrorCode.noError)
        }
        close(slot, HTTP2ErrorCode.noError)
    }
}
