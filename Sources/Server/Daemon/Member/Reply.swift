// Carries an answer to the caller, and says who the caller is. Services know neither gRPC nor HTTP: for them, a call over either,
// or from inside the server (an election, a lock, a health check), is a `Reply`.

import GRPC
import MVCC
import Primitives
import StateMachine
import Transport

package enum Reply {
    case call(Call)
    /// The access log has taken a note of this one, and is told how it ends. Without an object, which would cost as much as the log.
    case noted(Call, AccessNote)
    case body((Result<Bytes, GRPCStatus>) -> Void)
    case pieces(PieceTaker)
    case nobody
    /// One of these, and somebody who wants to know when it is answered.
    case told(ToldCall)

    /// The call that is answered over gRPC.
    var call: Call? {
        switch self {
        case .call(let call), .noted(let call, _): call
        case .told(let told): told.reply.call
        case .body, .pieces, .nobody: nil
        }
    }

    /// Tells all who want to know that a large answer has begun, or why not. It may take the client minutes to read the rest.
    func began(_ log: AccessLog?, answerBytes: Int, _ failure: GRPCStatus?) {
        switch self {
        case .noted(_, let note): log?.end(note, answerBytes: answerBytes, failure)
        case .told(let told):
            told.tellAll { $0.end(answerBytes: answerBytes, failure) }
            told.target.began(log, answerBytes: answerBytes, failure)
        case .call, .body, .pieces, .nobody: break
        }
    }
}

/// Who can take a large range in pieces. An object, because replies are copied at each write and most are only a call.
package final class PieceTaker {
    let whole: (Result<Bytes, GRPCStatus>) -> Void
    /// Gets the beginning, and makes the remainder.
    let rest: (Bytes, AnswerRest) -> Void

    init(_ whole: @escaping (Result<Bytes, GRPCStatus>) -> Void, rest: @escaping (Bytes, AnswerRest) -> Void) {
        self.whole = whole
        self.rest = rest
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
    /// The call itself. Only the gateway sets it, because its replies do not contain it.
    package var call: Call?
    /// The trace it belongs to, as the gateway read it. Of other calls the transport knows that.
    package var traceParent: Bytes?
    /// The user when the call began. Calls that wait, for a lock or a leadership, outlive the tokens they came with.
    package var user: Bytes?
    /// The call is the server's own health check, which needs no permissions.
    package var isInternal = false

    package init() {}

    package static let plain = Caller()

    package static let inner: Caller = {
        var caller = Caller()
        caller.isInternal = true
        return caller
    }()
}
