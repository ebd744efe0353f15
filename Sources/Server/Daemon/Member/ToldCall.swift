// The reply of a call, and somebody who wants to know what comes of it: the access log, a trace, or a quota that has promised room.
// One can stand around another.

import GRPC
import MVCC
import Primitives

package class ToldCall {
    let reply: Reply

    init(_ reply: Reply) { self.reply = reply }

    /// Whom the answer goes to in the end.
    final var target: Reply { if case .told(let next) = reply { next.target } else { reply } }

    /// Tells all who stand around the reply.
    final func tellAll(_ event: (ToldCall) -> Void) {
        event(self)
        if case .told(let next) = reply { next.tellAll(event) }
    }

    /// A read need not wait any longer, and is answered now.
    func reading() {}

    /// A long entry has made its changes, and can still rest: this is the time to go through them. They are not applied yet.
    func changedMany(in kv: KeyValueStore) {}

    /// A change is applied, and will be answered at once.
    func applied(hasChanges: Bool) {}

    /// The answer is about to leave.
    final func end(_ result: Result<Bytes, GRPCStatus>) {
        switch result {
        case .success(let answer): end(answerBytes: answer.count, nil)
        case .failure(let status): end(answerBytes: 0, status)
        }
    }

    func end(answerBytes: Int, _ failure: GRPCStatus?) {}
}
