// Connects a stream on the loop with the tasks that read and write it. Both directions are bounded: a stream that is not read is
// paused, so that the server stops sending, and a writer that is faster than the server has to wait.

import GRPC
import Linux
import Primitives

final class AsyncStreamBridge: Sendable {
    /// Watermarks for unread bytes: the stream is paused above the high one and resumed below the low one.
    static let receiveHighWater = 256 * 1024
    static let receiveLowWater = 64 * 1024
    /// Writers are suspended while more than this many bytes wait to be sent.
    static let sendHighWater = 256 * 1024

    typealias Reader = CheckedContinuation<Result<[UInt8]?, ClientError>, Never>
    typealias Writer = CheckedContinuation<ClientError?, Never>

    private struct State: Sendable {
        var messages = Deque<[UInt8]>()
        var bytes = 0
        var isPaused = false
        var readers = Deque<Reader>()
        var writers: [Writer] = []
        /// Bytes that were submitted to the event loop, which has not processed them yet.
        var submittedBytes = 0
        /// Bytes in the send queue on the event loop.
        var queued = 0
        var result: CallResult?

        /// What readers get after the last message: nil for success, or the error. The property is nil while the stream is open.
        var end: Result<[UInt8]?, ClientError>? {
            result.map { $0.status.isOK ? .success(nil) : .failure($0.error) }
        }
    }

    let id: UInt64
    // The client's transport. Streams do not keep it open.
    private let transport: WeakReference<ClientTransport>
    private let state = Mutex(State())

    init(id: UInt64, transport: ClientTransport) {
        self.id = id
        self.transport = WeakReference(transport)
    }

    // MARK: Reading

    /// The next message; nil at the end. Cancelling the waiting task ends the stream.
    func next() async throws(ClientError) -> [UInt8]? {
        let got = await withTaskCancellationHandler {
            await withCheckedContinuation { (reader: Reader) in
                let (ready, resume) = state.withLock { state -> (Result<[UInt8]?, ClientError>?, Bool) in
                    if !state.messages.isEmpty {
                        let message = state.messages.removeFirst()
                        state.bytes -= message.count
                        guard state.isPaused && state.bytes <= Self.receiveLowWater else { return (.success(message), false) }
                        state.isPaused = false
                        return (.success(message), true)
                    }
                    if let end = state.end { return (end, false) }
                    state.readers.append(reader)
                    return (nil, false)
                }
                if resume { transport.value?.withCall(id) { [self] call in resumeReading(call) } }
                if let ready { reader.resume(returning: ready) }
            }
        } onCancel: {
            cancel()
        }
        return try got.get()
    }

    /// Runs on the loop. Resumes the stream, unless it has been paused again.
    private func resumeReading(_ call: PendingCall?) {
        if !state.withLock({ $0.isPaused }) { call?.setPaused(false) }
    }

    /// Buffers a received message for the reader. Runs on the event loop.
    fileprivate func received(_ bytes: RawSpan, _ call: PendingCall) {
        let message = [UInt8](bytes)
        let (reader, pause) = state.withLock { state -> (Reader?, Bool) in
            if !state.readers.isEmpty { return (state.readers.removeFirst(), false) }
            state.messages.append(message)
            state.bytes += message.count
            guard !state.isPaused && state.bytes > Self.receiveHighWater else { return (nil, false) }
            state.isPaused = true
            return (nil, true)
        }
        if pause { call.setPaused(true) }
        reader?.resume(returning: .success(message))
    }

    // MARK: Writing

    /// Queues a message, and waits while the send queue is above `sendHighWater`.
    func send(_ framed: [UInt8]) async throws(ClientError) {
        if let error = state.withLock({ Self.writeError($0) }) { throw error }
        state.withLock { $0.submittedBytes += framed.count }
        transport.value?.withCall(id) { [self] call in
            let queued = call?.send(framed) ?? 0
            state.withLock { $0.submittedBytes -= framed.count }
            setQueued(queued)
        }
        let error = await withTaskCancellationHandler {
            await withCheckedContinuation { (writer: Writer) in
                let (waits, error) = state.withLock { state -> (Bool, ClientError?) in
                    if state.result != nil { return (false, Self.writeError(state)) }
                    guard state.submittedBytes + state.queued > Self.sendHighWater else { return (false, nil) }
                    state.writers.append(writer)
                    return (true, nil)
                }
                if !waits { writer.resume(returning: error) }
            }
        } onCancel: {
            cancel()
        }
        if let error { throw error }
    }

    private static func writeError(_ state: State) -> ClientError? {
        guard let result = state.result else { return nil }
        return result.status.isOK ? ClientError(code: .internal, message: "the stream has ended") : result.error
    }

    func finishSending() { transport.value?.withCall(id) { $0?.finishSending() } }

    /// Updates the size of the send queue. Runs on the event loop.
    fileprivate func setQueued(_ bytes: Int) {
        let writers = state.withLock { state -> [Writer] in
            state.queued = bytes
            guard state.submittedBytes + bytes <= Self.sendHighWater else { return [] }
            defer { state.writers = [] }
            return state.writers
        }
        for writer in writers { writer.resume(returning: nil) }
    }

    // MARK: Closing

    func cancel() { transport.value?.cancel(id) }

    /// Called once when the call ends. Messages that have already arrived can still be read.
    func ended(_ result: CallResult) {
        let (readers, writers, error) = state.withLock { state -> ([Reader], [Writer], ClientError?) in
            state.result = result
            var readers: [Reader] = []
            while !state.readers.isEmpty { readers.append(state.readers.removeFirst()) }
            defer { state.writers = [] }
            return (readers, state.writers, Self.writeError(state))
        }
        let end: Result<[UInt8]?, ClientError> = result.status.isOK ? .success(nil) : .failure(result.error)
        for reader in readers { reader.resume(returning: end) }
        for writer in writers { writer.resume(returning: error) }
    }
}

/// The event loop's end of a `AsyncStreamBridge`.
final class StreamResponseSink: CallResponseSink {
    private let pipe: AsyncStreamBridge

    init(_ pipe: AsyncStreamBridge) { self.pipe = pipe }

    func message(_ bytes: RawSpan, of call: PendingCall) { pipe.received(bytes, call) }
    func sendQueueChanged(_ bytes: Int) { pipe.setQueued(bytes) }
    func ended(_ result: CallResult) { pipe.ended(result) }
}
