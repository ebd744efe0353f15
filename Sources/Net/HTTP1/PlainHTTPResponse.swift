// A complete in-memory response of a non-gRPC HTTP endpoint, such as /health.

package struct PlainHTTPResponse: Equatable, Sendable {
    package var status: Int
    package var headers: [(name: String, value: String)]
    package var body: String

    package init(_ status: Int, _ headers: [(name: String, value: String)], _ body: String) {
        self.status = status
        self.headers = headers
        self.body = body
    }

    package static func == (a: PlainHTTPResponse, b: PlainHTTPResponse) -> Bool {
        a.status == b.status && a.body == b.body && a.headers.count == b.headers.count
            && zip(a.headers, b.headers).allSatisfy { $0.name == $1.name && $0.value == $1.value }
    }

    package static func text(_ status: Int, _ body: String, sniffable: Bool = false) -> PlainHTTPResponse {
        var headers = [(name: "Content-Type", value: "text/plain; charset=utf-8")]
        if !sniffable { headers.append(("X-Content-Type-Options", "nosniff")) }
        return PlainHTTPResponse(status, headers, body)
    }

    package static func json(_ body: String) -> PlainHTTPResponse {
        PlainHTTPResponse(200, [("Content-Type", "application/json")], body)
    }

    package static let notFound = text(404, "404 page not found\n")

    package static func moved(to location: String, _ method: String) -> PlainHTTPResponse {
        guard method == "GET" || method == "HEAD" else { return PlainHTTPResponse(301, [("Location", location)], "") }
        let shown = location.map { ["&": "&amp;", "<": "&lt;", ">": "&gt;", "\"": "&#34;", "'": "&#39;"][$0] ?? String($0) }
        return PlainHTTPResponse(
            301, [("Content-Type", "text/html; charset=utf-8"), ("Location", location)],
            "<a href=\"\(shown.joined())\">Moved Permanently</a>.\n\n")
    }

    package static func methodNotAllowed(_ allow: String? = "GET") -> PlainHTTPResponse {
        var response = text(405, "Method Not Allowed\n")
        if let allow { response.headers.insert(("Allow", allow), at: 0) }
        return response
    }

    /// The response to a cleartext request whose Host header is not allowed. This prevents DNS rebinding.
    package static func misdirected(host: String) -> PlainHTTPResponse {
        text(
            421,
            """

            etcd received your request, but the Host header was unrecognized.

            To fix this, either serve clients over TLS, where this check does not apply, or allow the host name:
              etcd --host-whitelist "\(host)"

            The check protects this server against DNS rebinding attacks from web pages (CVE-2018-5702).


            """)
    }
}
