// A gRPC stream of protobuf messages. Releasing this object cancels the stream. If the server refuses its token, the
// client discards the token, so that the next stream logs in again.

import Linux
import Primitives
import Protobuf

package final class MessageStream<Request: WireMessage, Response: WireMessage>: Sendable {
    private enum Phase: Sendable {
        /// Not opened yet. The first read or write obtains the token and opens the stream.
        case notOpened
        case open(AsyncStreamBridge)
        case failed(ClientError)
    }

    // Keeps the client open while the stream is in use.
    private let client: Client
    private let method: MethodDescriptor
    private let options: CallOptions
    private let singleRequest: Request?
    private let phase = Mutex(Phase.notOpened)
    private let token = Mutex<String?>(nil)

    init(_ client: Client, _ method: MethodDescriptor, _ options: CallOptions, only: Request?) {
        self.client = client
        self.method = method
        self.options = options
        self.singleRequest = only
    }

    deinit { cancel() }

    /// The next message; nil after the last one of a successful call. Cancelling the task ends the stream.
    package func next() async throws(ClientError) -> Response? {
        let bytes: [UInt8]?
        do throws(ClientError) { bytes = try await pipe().next() } catch { throw noting(error) }
        guard let bytes else { return nil }
        do {
            return try Response(decoding: bytes)
        } catch {
            cancel()
            let text = "grpc: failed to unmarshal the received message: \(error)"
            throw ClientError(code: .internal, message: text)
        }
    }

    /// Queues a message, and waits while the send queue is full.
    package func send(_ request: Request) async throws(ClientError) {
        do throws(ClientError) { try await pipe().send(client.framed(request)) } catch { throw noting(error) }
    }

    /// Discards the stream's token if `error` refuses it. Errors that arrive inside a response must be passed in by the caller.
    package func noting(_ error: ClientError) -> ClientError {
        if client.logsInAgain(after: error) { client.discard(token.withLock { $0 }) }
        return error
    }

    /// Half-closes the stream: no more requests follow. Responses can still arrive.
    package func finishSending() async throws(ClientError) { try await pipe().finishSending() }

    package func cancel() {
        let open = phase.withLock { phase -> AsyncStreamBridge? in
            if case .open(let pipe) = phase { return pipe }
            if case .notOpened = phase { phase = .failed(.cancelled) }
            return nil
        }
        open?.cancel()
    }

    private func pipe() async throws(ClientError) -> AsyncStreamBridge {
        if let open = try current() { return open }
        let deadline = options.deadline ?? .never
        let token = try await client.token(deadline)
        var call = client.request(method, token, options)
        call.deadline = deadline
        if let singleRequest { call.message = try client.framed(singleRequest) }
        let opened = phase.withLock { [transport = client.transport] phase -> Result<AsyncStreamBridge, ClientError> in
            switch phase {
            case .open(let pipe): return .success(pipe)
            case .failed(let error): return .failure(error)
            case .notOpened:
                let pipe = transport.open(call)
                phase = .open(pipe)
                self.token.withLock { $0 = token }
                return .success(pipe)
            }
        }
        return try opened.get()
    }

    private func current() throws(ClientError) -> AsyncStreamBridge? {
        switch phase.withLock({ $0 }) {
        case .notOpened: return nil
        case .open(let pipe): return pipe
        case .failed(let error): throw error
        }
    }
}

extension MessageStream: AsyncSequence {
    package struct Iterator: AsyncIteratorProtocol {
        let stream: MessageStream

        package func next(isolation actor: isolated (any Actor)?) async throws(ClientError) -> Response? {
            try await stream.next()
        }
    }

    package func makeAsyncIterator() -> Iterator { Iterator(stream: self) }
}
