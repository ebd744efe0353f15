// The ways to respond to a call, whatever its protocol and thread. `HTTPServer` documents each function, and calls it only for open calls.

import GRPC

protocol HTTPResponder: AnyObject {
    func queuedBytes(_ call: ServerCall) -> Int
    func observe(_ call: ServerCall, _ observer: any CallCancellationObserver)
    func respond(_ call: ServerCall, status: Int, headers: [(name: String, value: String)], body: [UInt8])
    func startChunks(_ call: ServerCall, status: Int, headers: [(name: String, value: String)])
    func sendChunk(_ call: ServerCall, _ bytes: [UInt8]) -> Int?
    func endChunks(_ call: ServerCall)
}

protocol GRPCResponder: HTTPResponder {
    func finish(_ call: ServerCall, _ status: GRPCStatus)
    func abort(_ call: ServerCall)
    func notifyWritable(_ call: ServerCall)
    func streamHandler(of call: ServerCall) -> (any StreamHandler)?

    func setResponseSource(_ call: ServerCall, _ source: any LargeResponseSource)
    func setRemainingLength(_ call: ServerCall, bytes: Int)
    func appendRemainder(_ call: ServerCall, _ make: (inout [UInt8]) throws(GRPCStatus) -> Bool) throws(GRPCStatus)
    func beginMessage(_ call: ServerCall, rest: Int, _ encode: (inout [UInt8]) -> Void)
    func sendRemainder(_ call: ServerCall, _ part: RawSpan)
}

/// Produces the remainder of a large response. `cancelled` is called if the call ends before the response is complete.
package protocol LargeResponseSource: CallCancellationObserver {
    /// Called when the queue is short, so that `appendRemainder` may be called now or later.
    func canSendMore()
}

/// The handler objects attached to a stream for a streaming or observed call. A plain unary call needs none.
final class CallHandlers {
    var handler: (any StreamHandler)?
    var observer: (any CallCancellationObserver)?
    var source: (any LargeResponseSource)?

    func clear() { (handler, observer, source) = (nil, nil, nil) }
}
