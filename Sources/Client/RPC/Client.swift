// CoveyClient is a client for etcd-compatible clusters, and the only module whose `public` API other projects use.
//
// It has three layers, and each can be used by itself:
//
//   1. the high-level API:        client.put("a", "1"), client.watch(prefix: "app/"), lease, lock, election, snapshot
//                                 (public; Client+KV.swift, Watch.swift, Lease.swift, ...)
//   2. every RPC, typed, raw:     client.kv.range(RangeRequest(key: k)) -> RangeResponse
//                                 (package; Services.swift; messages exactly as on the wire)
//   3. any method by descriptor:  client.unary(RPC.KV.put, request), client.open(RPC.Watch.watch)  (package; this file)
//
// Layer 2 in an example, as `covey ctl` uses it:
//
//     var configuration = ClientConfiguration(endpoints: ["127.0.0.1:2379"], timeout: nil)
//     configuration.connectTimeout = .seconds(2)                    // --dial-timeout
//     configuration.credentials = .init(user: "root", password: p)  // --user; or configuration.token
//     configuration.tls = .init(trustedCA: ca, certificate: cert, key: key)
//     let client = try Client(configuration)                        // throws: unusable certificates
//     defer { client.close() }
//     try await client.authenticate()      // optional: separates login failures from call failures (ctl's exit code 2)
//
//     let options = CallOptions(deadline: .after(.seconds(5)))      // --command-timeout, shared by several calls
//     do {
//         let response = try await client.kv.range(RangeRequest(key: k, rangeEnd: e), options)
//         response.header?.revision; response.kvs
//     } catch {                             // typed: ClientError
//         error.status                      // GRPCStatus: code and exact text
//         "\(error)"                        // as etcd's own clients print it: `etcdserver: permission denied`,
//                                           // `context deadline exceeded`, `rpc error: code = Unavailable desc = ...`
//         error.detail                      // "connection error: ... connect: connection refused"
//     }
//     var pinned = options; pinned.endpoint = "10.0.0.1:2379"       // only this endpoint, configured or not
//     try await client.maintenance.status(StatusRequest(), pinned)
//     options.requireLeader, options.isSafe                         // hasleader metadata; override of the retry rules
//
//     let stream = client.watches.open()                            // bidirectional; server streams likewise
//     try await stream.send(WatchRequest(requestUnion: .createRequest(create)))
//     while let response = try await stream.next() { ... }          // nil: ended with OK
//     for try await chunk in client.maintenance.snapshot(SnapshotRequest(), pinned) { ... }

import GRPC
import Linux
import Primitives
import Protobuf

/// A client for a Covey cluster, or for any other cluster that serves etcd's API.
///
///     let client = try Client(ClientConfiguration(endpoints: ["127.0.0.1:2379"]))
///     try await client.put("greeting", "hello")
///     if let pair = try await client.get("greeting") {
///         print(pair.value.text, "since revision", pair.modRevision)
///     }
///     client.close()
///
/// One client is enough for a whole process, and any number of tasks may use it concurrently. It keeps one connection per endpoint,
/// balances calls across them, and avoids endpoints that fail. It connects on the first call.
public final class Client: Sendable {
    /// The configuration that the client was created with. ``setEndpoints(_:)`` does not change it.
    public let configuration: ClientConfiguration
    let transport: ClientTransport
    private let tokens: AuthTokenCache

    /// Creates a client without connecting. Throws only for local problems, such as unreadable certificates or an empty endpoint list.
    public init(_ configuration: ClientConfiguration) throws(ClientError) {
        guard !configuration.endpoints.isEmpty else {
            throw ClientError(code: .invalidArgument, message: "etcdclient: no available endpoints")
        }
        self.configuration = configuration
        let transport = try ClientTransport(configuration)
        self.transport = transport
        guard let credentials = configuration.credentials else {
            tokens = AuthTokenCache(fixed: configuration.token, ask: nil)
            return
        }
        tokens = AuthTokenCache(fixed: configuration.token) { [weak transport] in
            guard let transport else { return .failure(.closed) }
            // Renewals of leases wait for the login.
            return await HedgedCall(endpoints: transport.configuration.endpoints.count, delay: .seconds(1)).run {
                await Client.logIn(credentials, transport)
            }
        }
    }

    deinit { transport.close() }

    /// Ends every call and stream, and closes the connections. Later calls fail.
    public func close() { transport.close() }

    /// Replaces the endpoints, for example after a change of membership.
    public func setEndpoints(_ endpoints: [String]) {
        invariant(!endpoints.isEmpty, "a client needs an endpoint")
        transport.setEndpoints(endpoints)
    }

    /// Logs in now instead of with the first call. Clients without credentials need not do this. Returns false when the cluster has
    /// authentication switched off; calls then work as if there were no credentials.
    @discardableResult
    public func authenticate(timeout: Duration? = nil) async throws(ClientError) -> Bool {
        try await token(.after(timeout ?? configuration.timeout)) != nil || !tokens.canAuthenticate
    }

    // MARK: Any method

    /// Makes a unary call, and retries it where `RetryPolicy` allows.
    package func unary<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ request: Request, _ options: CallOptions = CallOptions()
    ) async throws(ClientError) -> Response {
        let message = try framed(request)
        let deadline = options.deadline ?? (RetryPolicy.hasNoDefaultTimeout(method) ? .never : .after(configuration.timeout))
        let isSafe = options.isSafe ?? RetryPolicy.isSafe(method, request)
        let endpoints = options.endpoint == nil ? configuration.endpoints.count : 1
        var avoiding: Int?
        var authentications = 0
        var attempt = 1
        var lastFailure = ""
        while true {
            let token = try await self.token(deadline)
            var call = self.request(method, token, options)
            call.message = message
            call.deadline = deadline
            call.avoiding = avoiding
            let (result, response) = await transport.unary(call)
            if result.status.isOK { return try decode(response, result) }
            var error = result.error
            if error.detail.isEmpty { error.detail = lastFailure }
            switch RetryPolicy.decide(result, isSafe: isSafe, hasCredentials: tokens.canAuthenticate, endpoints: endpoints) {
            case .fail: throw error
            case .authenticate:
                authentications += 1
                guard authentications <= RetryPolicy.authenticationsMax else { throw error }
                tokens.invalidate(token)
            case .retry:
                attempt += 1
                guard attempt <= RetryPolicy.attemptsMax else { throw error }
                lastFailure = error.description
                avoiding = result.link
                try await pause(before: attempt, deadline, lastFailure)
            }
        }
    }

    /// Opens a bidirectional stream. Streams are not retried; the caller decides what to do when one ends.
    package func open<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ options: CallOptions = CallOptions()
    ) -> MessageStream<Request, Response> {
        MessageStream(self, method, options, only: nil)
    }

    /// Opens a server-streaming call: one request, many responses.
    package func open<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ request: Request, _ options: CallOptions = CallOptions()
    ) -> MessageStream<Request, Response> {
        MessageStream(self, method, options, only: request)
    }

    // MARK: Parts of a call

    func framed(_ request: some WireMessage) throws(ClientError) -> [UInt8] {
        var bytes: [UInt8] = []
        let start = GRPCFraming.reserveHeader(in: &bytes)
        request.append(to: &bytes)
        let size = bytes.count - GRPCFraming.headerSize
        guard size <= configuration.sendBytesMax else {
            let text = "trying to send message larger than max (\(size) vs. \(configuration.sendBytesMax))"
            throw ClientError(code: .resourceExhausted, message: text)
        }
        GRPCFraming.setLength(headerAt: start, in: &bytes)
        return bytes
    }

    private func decode<Response: WireMessage>(_ response: [UInt8], _ result: CallResult) throws(ClientError) -> Response {
        do {
            return try Response(decoding: response)
        } catch {
            let text = "grpc: failed to unmarshal the received message: \(error)"
            throw ClientError(code: .internal, message: text, endpoint: result.endpoint)
        }
    }

    func request(_ method: MethodDescriptor, _ token: String?, _ options: CallOptions) -> CallRequest {
        var call = CallRequest(path: method.path)
        call.endpoint = options.endpoint
        call.metadata.append(("client-api-version", Array("3.5".utf8)))
        if let token { call.metadata.append(("token", Array(token.utf8))) }
        if options.requireLeader { call.metadata.append(("hasleader", Array("true".utf8))) }
        return call
    }

    func token(_ deadline: Deadline) async throws(ClientError) -> String? {
        do { return try await tokens.token(deadline) } catch var error {
            // The login outlasts the call that waits for it, so it has not reported its cause yet.
            if error == .deadlineExceeded { error.detail = await transport.lastConnectionError() }
            throw error
        }
    }

    func discard(_ token: String?) { tokens.invalidate(token) }

    /// Whether a stream has failed only because of its token, so that a new stream will have another one.
    package func logsInAgain(after error: ClientError) -> Bool { tokens.canAuthenticate && RetryPolicy.needsNewToken(error.status) }

    private func pause(before attempt: Int, _ deadline: Deadline, _ failure: String) async throws(ClientError) {
        let pause = RetryPolicy.backoff(beforeAttempt: attempt, endpoints: configuration.endpoints.count)
        guard pause > .zero else { return }
        guard pause.nanoseconds < deadline.remaining else {
            var error = ClientError.deadlineExceeded
            error.detail = failure
            throw error
        }
        do {
            try await Task.sleep(for: pause)
        } catch {
            throw .cancelled
        }
    }

    // MARK: Logging in

    private static func logIn(_ credentials: ClientConfiguration.Credentials, _ transport: ClientTransport) async
        -> AuthTokenCache.TokenResult
    {
        var message: [UInt8] = []
        let start = GRPCFraming.reserveHeader(in: &message)
        AuthenticateRequest(name: ByteString(credentials.user), password: ByteString(credentials.password)).append(to: &message)
        GRPCFraming.setLength(headerAt: start, in: &message)
        let deadline = Deadline.after(transport.configuration.timeout ?? transport.configuration.connectionWait)
        var call = CallRequest(path: RPC.Auth.authenticate.path, message: message)
        call.deadline = deadline
        for attempt in 2... {
            let (result, response) = await transport.unary(call)
            if result.status.isOK {
                // A response that cannot be decoded is treated as one without a token.
                let token = (try? AuthenticateResponse(decoding: response))?.token ?? ""
                return token.isEmpty ? .failure(ClientError(code: .internal, message: "no token in the response")) : .success(token)
            }
            if result.status == EtcdError.authNotEnabled { return .success(nil) }
            let endpoints = transport.configuration.endpoints.count
            // Some releases of etcd refuse with UNAVAILABLE, but a learner accepts no login until it is promoted.
            if endpoints == 1, result.status.message.hasSuffix("not supported for learner") { return .failure(result.error) }
            guard RetryPolicy.decide(result, isSafe: true, hasCredentials: false, endpoints: endpoints) == .retry,
                attempt <= RetryPolicy.attemptsMax
            else { return .failure(result.error) }
            call.avoiding = result.link
            let pause = RetryPolicy.backoff(beforeAttempt: attempt, endpoints: endpoints)
            guard pause.nanoseconds < deadline.remaining else { return .failure(result.error) }
            // The next call notices a cancellation.
            try? await Task.sleep(for: pause)
        }
        return .failure(.closed)
    }
}

/// Per-call options for the low-level RPC methods, such as `client.kv.range`.
package struct CallOptions: Sendable {
    /// The call's deadline. If nil, unary calls use the client's default timeout, and streams have none.
    package var deadline: Deadline?
    /// Pins the call to this endpoint, which need not be in the client's configuration.
    package var endpoint: String?
    /// Fail the call on members that have no leader.
    package var requireLeader = false
    /// Whether the call is idempotent, and so may be retried even if it took effect. Nil derives this from the method and the request.
    package var isSafe: Bool?

    package init(deadline: Deadline? = nil, endpoint: String? = nil, requireLeader: Bool = false, isSafe: Bool? = nil) {
        self.deadline = deadline
        self.endpoint = endpoint
        self.requireLeader = requireLeader
        self.isSafe = isSafe
    }
}
