// A blocking HTTP client for cloud services. It uses the host's libcurl, which knows the host's CAs and proxy settings.

import CCurl
import HTTP1

@safe package final class CurlClient {
    package struct Response {
        package var status: Int
        var fields = HTTPFields()
        package var body: [UInt8]
    }

    package struct Failure: Error {
        package var reason: String
        var isPermanent: Bool
    }

    package enum Route {
        case direct
        /// Nil for the proxy in the environment, if any.
        case proxy(String?)
    }

    private let handle: OpaquePointer

    package init(trustedCA: String?, _ route: Route, timeoutSeconds: Int, title: String) throws(TargetError) {
        let opened =
            switch route {
            case .direct: unsafe covey_curl_open(trustedCA ?? "", nil, timeoutSeconds)
            case .proxy(let url): unsafe covey_curl_open(trustedCA ?? "", url ?? "", timeoutSeconds)
            }
        guard let opened = unsafe opened else {
            throw TargetError(.setup, title, "S3 needs libcurl on this machine: apt install libcurl4, or dnf install libcurl")
        }
        unsafe handle = opened
    }

    deinit { unsafe covey_curl_close(handle) }

    package func send(_ method: String, _ url: String, _ fields: HTTPFields, _ body: [UInt8] = []) throws(Failure) -> Response {
        guard !fields.contains(where: { $0.value.utf8.contains { $0 < 0x20 } }) else {
            throw Failure(reason: "a token or a key contains a control character", isPermanent: true)
        }
        let lines = fields.map { "\($0.name): \($0.value)\n" }.joined()
        let raw = unsafe covey_curl_send(handle, method, url, lines, body, body.count)
        if let error = unsafe raw.error { throw unsafe Failure(reason: String(cString: error), isPermanent: raw.is_permanent) }
        var response = unsafe Response(status: raw.status, body: Array(UnsafeBufferPointer(start: raw.body, count: raw.body_bytes)))
        for line in unsafe String(cString: raw.head).split(whereSeparator: \.isNewline) {
            guard let colon = line.firstIndex(of: ":") else { continue }
            response.fields.append(String(line[..<colon]), String(line[colon...].dropFirst().drop { $0 == " " }))
        }
        return response
    }
}
