// Why a message was rejected. After such an error the start of the next message is unknown, so a server responds with `status` and closes
// the connection, and a client just closes it.

package enum HTTPError: Error, Equatable, Sendable, CustomStringConvertible {
    case requestLine
    case statusLine
    case version
    /// The head contains a CR without LF, an LF without CR, or a control character.
    case lineEnd
    case fieldName
    case fieldValue
    /// A line continues the previous one (obs-fold).
    case foldedField
    case lineTooLong(limit: Int)
    case headTooLarge(limit: Int)
    case tooManyFields(limit: Int)
    case host
    case contentLength
    case transferEncoding
    /// Both Content-Length and Transfer-Encoding are present, which may disagree about the end of the message.
    case conflictingLengths
    case expectation
    case chunk
    case trailer
    case bodyTooLarge(limit: Int)
    /// The connection ended within a message.
    case truncated
    /// The client has pipelined too many requests behind the one being served.
    case tooManyPipelined
    /// The memory budget for incomplete request bodies is exhausted, and this is one of the oldest.
    case bufferBudgetExceeded

    /// The HTTP status that a server responds with.
    package var status: Int {
        switch self {
        case .version: 505
        case .lineTooLong, .headTooLarge, .tooManyFields: 431
        case .transferEncoding: 501
        case .expectation: 417
        case .bodyTooLarge, .tooManyPipelined: 413
        case .bufferBudgetExceeded: 503
        default: 400
        }
    }

    package var description: String {
        switch self {
        case .requestLine: "malformed request line"
        case .statusLine: "malformed status line"
        case .version: "unsupported HTTP version"
        case .lineEnd: "lines must end in CR LF"
        case .fieldName: "malformed header field name"
        case .fieldValue: "malformed header field value"
        case .foldedField: "folded header fields are not accepted"
        case .lineTooLong(let limit): "header line is longer than \(limit) bytes"
        case .headTooLarge(let limit): "headers are larger than \(limit) bytes"
        case .tooManyFields(let limit): "more than \(limit) header fields"
        case .host: "a request must have one well-formed Host header"
        case .contentLength: "malformed or repeated Content-Length"
        case .transferEncoding: "unsupported transfer encoding"
        case .conflictingLengths: "Content-Length together with Transfer-Encoding"
        case .expectation: "unknown expectation"
        case .chunk: "malformed chunked encoding"
        case .trailer: "malformed or forbidden trailer field"
        case .bodyTooLarge(let limit): "body is larger than \(limit) bytes"
        case .truncated: "connection closed inside a message"
        case .tooManyPipelined: "too many pipelined requests"
        case .bufferBudgetExceeded: "too many incomplete requests are buffered, try again"
        }
    }
}

/// Size limits that bound the memory a peer can consume. This module never buffers bodies; the body limit protects callers that do.
package struct HTTPLimits: Sendable, Equatable {
    package var lineBytesMax = 32 << 10
    package var headBytesMax = 64 << 10
    package var fieldsMax = 256
    package var chunkLineBytesMax = 256
    package var bodyBytesMax = 8 << 20

    package init() {}
}
