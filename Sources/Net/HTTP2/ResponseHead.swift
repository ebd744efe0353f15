// Response headers and trailers. Those of successful gRPC calls are encoded by `GRPCResponseHeaderEncoder`.

import GRPC

package struct ResponseHead: Sendable {
    private enum Contents: Sendable {
        case grpc
        case fields([(String, String)])
    }

    private var form: Contents

    /// Status 200 with the content type application/grpc.
    package static let grpc = ResponseHead(form: .grpc)

    package static func fields(_ fields: [(String, String)]) -> ResponseHead { ResponseHead(form: .fields(fields)) }

    /// A Trailers-Only response: the status and message of a call that ends without a response message.
    package static func trailersOnly(code: UInt32, message: String) -> ResponseHead {
        ResponseHead(
            form: .fields([(":status", "200"), ("content-type", "application/grpc")] + statusFields(code, message)))
    }

    /// The response to a non-gRPC request on a gRPC-only listener.
    package static func unsupportedContentType(_ type: String) -> ResponseHead {
        ResponseHead(
            form: .fields(
                [(":status", "415"), ("content-type", "application/grpc")]
                    + statusFields(3, "invalid gRPC request content-type \"\(type)\"")))
    }

    static func trailers(code: UInt32, message: String) -> ResponseHead {
        ResponseHead(form: .fields(statusFields(code, message)))
    }

    private static func statusFields(_ code: UInt32, _ message: String) -> [(String, String)] {
        var fields = [("grpc-status", String(code))]
        if !message.isEmpty {
            fields.append(("grpc-message", String(decoding: GRPCMessageHeaderEncoding.encode(message), as: UTF8.self)))
        }
        return fields
    }

    /// Whether this is the head of a successful gRPC response, which is pre-encoded.
    var isGRPC: Bool {
        if case .grpc = form { true } else { false }
    }

    /// Appends the fields as an HPACK block, without using the dynamic table.
    func appendBlock(to block: inout [UInt8]) {
        switch form {
        case .grpc: ResponseHead.fields([(":status", "200"), ("content-type", "application/grpc")]).appendBlock(to: &block)
        case .fields(let fields):
            for (name, value) in fields { HPACKEncoder.append(name, value, to: &block) }
        }
    }
}
