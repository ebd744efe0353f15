// How a service sends on a streaming call, over gRPC or another transport. It receives through a `StreamHandler`.

import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Replica
import StateMachine
import Transport

/// The transport side of a stream, independent of the transport in use.
package protocol StreamOutlet: AnyObject {
    /// Sends a message. Returns the number of bytes queued for the peer; nil if the stream is closed.
    func send(_ encode: (inout Bytes) -> Void) -> Int?
    func finish(_ status: GRPCStatus)
    func notifyWritable()
    /// The connection's number, used to schedule long work fairly. Negative for internal calls.
    var connection: Int32 { get }
    /// The number of bytes queued for the peer.
    var queuedBytes: Int { get }
    /// The largest chunk that this transport can process without blocking the loop. Larger messages should be sent in chunks.
    var chunkBytes: Int { get }
    /// Sends the beginning of a message. `rest` more bytes follow through `sendRemainder`.
    func begin(rest: Int, _ encode: (inout Bytes) -> Void)
    func sendRemainder(_ part: RawSpan)
}

extension StreamOutlet {
    package var chunkBytes: Int { 256 << 10 }
}

/// The transport side of a gRPC stream.
final class GRPCOutlet: StreamOutlet {
    // Unowned: it owns the call's handler, which owns this outlet.
    private unowned let server: HTTPServer
    private let call: ServerCall

    init(_ server: HTTPServer, _ call: ServerCall) {
        self.server = server
        self.call = call
    }

    func send(_ encode: (inout Bytes) -> Void) -> Int? { server.send(call, encode) }
    func begin(rest: Int, _ encode: (inout Bytes) -> Void) { server.beginMessage(call, rest: rest, encode) }
    func sendRemainder(_ part: RawSpan) { server.sendRemainder(call, part) }
    func finish(_ status: GRPCStatus) { server.finish(call, status) }
    func notifyWritable() { server.notifyWritable(call) }
    var connection: Int32 { call.connection }
    var queuedBytes: Int { server.queuedBytes(call) }
}
