// Completes an access log record for a call that is not a plain gRPC reply: a gateway call, an internal call, or one with other
// interceptors.

import GRPC
import MVCC
import Primitives
import Replica

final class AccessedCall: ToldCall {
    let reply: Reply
    private unowned let log: AccessLog
    private let note: AccessNote
    private var hasChanges = false
    private var areChangesNoted = false

    init(_ log: AccessLog, _ note: AccessNote, _ reply: Reply) {
        self.log = log
        self.note = note
        self.reply = reply
    }

    func changedMany(in kv: KeyValueStore) {
        log.addChangedKeys(to: note, kv)
        areChangesNoted = true
    }

    func applied(hasChanges: Bool) { self.hasChanges = hasChanges }

    func end(answerBytes: Int, _ failure: GRPCStatus?) {
        log.end(note, answerBytes: answerBytes, hasChanges: hasChanges, areChangesNoted: areChangesNoted, failure)
    }
}
