// Whether a client still waits for a reply. A write that it has given up must not be proposed later, because that could undo its next one.

import GRPC
import Transport

/// Ties a reply that is not a gRPC call itself to the client's call.
private final class ClientBinding: CallInterceptor {
    let reply: Reply
    let call: ServerCall?
    let lifetime: CallLifetime?

    init(_ reply: Reply, _ client: (call: ServerCall?, lifetime: CallLifetime?)) {
        self.reply = reply
        call = client.call
        lifetime = client.lifetime
    }

    func end(responseBytes: Int, _ failure: GRPCStatus?) {}
}

extension Reply {
    /// The same reply, which counts as abandoned once the caller's call has ended.
    package func bound(to caller: Caller) -> Reply { .intercepted(ClientBinding(self, (caller.call, caller.lifetime))) }

    /// The same reply, which counts as abandoned together with the one that it leads to.
    package func bound(to outer: Reply) -> Reply { .intercepted(ClientBinding(self, outer.client)) }

    /// The client's call on any transport. Both are nil for the member's own requests.
    var client: (call: ServerCall?, lifetime: CallLifetime?) {
        guard case .intercepted(let wrapper) = self else { return (call, nil) }
        return (wrapper as? ClientBinding).map { ($0.call, $0.lifetime) } ?? wrapper.reply.client
    }

    func isAbandoned(on server: HTTPServer?) -> Bool {
        let (call, lifetime) = client
        if lifetime?.isOpen == false { return true }
        guard let call, let server else { return false }
        return !server.isOpen(call)
    }
}
