// The parsing that requests and responses share: start line, fields, blank line, body, then the next message. The caller pulls events out
// of the bytes it has. After `end` it may stop pulling until it has sent the response, which holds back pipelined requests.

import Primitives

struct MessageParser: Sendable {
    private enum State: Sendable {
        case startLine
        case fields
        /// The head has been delivered, and the body is being decoded.
        case body(HTTPBodyDecoder)
    }

    enum Event: Equatable {
        case head(startLine: [UInt8], HTTPFields)
        case content(Range<Int>)
        case end(HTTPFields)
    }

    private var state = State.startLine
    private var lines = LineReader()
    private var startLine: [UInt8] = []
    private var fields = HTTPFields()

    /// Whether nothing has arrived since the last message ended.
    var isBetweenMessages: Bool {
        if case .startLine = state { return lines.isEmpty }
        return false
    }

    mutating func next(_ bytes: RawSpan, _ position: inout Int, _ limits: HTTPLimits) throws(HTTPError) -> Event? {
        while true {
            switch state {
            case .body(var decoder):
                let event = try decoder.next(bytes, &position, limits)
                switch event {
                case nil:
                    state = .body(decoder)
                    return nil
                case .content(let range):
                    state = .body(decoder)
                    return .content(range)
                case .end(let trailers):
                    reset()
                    return .end(trailers)
                }
            case .startLine, .fields:
                guard
                    let line = try lines.next(
                        bytes, &position, lineMax: limits.lineBytesMax, headMax: limits.headBytesMax)
                else { return nil }
                if try addHeadLine(line, limits) { return .head(startLine: startLine, fields) }
            }
        }
    }

    /// Must be called after `head`, with the framing of the body.
    mutating func startBody(_ framing: HTTPBodyFraming) { state = .body(HTTPBodyDecoder(framing)) }

    /// Ends the body without an event, for 1xx responses and upgrades.
    mutating func skipBody() { reset() }

    /// Must be called when the connection has ended. Returns true if that completes the body, and false if no message was in progress.
    mutating func finish() throws(HTTPError) -> Bool {
        if isBetweenMessages { return false }
        guard case .body(let decoder) = state, decoder.endsWithConnection else { throw .truncated }
        reset()
        return true
    }

    /// Adds a line to the head. Returns true for the empty line that ends the head.
    private mutating func addHeadLine(_ line: [UInt8], _ limits: HTTPLimits) throws(HTTPError) -> Bool {
        if case .startLine = state {
            // Skip empty lines before the start line; some clients send one after a body. They count towards the head's size limit.
            if line.isEmpty { return false }
            startLine = line
            state = .fields
            return false
        }
        if line.isEmpty { return true }
        let field = try LineReader.field(line)
        guard fields.count < limits.fieldsMax else { throw .tooManyFields(limit: limits.fieldsMax) }
        fields.append(field.name, field.value)
        return false
    }

    private mutating func reset() {
        state = .startLine
        lines.startHead()
        startLine = []
        fields = HTTPFields()
    }

    // MARK: Version and framing

    /// Reads `HTTP/1.0` or `HTTP/1.1`. Anything that is not a version gives the error `malformed`.
    static func version(_ text: ArraySlice<UInt8>, malformed: HTTPError) throws(HTTPError) -> HTTPVersion {
        let prefix = Array("HTTP/".utf8)
        guard text.count == 8, text.starts(with: prefix) else { throw malformed }
        let digits = Array(text.dropFirst(5))
        guard digits[1] == 0x2e, (0x30...0x39).contains(digits[0]), (0x30...0x39).contains(digits[2]) else {
            throw malformed
        }
        guard digits[0] == 0x31, digits[2] <= 0x31 else { throw .version }
        return digits[2] == 0x31 ? .http11 : .http10
    }

    /// Nil if the head declares neither a length nor chunked encoding. Anything that two parsers could interpret differently is rejected,
    /// to prevent request smuggling.
    static func framing(_ version: HTTPVersion, _ fields: HTTPFields) throws(HTTPError) -> HTTPBodyFraming? {
        let encodings = fields.values("transfer-encoding")
        let lengths = fields.values("content-length")
        if !encodings.isEmpty {
            guard lengths.isEmpty else { throw .conflictingLengths }
            guard version == .http11, encodings.count == 1, HTTPGrammar.sameName(encodings[0], "chunked") else {
                throw .transferEncoding
            }
            return .chunked
        }
        guard let text = lengths.first else { return nil }
        let digits = Array(text.utf8)
        guard lengths.count == 1, !digits.isEmpty, digits.count <= 18,
            digits.allSatisfy({ (0x30...0x39).contains($0) })
        else { throw .contentLength }
        return .length(digits.reduce(0) { $0 * 10 + Int($1 - 0x30) })
    }
}
