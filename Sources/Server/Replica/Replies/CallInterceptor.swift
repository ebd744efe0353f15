// Wraps a reply to observe the call's progress and result, for the access log, a trace or a quota reservation. Interceptors can be nested.

import GRPC
import MVCC
import Primitives

package protocol CallInterceptor: AnyObject {
    var reply: Reply { get }

    /// Called when a read has finished waiting and is about to be served.
    func willRead()

    /// Called when an incrementally applied entry has made its changes, before they are visible. Visits about `budget` of them, and
    /// returns true when it is done. Further calls do nothing.
    func didChangeManyKeys(in kv: KeyValueStore, budget: Int) -> Bool

    /// Called when a write has been applied, just before its response is sent.
    func applied(hasChanges: Bool)

    /// Called when the response is about to be sent.
    func end(responseBytes: Int, _ failure: GRPCStatus?)
}

extension CallInterceptor {
    package func willRead() {}
    package func didChangeManyKeys(in kv: KeyValueStore, budget: Int) -> Bool { true }
    package func applied(hasChanges: Bool) {}

    /// The innermost reply, which receives the response.
    package var target: Reply { if case .intercepted(let next) = reply { next.target } else { reply } }

    /// Calls `event` for this interceptor and all nested ones.
    package func notifyAll(_ event: (any CallInterceptor) -> Void) {
        event(self)
        if case .intercepted(let next) = reply { next.notifyAll(event) }
    }

    func end(_ result: Result<Bytes, GRPCStatus>) {
        switch result {
        case .success(let response): end(responseBytes: response.count, nil)
        case .failure(let status): end(responseBytes: 0, status)
        }
    }
}
