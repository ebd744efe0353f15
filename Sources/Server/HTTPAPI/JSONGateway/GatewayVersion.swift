// The gateway's error format and JSON strictness. Both depend on the compatibility version, because etcd's gateway changed in 3.6.

import Compatibility
import GRPC
import HTTP1
import JSON
import Primitives

enum GatewayVersion: Sendable {
    /// The format of the 3.5 releases.
    case v3_5
    /// Release 3.6 and later.
    case v3_6

    init(_ level: CompatibilityVersion) { self = level.usesGatewayV2 ? .v3_6 : .v3_5 }

    var rules: JSONGatewayParsingRules { self == .v3_5 ? .v3_5 : .v3_6 }

    /// The response for a failed call.
    func error(_ status: GRPCStatus) -> (headers: [(name: String, value: String)], body: Bytes) {
        var headers = [(name: "Content-Type", value: "application/json")]
        if self == .v3_6, status.code == .unauthenticated { headers.append(("Www-Authenticate", status.message)) }
        var writer = JSONWriter(escapesHTML: true)
        writer.beginObject()
        if self == .v3_5 {
            writer.name("error")
            writer.string(status.message)
        }
        GatewayVersion.append(status, to: &writer)
        writer.endObject()
        return (headers, writer.bytes)
    }

    /// The last line of a stream that has failed.
    func errorLine(_ status: GRPCStatus) -> Bytes {
        var writer = JSONWriter(escapesHTML: true)
        writer.beginObject()
        writer.name("error")
        writer.beginObject()
        switch self {
        case .v3_5:
            writer.name("grpc_code")
            writer.number(status.code.rawValue)
            writer.name("http_code")
            writer.number(status.code.httpStatus())
            writer.name("message")
            writer.string(status.message)
            writer.name("http_status")
            writer.string(HTTPStatus.reason(status.code.httpStatus()))
        case .v3_6: GatewayVersion.append(status, to: &writer)
        }
        writer.endObject()
        writer.endObject()
        return writer.bytes
    }

    private static func append(_ status: GRPCStatus, to writer: inout JSONWriter) {
        writer.name("code")
        writer.number(status.code.rawValue)
        writer.name("message")
        writer.string(status.message)
    }

    /// The response when no method has this path.
    var notFound: PlainHTTPResponse { self == .v3_5 ? .text(404, "Not Found\n") : refusal(404, GRPCStatus(.notFound, "Not Found")) }

    var methodNotAllowed: PlainHTTPResponse {
        self == .v3_5 ? .text(405, "Method Not Allowed\n") : refusal(501, GRPCStatus(.unimplemented, "Method Not Allowed"))
    }

    private func refusal(_ code: Int, _ status: GRPCStatus) -> PlainHTTPResponse {
        let (headers, body) = error(status)
        return PlainHTTPResponse(code, headers, String(decoding: body, as: UTF8.self))
    }
}
