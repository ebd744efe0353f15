// Completes an access log record for a call that is not a plain gRPC reply: a gateway call, an internal call, or one with other
// interceptors.

import GRPC
import MVCC
import Primitives
import Replica

final class AccessLoggedCall: CallInterceptor {
    let reply: Reply
    // Unowned: the replica owns both the log and the calls that wait.
    private unowned let log: AccessLog
    private let note: AccessLogHandle
    private var hasChanges = false
    private var notedChanges = 0

    init(_ log: AccessLog, _ note: AccessLogHandle, _ reply: Reply) {
        self.log = log
        self.note = note
        self.reply = reply
    }

    func didChangeManyKeys(in kv: KeyValueStore, budget: Int) -> Bool {
        notedChanges = log.addChangedKeys(to: note, kv, from: notedChanges, budget: budget)
        return notedChanges == kv.changes.count
    }

    func applied(hasChanges: Bool) { self.hasChanges = hasChanges }

    func end(responseBytes: Int, _ failure: GRPCStatus?) {
        log.end(note, responseBytes: responseBytes, hasChanges: hasChanges, notedChanges: notedChanges, failure)
    }
}
