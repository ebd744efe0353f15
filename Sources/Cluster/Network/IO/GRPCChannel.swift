// A gRPC connection to one server, for calls that must know at once whether the server is there. `Client` alone waits for a connection
// until the deadline, backs off between attempts, and reports its last connection error however old that is. So a client that has failed
// is replaced instead of waited for, and a connection failure always comes from an attempt that began after the call did.

import CoveyClient
import Glibc
import Inventory
import Linux
import Primitives
import Protobuf
import Transport

package final class GRPCChannel: Sendable {
    package enum Failure: Error, CustomStringConvertible {
        /// Nothing listens on the port. The request was not sent.
        case refused(String)
        /// The server runs, but one side has rejected the other's certificate. The request was not sent.
        case handshakeFailed(String)
        /// No connection for another reason. The request was not sent.
        case notConnected(String)
        /// The request may have been executed.
        case timeout
        /// The server's error, or `unavailable` if the connection was lost.
        case status(ClientError)

        /// The client library words connection failures exactly as Go's gRPC does, and has no other way to distinguish them.
        fileprivate init(connectionError text: String) {
            if text.contains(ConnectionErrorText.refused) {
                self = .refused(text)
            } else {
                self = text.contains(ConnectionErrorText.handshakeFailed) ? .handshakeFailed(text) : .notConnected(text)
            }
        }

        package var description: String {
            switch self {
            case .refused(let reason), .handshakeFailed(let reason), .notConnected(let reason): reason
            case .timeout: "context deadline exceeded"
            case .status(let error): error.message
            }
        }
    }

    private struct Connection {
        var client: Client
        var created: UInt64
        var stamp: [[Int64]]
    }

    private static let messageBytesMax = 16 << 20

    private let address: String
    private let port: Int
    private let credentials: TLSCredentials
    private let configuration: ClientConfiguration
    private let connection = Mutex<Connection?>(nil)

    /// `serverName` is the name that the server's certificate must have; if empty, the address. `isProbe` is for a connector's checks.
    package init(
        address: String, port: Int, serverName: String = "", isProbe: Bool = false, credentials: TLSCredentials,
        login: (user: String, password: String)? = nil
    ) {
        let endpoint = "\(credentials.isPlaintext ? "http" : "https")://\(AddressText.inURL(address)):\(port)"
        var configuration = ClientConfiguration(endpoints: [endpoint], timeout: .seconds(5))
        configuration.tls = credentials.tls
        configuration.tls?.serverName = serverName
        if isProbe { configuration.tls?.indicatedName = VerifiedClientCertificate.probeServerName }
        configuration.credentials = login.map { .init(user: $0.user, password: $0.password) }
        configuration.checksHealth = false
        configuration.connectTimeout = .seconds(3)
        // A name may have several addresses, and the first one's refusal must not be reported while the next one is being tried.
        configuration.connectionWait = .milliseconds(AddressText.isIP(address) ? 20 : 500)
        (configuration.sendBytesMax, configuration.receiveBytesMax) = (Self.messageBytesMax, Self.messageBytesMax)
        (self.address, self.port, self.credentials, self.configuration) = (address, port, credentials, configuration)
    }

    /// Closes the connection once its calls have ended. A later call opens a new one.
    package func close() { connection.withLock { $0 = nil } }

    /// Sends the request at most once.
    package func call<Request: WireMessage, Response: WireMessage>(
        _ method: MethodDescriptor, _ request: Request, until deadline: ContinuousClock.Instant, requireLeader: Bool = false
    ) async throws(Failure) -> Response {
        let start = Clock.monotonic()
        while true {
            let used = try currentConnection()
            // Only a call without a deadline ends after `connectionWait`, so the deadline is enforced by cancellation.
            let options = CallOptions(deadline: .never, requireLeader: requireLeader, isSafe: false)
            let result = await Self.cancelling(at: deadline) { [client = used.client] () -> Result<Response, ClientError> in
                do throws(ClientError) { return .success(try await client.unary(method, request, options)) } catch {
                    return .failure(error)
                }
            }
            let error: ClientError
            switch result {
            case .success(let response): return response
            case .failure(let failure): error = failure
            }
            if error.code == .deadlineExceeded || error.isCancelled && (error.endpoint.isEmpty || deadline.hasPassed) {
                discard(used)
                throw .timeout
            }
            guard error.code == .unavailable, error.endpoint.isEmpty else { throw .status(error) }
            if error.message != ConnectionErrorText.stillConnecting {
                discard(used)
                if used.created >= start {
                    throw Failure(connectionError: error.message)
                }
            }
            if deadline.hasPassed { throw .timeout }
        }
    }

    /// Whether a TCP connection can be opened, which distinguishes a busy or hung server from an unreachable one.
    package func acceptsConnections() async -> Bool {
        await runBlocking { [address, port] in
            bestEffort { Glibc.close(try Socket.open(address, port, timeout: 400_000_000)) } != nil
        }
    }

    /// Reconnects when the certificates have changed, because a connection keeps the identity of its handshake.
    private func currentConnection() throws(Failure) -> Connection {
        let stamp = credentials.stamp
        let result = connection.withLock { connection -> Result<Connection, Failure> in
            if let open = connection, open.stamp == stamp { return .success(open) }
            do throws(ClientError) {
                let new = Connection(client: try Client(configuration), created: Clock.monotonic(), stamp: stamp)
                connection = new
                return .success(new)
            } catch {
                // Like a server, it goes on with what it has loaded. The host's checks report the files, and need this connection.
                return connection.map { .success($0) } ?? .failure(.notConnected(error.message))
            }
        }
        return try result.get()
    }

    /// The client closes itself when its last call has ended.
    private func discard(_ used: Connection) { connection.withLock { if $0?.client === used.client { $0 = nil } } }

    private static func cancelling<Value: Sendable>(at deadline: ContinuousClock.Instant, _ body: @escaping @Sendable () async -> Value)
        async -> Value
    {
        let work = Task { await body() }
        let timer = Task {
            // The sleep is cancelled when the work has ended.
            try? await Task.sleep(until: deadline)
            work.cancel()
        }
        defer { timer.cancel() }
        return await work.value
    }
}

extension ContinuousClock.Instant {
    package static func after(_ duration: Duration) -> Self { now + duration }
    var hasPassed: Bool { self <= .now }
}
