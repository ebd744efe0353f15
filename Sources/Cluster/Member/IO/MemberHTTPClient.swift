// Fetches the HTTP pages of members and agents, such as /metrics. It uses TLS unless the credentials are plaintext. Callers await the
// responses; the connections belong to one event loop.

import Crypto
import HTTP1
import JSON
import Linux
import Primitives
import TLS
import Transport

// All fields are used on the loop's thread only; `send` gets there through the mailbox.
package final class MemberHTTPClient: @unchecked Sendable {
    package struct Response: Sendable, Equatable {
        package var status: Int
        package var body: [UInt8]
        /// The value of that header field.
        package var date = ""
        package var json: JSONValue? { try? JSONValue(parsing: body) }  // nil if the body is not JSON
    }

    private static let bodyBytesMax = 8 << 20

    private let loop: EventLoop
    private let mailbox: EventLoopMailbox
    private let credentials: TLSCredentials
    private let source: SourceAddress?
    private let serverName: String
    private var client: HTTP1Client?

    /// Fails when the certificates cannot be read.
    package convenience init(_ loop: EventLoop, _ credentials: TLSCredentials) throws(TLSError) {
        self.init(lazilyOn: loop, credentials)
        _ = try openClient()
    }

    /// Loads the certificates at the first request, because they may not exist yet. A peer port compares `source`, the local address,
    /// with the certificate. `serverName` is the name that the server's certificate must have; if empty, the host of each request.
    package init(lazilyOn loop: EventLoop, _ credentials: TLSCredentials, from source: SourceAddress? = nil, serverName: String = "") {
        self.source = source
        self.serverName = serverName
        self.loop = loop
        self.credentials = credentials
        mailbox = loop.mailbox
    }

    private func openClient() throws(TLSError) -> HTTP1Client {
        if let client { return client }
        var context: TLSContext?
        if !credentials.isPlaintext {
            var configuration = TLSConfiguration.client(
                trustedCA: credentials.trustedCA, certificate: credentials.certificate, key: credentials.key)
            configuration.applicationProtocols = ["http/1.1"]
            configuration.serverName = serverName
            context = try TLSContext(configuration)
        }
        var limits = HTTP1Client.Limits()
        limits.ownAddress = source
        let made = HTTP1Client(loop: loop, tls: context, resolver: DNSResolver(loop), limits: limits)
        client = made
        return made
    }

    /// `body`: nil for a GET request.
    package func send(
        _ host: String, _ port: Int, _ path: String, _ body: JSONValue? = nil, isTLS: Bool = true,
        timeoutSeconds: UInt64 = 3
    ) async -> Result<Response, HTTPClientError> {
        await withCheckedContinuation { continuation in
            mailbox.post { [self] in
                var request = HTTP1ClientRequest(
                    body == nil ? "GET" : "POST", path, body: body.map { .bytes(Array($0.text().utf8)) } ?? .none)
                request.timeout = timeoutSeconds * 1_000_000_000
                let origin = HTTPOrigin(isTLS: isTLS && !credentials.isPlaintext, host: host, port: String(port))
                do throws(TLSError) {
                    _ = try openClient().send(request, to: origin, ResponseCollector { continuation.resume(returning: $0) })
                } catch { continuation.resume(returning: .failure(.tls("\(error)"))) }
            }
        }
    }

    /// Closes all connections, so that later requests use the current certificates. No request may be in flight.
    package func resetConnections() async {
        await withCheckedContinuation { continuation in
            mailbox.post { [self] in
                client?.stop()
                client = nil
                continuation.resume()
            }
        }
    }

    /// Must be called on the loop. No request may be in flight, because it would never complete.
    package func stop() { client?.stop() }

    private final class ResponseCollector: HTTP1ResponseHandler {
        private var response = Response(status: 0, body: [])
        private var isTooLarge = false
        private let done: (Result<Response, HTTPClientError>) -> Void

        init(_ done: @escaping (Result<Response, HTTPClientError>) -> Void) { self.done = done }

        func head(_ head: HTTPResponseHead) {
            response.status = head.status
            response.date = head.fields["date"] ?? ""
        }

        func body(_ bytes: RawSpan) {
            isTooLarge = isTooLarge || response.body.count + bytes.byteCount > MemberHTTPClient.bodyBytesMax
            if !isTooLarge { response.body.append(bytes) }
        }
        func ended() { done(isTooLarge ? .failure(.connect("the response is too large")) : .success(response)) }
        func failed(_ error: HTTPClientError) { done(.failure(error)) }
    }
}
