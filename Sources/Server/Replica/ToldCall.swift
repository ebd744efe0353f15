// Wraps a reply to observe the call's progress and result, for the access log, a trace or a quota reservation. Interceptors can be nested.

import GRPC
import MVCC
import Primitives

package protocol ToldCall: AnyObject {
    var reply: Reply { get }

    /// Called when a read has finished waiting and is about to be served.
    func reading()

    /// Called when a long entry has made its changes and can still yield, which is the time to iterate over them. They are not visible yet.
    func changedMany(in kv: KeyValueStore)

    /// Called when a write has been applied, just before its response is sent.
    func applied(hasChanges: Bool)

    /// Called when the response is about to be sent.
    func end(answerBytes: Int, _ failure: GRPCStatus?)
}

extension ToldCall {
    package func reading() {}
    package func changedMany(in kv: KeyValueStore) {}
    package func applied(hasChanges: Bool) {}

    /// The innermost reply, which receives the response.
    package var target: Reply { if case .told(let next) = reply { next.target } else { reply } }

    /// Calls `event` for this interceptor and all nested ones.
    package func tellAll(_ event: (any ToldCall) -> Void) {
        event(self)
        if case .told(let next) = reply { next.tellAll(event) }
    }

    func end(_ result: Result<Bytes, GRPCStatus>) {
        switch result {
        case .success(let answer): end(answerBytes: answer.count, nil)
        case .failure(let status): end(answerBytes: 0, status)
        }
    }
}
