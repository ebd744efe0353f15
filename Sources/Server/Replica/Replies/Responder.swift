// Delivers results to replies. The client API supplies the means.

import GRPC
import MVCC
import Primitives
import Transport

package final class Responder {
    package var server: HTTPServer?
    package var accessLog: (any AccessRecorder)?
    /// Streams a large response: its encoded beginning, then the remainder. If nil, responses are encoded in full.
    package var sendLarge: ((Reply, Bytes, ResponseCursor) -> Void)?

    func respond(_ reply: Reply, _ result: Result<Bytes, GRPCStatus>) {
        switch reply {
        case .discard: break
        case .body(let body): body(result)
        case .chunks(let taker): taker.whole(result)
        case .call(let call):
            switch result {
            case .success(let bytes): server?.reply(call, bytes)
            case .failure(let status): server?.finish(call, status)
            }
        case .logged(let call, let note):
            accessLog?.end(note, result)
            respond(.call(call), result)
        case .intercepted(let call):
            call.end(result)
            respond(call.reply, result)
        }
    }

    /// Sends the response to an applied write. `rest` continues a large one.
    func respond(_ reply: Reply, applied output: Bytes, rest: ResponseCursor?, hasChanges: Bool) {
        switch reply {
        case .logged(let call, let note):
            accessLog?.end(note, responseBytes: output.count, hasChanges: hasChanges, nil)
            respond(.call(call), applied: output, rest: rest, hasChanges: hasChanges)
        case .intercepted(let call):
            call.applied(hasChanges: hasChanges)
            call.end(responseBytes: output.count, nil)
            respond(call.reply, applied: output, rest: rest, hasChanges: hasChanges)
        case .call(let call) where rest == nil: server?.reply(call) { $0.append(contentsOf: output) }
        case .call, .body, .chunks, .discard: if let rest { sendLarge?(reply, output, rest) } else { respond(reply, .success(output)) }
        }
    }
}
