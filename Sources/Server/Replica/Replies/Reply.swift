// The destination of a response, and the caller's credentials. Services know neither gRPC nor HTTP: a call over either, or from inside the
// server (an election, a lock, a health check), is a `Reply`.

import GRPC
import MVCC
import Primitives
import StateMachine
import Transport

package enum Reply {
    case call(ServerCall)
    /// A gRPC call with an open access log record. A separate case, because allocating an interceptor would cost as much as logging.
    case logged(ServerCall, AccessLogHandle)
    case body((Result<Bytes, GRPCStatus>) -> Void)
    case chunks(ChunkedReply)
    case discard
    /// Another reply, wrapped by an interceptor that observes its completion.
    case intercepted(any CallInterceptor)

    /// The underlying gRPC call, if any.
    package var call: ServerCall? {
        switch self {
        case .call(let call), .logged(let call, _): call
        case .intercepted(let wrapped): wrapped.reply.call
        case .body, .chunks, .discard: nil
        }
    }

    /// Notifies the interceptors that a large response has started, or has failed to. The client may take minutes to read the remainder.
    package func began(_ log: (any AccessRecorder)?, responseBytes: Int, _ failure: GRPCStatus?) {
        switch self {
        case .logged(_, let note): log?.end(note, responseBytes: responseBytes, failure)
        case .intercepted(let wrapped):
            wrapped.notifyAll { $0.end(responseBytes: responseBytes, failure) }
            wrapped.target.began(log, responseBytes: responseBytes, failure)
        case .call, .body, .chunks, .discard: break
        }
    }
}

/// A destination that can receive a large range in chunks. A class, to keep `Reply` small: replies are copied on every write.
package final class ChunkedReply {
    let whole: (Result<Bytes, GRPCStatus>) -> Void
    /// Receives the encoded beginning and a cursor for the remainder.
    package let remainder: (Bytes, ResponseCursor) -> Void

    package init(_ whole: @escaping (Result<Bytes, GRPCStatus>) -> Void, rest: @escaping (Bytes, ResponseCursor) -> Void) {
        self.whole = whole
        self.remainder = rest
    }
}

/// What the transport knows about the caller.
package struct Caller {
    package var token: Bytes?
    /// The common name of a verified client certificate.
    package var commonName: String?
    package var requiresLeader = false
    /// The call came through the JSON gateway, where certificates do not identify a user.
    package var isGateway = false
    /// The client is of etcd 3.6 or later. Set only on a learner.
    package var expectsLaterLearnerRefusal = false
    /// The client's call on any transport. The requests that a lock makes for its caller have it too.
    package var call: ServerCall?
    /// Set if the call can end early in a way that its service must know about; see `CallPipeline`.
    package var lifetime: CallLifetime?
    /// The `traceparent` header.
    package var traceParent: Bytes?
    /// Replaces the token in a call that may outlive it.
    package var login: AuthStore.Login?
    /// The call is the server's own health check, which needs no permissions.
    package var isInternal = false

    package init() {}

    package static var plain: Caller { Caller() }

    package static var internalCaller: Caller {
        var caller = Caller()
        caller.isInternal = true
        return caller
    }
}
