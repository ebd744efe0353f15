// An HTTP request as passed to handlers, independent of the HTTP version.

import Primitives

package struct HTTPRequest: Sendable, Equatable {
    package var method: String
    /// The path and query as they were sent.
    package var target: String
    /// The headers, with names in lower case.
    package var headers: [(name: String, value: String)]
    package var body: [UInt8]
    package var isHTTP10 = false

    package init(method: String, target: String, headers: [(name: String, value: String)] = [], body: [UInt8] = []) {
        self.method = method
        self.target = target
        self.headers = headers
        self.body = body
    }

    package init(_ head: HTTPRequestHead, body: [UInt8]) {
        method = head.method
        target = head.target
        headers = head.fields.map { (String(decoding: $0.name.utf8.map(HTTPGrammar.lower), as: UTF8.self), $0.value) }
        self.body = body
        isHTTP10 = head.version == .http10
    }

    package static func == (a: HTTPRequest, b: HTTPRequest) -> Bool {
        a.method == b.method && a.target == b.target && a.body == b.body && a.isHTTP10 == b.isHTTP10
            && a.headers.map(\.name) == b.headers.map(\.name) && a.headers.map(\.value) == b.headers.map(\.value)
    }

    /// The decoded path without the query. A malformed target is returned as it was sent, so that it matches no route.
    package var path: String { HTTPRequestTarget(target)?.path ?? target }

    /// The decoded names and values of the query, in order.
    package var query: [(name: String, value: String)] { HTTPRequestTarget(target)?.query ?? [] }

    package func queryValues(_ name: String) -> [String] { query.filter { $0.name == name }.map(\.value) }

    /// The first value of a header, by lower-case name.
    package func header(_ name: String) -> String? { headers.first { $0.name == name }?.value }

    package var keepsConnection: Bool {
        HTTPKeepAlive.keepsAlive(isHTTP10 ? .http10 : .http11) { name in
            headers.filter { $0.name == name }.flatMap { HTTPGrammar.commaList($0.value) }
        }
    }
}
