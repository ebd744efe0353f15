// Completes an access log record for a call that is not a plain gRPC reply: a gateway call, an internal call, or one with other
// interceptors.

import GRPC
import MVCC
import Primitives

final class AccessedCall: ToldCall {
    private unowned let log: AccessLog
    private let note: AccessNote
    private var hasChanges = false
    private var areChangesNoted = false

    init(_ log: AccessLog, _ note: AccessNote, _ reply: Reply) {
        self.log = log
        self.note = note
        super.init(reply)
    }

    override func changedMany(in kv: KeyValueStore) {
        log.addChangedKeys(to: note, kv)
        areChangesNoted = true
    }

    override func applied(hasChanges: Bool) { self.hasChanges = hasChanges }

    override func end(answerBytes: Int, _ failure: GRPCStatus?) {
        log.end(note, answerBytes: answerBytes, hasChanges: hasChanges, areChangesNoted: areChangesNoted, failure)
    }
}
