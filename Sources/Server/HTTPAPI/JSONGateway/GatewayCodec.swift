// Converts between JSON and protobuf. Short messages are converted inline. A long one would block the main thread for milliseconds, so it
// is converted on a low-priority thread.

import GRPC
import JSON
import Linux
import Primitives
import Protobuf

final class GatewayCodec {
    /// JSON texts and messages longer than this are converted on a background thread.
    static let inlineBytesMax = 16 << 10
    /// The maximum total size of the texts queued for the background thread; further ones are rejected.
    private static let waitingBytesMax = 64 << 20
    static let queueFullError = GRPCStatus(.resourceExhausted, "too many large requests are waiting to be parsed; try again")

    private let loop: EventLoop
    private lazy var thread = Worker(name: "json", isLowPriority: true)
    private var waitingBytes = 0

    init(_ loop: EventLoop) { self.loop = loop }

    /// The protobuf messages parsed from a JSON body, up to the first error.
    struct ParsedRequests: Sendable {
        var messages: [Bytes] = []
        var failure: JSONError?
    }

    /// Converts the JSON requests in `text` to protobuf. Returns false if the background queue is full.
    /// Unless `all` is set, only the first request is parsed, and an empty text counts as an empty message. `behind` forces the use of the
    /// background queue, to preserve order while an earlier text of the same client is still in it.
    func read(
        _ text: Bytes, as descriptor: MessageDescriptor, _ rules: JSONGatewayParsingRules, all: Bool, behind: Bool = false,
        _ done: @escaping (ParsedRequests) -> Void
    ) -> Bool {
        guard behind || text.count > GatewayCodec.inlineBytesMax else {
            done(GatewayCodec.requests(text, descriptor, rules, all: all))
            return true
        }
        guard waitingBytes + text.count <= GatewayCodec.waitingBytesMax else { return false }
        waitingBytes += text.count
        thread.run(loop, { GatewayCodec.requests(text, descriptor, rules, all: all) }) { [weak self] requests in
            self?.waitingBytes -= text.count
            done(requests)
        }
        return true
    }

    /// Converts a response to JSON. The queue limit does not apply, because the request has already been executed.
    func write(_ message: Bytes, as descriptor: MessageDescriptor, _ done: @escaping (Bytes) -> Void) {
        guard message.count > GatewayCodec.inlineBytesMax else { return done(JSONGateway.json(message, descriptor)) }
        thread.run(loop, { JSONGateway.json(message, descriptor) }, done)
    }

    private static func requests(_ text: Bytes, _ descriptor: MessageDescriptor, _ rules: JSONGatewayParsingRules, all: Bool)
        -> ParsedRequests
    {
        var requests = ParsedRequests()
        do throws(JSONError) {
            var reader = JSONReader(text.rawSpan)
            while let value = try reader.next() {
                requests.messages.append(try value.encoded(as: descriptor, rules))
                if !all { return requests }
            }
            if !all { requests.messages = [[]] }
        } catch { requests.failure = error }
        return requests
    }
}
