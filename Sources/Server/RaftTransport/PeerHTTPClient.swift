// Small requests to other members: /members and /version at start, promotions and leases at the leader, hashes.

import HTTP1
import Linux
import Primitives
import TLS
import Transport

package struct PeerRequest: Sendable, Equatable {
    /// The member's URLs, which are tried in order until one responds.
    package var urls: [String]
    /// The path, with a leading slash.
    package var path: String
    package var method: String
    package var body: Bytes
    package var contentType: String?
    /// The cluster ID, sent as X-Etcd-Cluster-Id if set. Newer etcd releases verify it.
    package var cluster: ClusterID?
    /// The token of the client on whose behalf the request is made.
    package var token: String?
    /// The time allowed for each URL.
    package var timeout: UInt64

    package init(
        _ urls: [String], _ path: String, method: String = "GET", body: Bytes = [], contentType: String? = nil,
        cluster: ClusterID? = nil, timeout: UInt64 = 5_000_000_000
    ) {
        self.urls = urls
        self.path = path
        self.method = method
        self.body = body
        self.contentType = contentType
        self.cluster = cluster
        self.timeout = timeout
    }
}

package struct PeerResponse: Sendable, Equatable {
    package var status: Int
    /// The X-Etcd-Cluster-ID header, if there was one.
    package var cluster: String?
    package var body: Bytes
    /// The format of a Covey member's data directory, which it sends with `/members?data-format=true`.
    package var dataFormat: Int?
    static let dataFormatHeader = "X-Covey-Data-Format"

    package init(status: Int, cluster: String?, body: Bytes) {
        self.status = status
        self.cluster = cluster
        self.body = body
    }

    /// The body as text, without a trailing line break. Used for error responses.
    package var text: String {
        let text = String(decoding: body, as: UTF8.self)
        return text.hasSuffix("\n") ? String(text.dropLast()) : text
    }
}

package struct PeerFailure: Error, Equatable, Sendable, CustomStringConvertible {
    package var description: String
    package var isTimeout = false

    package init(description: String) { self.description = description }

    fileprivate init(_ error: HTTPClientError) {
        description = "\(error)"
        if case .timeout = error { isTimeout = true }
    }
}

package typealias PeerResult = Result<PeerResponse, PeerFailure>

package enum PeerHTTPClient {
    /// The size limit of a response body, which is more than any valid response needs.
    static let bodyBytesMax = 8 << 20

    /// Calls `done` once, in a later loop iteration.
    package static func start(_ request: PeerRequest, _ client: HTTP1Client, _ done: @escaping (PeerResult) -> Void) {
        PendingRequest(request, client, done).next(PeerFailure(description: "no usable URL in \(request.urls)"))
    }

    /// A blocking variant, for callers that have no event loop yet.
    package static func wait(_ request: PeerRequest, tls: TLSContext? = nil) -> PeerResult {
        let loop: EventLoop
        do throws(SystemError) { loop = try EventLoop() } catch { return .failure(PeerFailure(description: "\(error)")) }
        let client = HTTP1Client(loop: loop, tls: tls, resolver: DNSResolver(loop))
        var result: PeerResult?
        start(request, client) {
            result = $0
            loop.stop()
        }
        loop.run()
        client.stop()
        guard let result else { unreachable("the loop ran until there was a result") }
        return result
    }

    private final class PendingRequest: HTTP1ResponseHandler {
        private let request: PeerRequest
        private let client: HTTP1Client
        private var origins: [HTTPOrigin]
        private var done: ((PeerResult) -> Void)?
        private var call: HTTP1ClientCall?
        private var response = PeerResponse(status: 0, cluster: nil, body: [])

        init(_ request: PeerRequest, _ client: HTTP1Client, _ done: @escaping (PeerResult) -> Void) {
            self.request = request
            self.client = client
            self.done = done
            origins = request.urls.compactMap { PeerURL.origin($0) }
        }

        func next(_ last: PeerFailure) {
            guard !origins.isEmpty else {
                client.loop.schedule(after: 0) { self.finish(.failure(last)) }
                return
            }
            let origin = origins.removeFirst()
            var fields = HTTPFields()
            if let type = request.contentType { fields.append("Content-Type", type) }
            if let cluster = request.cluster { fields.append(PeerHeaders.Name.cluster, "\(cluster)") }
            if let token = request.token { fields.append("Authorization", token) }
            var http = HTTP1ClientRequest(
                request.method, request.path, fields: fields, body: request.body.isEmpty ? .none : .bytes(request.body))
            http.timeout = request.timeout
            // A request on a pooled connection may be retried, and a promotion must not be sent twice.
            http.usesPool = !request.path.hasPrefix("/members/promote/")
            call = client.send(http, to: origin, self)
        }

        func head(_ head: HTTPResponseHead) {
            response = PeerResponse(status: head.status, cluster: head.fields[PeerHeaders.Name.cluster], body: [])
            response.dataFormat = head.fields[PeerResponse.dataFormatHeader].flatMap { Int($0) }
        }

        func body(_ bytes: RawSpan) {
            guard response.body.count + bytes.byteCount <= PeerHTTPClient.bodyBytesMax else {
                call?.cancel()
                return finish(.failure(PeerFailure(description: "\(request.path): the response is too long")))
            }
            response.body.append(bytes)
        }

        func ended() { finish(.success(response)) }
        func failed(_ error: HTTPClientError) { next(PeerFailure(error)) }

        private func finish(_ result: PeerResult) {
            let done = done
            self.done = nil
            done?(result)
        }
    }
}
