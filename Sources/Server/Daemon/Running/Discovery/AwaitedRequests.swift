// Lets async code make requests over the loop's HTTP client. A cancelled task stops waiting at once, whatever the loop does.

import HTTP1
import Linux
import Primitives
import Transport

final class AwaitedRequests: Sendable {
    struct Answer: Sendable, Equatable {
        var status: Int
        /// The value of `X-Etcd-Index`.
        var index: Int64?
        /// The URL to ask instead.
        var redirect: String?
        var body: Bytes
    }

    struct TooLong: Error, Equatable, CustomStringConvertible {
        var description: String { "the answer is longer than \(AwaitedRequests.bodyBytesMax) bytes" }
    }

    static let bodyBytesMax = 1 << 20

    private let mailbox: Mailbox
    private let client: LoopBound<HTTP1Client>

    /// Must be called on the loop's thread. The client is stopped together with this object.
    init(_ client: HTTP1Client) {
        mailbox = client.loop.mailbox
        self.client = LoopBound(client)
    }

    deinit { mailbox.post { [client] in client.value.stop() } }

    /// `form`: the body, encoded like a web form. `timeout`: for the whole request. Each request has its own connection, so that
    /// none is sent twice.
    func send(
        _ method: String, _ target: String, form: String? = nil, timeout: UInt64, to origin: HTTPOrigin
    ) async throws -> Answer {
        let wait = Wait()
        return try await withTaskCancellationHandler {
            try await withCheckedThrowingContinuation { continuation in
                guard wait.begin(continuation) else { return }
                mailbox.post { [client] in
                    var request = HTTP1ClientRequest(method, target, body: form.map { .bytes(Bytes($0.utf8)) } ?? .none)
                    if form != nil { request.fields.append("Content-Type", "application/x-www-form-urlencoded") }
                    request.timeout = timeout
                    request.usesPool = false
                    let collector = Collector(wait)
                    collector.call = client.value.send(request, to: origin, collector)
                }
            }
        } onCancel: {
            wait.end(.failure(HTTPClientError.stopped))
        }
    }

    /// Ends exactly once, with the first result.
    private final class Wait: Sendable {
        private enum State {
            case new, ended
            case waiting(CheckedContinuation<Answer, any Error>)
        }

        private let state = Mutex(State.new)

        /// False when it was already cancelled.
        func begin(_ continuation: CheckedContinuation<Answer, any Error>) -> Bool {
            let begun = state.withLock { state in
                guard case .new = state else { return false }
                state = .waiting(continuation)
                return true
            }
            if !begun { continuation.resume(throwing: HTTPClientError.stopped) }
            return begun
        }

        func end(_ result: Result<Answer, any Error>) {
            let continuation: CheckedContinuation<Answer, any Error>? = state.withLock { state in
                defer { state = .ended }
                if case .waiting(let continuation) = state { return continuation }
                return nil
            }
            continuation?.resume(with: result)
        }
    }

    private final class Collector: HTTP1ResponseHandler {
        weak var call: HTTP1ClientCall?
        private let wait: Wait
        private var answer = Answer(status: 0, index: nil, redirect: nil, body: [])

        init(_ wait: Wait) { self.wait = wait }

        func head(_ head: HTTPResponseHead) {
            answer.status = head.status
            answer.index = head.fields["x-etcd-index"].flatMap { Int64($0) }
            if [301, 302, 307, 308].contains(head.status) { answer.redirect = head.fields["location"] }
        }

        func body(_ bytes: RawSpan) {
            guard answer.body.count + bytes.byteCount <= AwaitedRequests.bodyBytesMax else {
                call?.cancel()
                return wait.end(.failure(TooLong()))
            }
            answer.body.append(bytes)
        }

        func ended() { wait.end(.success(answer)) }
        func failed(_ error: HTTPClientError) { wait.end(.failure(error)) }
    }
}
