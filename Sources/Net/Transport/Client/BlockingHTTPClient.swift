// A blocking HTTP client for one server, with one request at a time. It has its own event loop, which runs only during a request.

import HTTP1
import Linux
import Primitives
import TLS

package final class BlockingHTTPClient {
    package struct Response {
        package var status = 0
        package var fields = HTTPFields()
        package var body: [UInt8] = []
    }

    package let origin: HTTPOrigin
    private let loop: EventLoop
    private let client: HTTP1Client
    /// A request fails if no byte is sent or received for this many nanoseconds.
    private let inactivityTimeout: UInt64

    package init(_ origin: HTTPOrigin, trustedCA: String?, timeoutSeconds: UInt64 = 30) throws(TLSError) {
        self.origin = origin
        inactivityTimeout = timeoutSeconds * 1_000_000_000
        do throws(SystemError) { loop = try EventLoop() } catch { throw .library("\(error)") }
        var tls: TLSContext?
        if origin.isTLS {
            var configuration = TLSConfiguration.client(trustedCA: trustedCA)
            configuration.applicationProtocols = ["http/1.1"]
            tls = try TLSContext(configuration)
        }
        var limits = HTTP1Client.Limits()
        limits.connectTimeout = min(10_000_000_000, inactivityTimeout)
        client = HTTP1Client(loop: loop, tls: tls, resolver: DNSResolver(loop), limits: limits)
    }

    deinit { client.stop() }

    /// Parses an http or https URL without a path; nil for any other text.
    package static func origin(_ url: String) -> HTTPOrigin? {
        let isTLS = url.hasPrefix("https://")
        guard isTLS || url.hasPrefix("http://") else { return nil }
        var host = url.dropFirst(isTLS ? 8 : 7)
        if host.last == "/" { host = host.dropLast() }
        var port = isTLS ? "443" : "80"
        if let colon = host.lastIndex(of: ":"), !host[colon...].contains("]") {
            port = String(host[host.index(after: colon)...])
            host = host[..<colon]
        }
        if host.hasPrefix("["), host.hasSuffix("]") { host = host.dropFirst().dropLast() }
        guard !host.isEmpty, !host.contains("/"), !host.contains("@"), UInt16(port) != nil else { return nil }
        return HTTPOrigin(isTLS: isTLS, host: String(host), port: port)
    }

    package func send(_ method: String, _ target: String, _ fields: HTTPFields, _ body: [UInt8]) -> Result<Response, HTTPClientError> {
        var request = HTTP1ClientRequest(method, target, fields: fields, body: body.isEmpty ? .none : .bytes(body))
        request.inactivityTimeout = inactivityTimeout
        let listener = ResponseCollector(loop)
        _ = client.send(request, to: origin, listener)
        // Run the loop only if the request has not already failed; otherwise nothing would ever stop it.
        if listener.result == nil { loop.run() }
        return listener.result ?? .failure(.stopped)
    }

    private final class ResponseCollector: HTTP1ResponseHandler {
        private let loop: EventLoop
        private var response = Response()
        var result: Result<Response, HTTPClientError>?

        init(_ loop: EventLoop) { self.loop = loop }

        func head(_ head: HTTPResponseHead) { (response.status, response.fields) = (head.status, head.fields) }
        func body(_ bytes: RawSpan) { response.body.append(bytes) }

        func ended() {
            result = .success(response)
            loop.stop()
        }

        func failed(_ error: HTTPClientError) {
            result = .failure(error)
            loop.stop()
        }
    }
}
