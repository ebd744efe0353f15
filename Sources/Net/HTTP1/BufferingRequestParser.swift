// Assembles the events of `HTTPRequestParser` into complete requests, for servers whose requests have small bodies.
//
//     var parser = BufferingRequestParser(limits)
//     try parser.feed(bytes) { request in ... }      // called for each complete request, in order

import Primitives

package struct BufferingRequestParser: Sendable {
    private var parser: HTTPRequestParser
    private var head: HTTPRequestHead?
    private var body: [UInt8] = []

    package init(_ limits: HTTPLimits = HTTPLimits()) { parser = HTTPRequestParser(limits: limits) }

    /// Whether the client waits for a "100 Continue" before it sends the body.
    package var expectsContinue: Bool { head?.expectsContinue == true && body.isEmpty }

    /// Parses `bytes` and calls `complete` for each complete request, stopping if it returns false. Returns the number of bytes consumed.
    @discardableResult
    package mutating func feed(_ bytes: RawSpan, _ complete: (HTTPRequest) -> Bool) throws(HTTPError) -> Int {
        var position = 0
        while let event = try parser.next(bytes, &position) {
            switch event {
            case .head(let started): head = started
            case .body(let range): body.append(bytes.extracting(range))
            case .end:
                guard let head else { unreachable("a request ends after it began") }
                let request = HTTPRequest(head, body: body)
                self.head = nil
                body = []
                if !complete(request) { return position }
            }
        }
        return position
    }
}
