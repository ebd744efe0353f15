// Lets an I/O thread run a request on the main thread asynchronously. The completion handler never leaves the I/O thread.

import Linux
import Primitives
import Replica

// Sendable: the weak reference is only used on the main thread, and the mutable state only on the I/O thread.
final class MainThreadChannel: @unchecked Sendable {
    private let member: UnsafeWeakBox<Replica>
    private let main: EventLoopMailbox
    private let ioThreadMailbox: EventLoopMailbox
    private var completions: [UInt64: (any Sendable) -> Void] = [:]
    private var lastRequestID: UInt64 = 0

    init(_ member: UnsafeWeakBox<Replica>, on main: EventLoopMailbox, from loop: EventLoop) {
        self.member = member
        self.main = main
        ioThreadMailbox = loop.mailbox
    }

    /// Runs `query` on the main thread. It must call its completion exactly once.
    func request<Response: Sendable>(
        _ query: @escaping @Sendable (Replica, _ response: @escaping (Response) -> Void) -> Void,
        then done: @escaping (Response) -> Void
    ) {
        lastRequestID += 1
        completions[lastRequestID] = { response in
            guard let response = response as? Response else { unreachable("a response has the requested type") }
            done(response)
        }
        main.post { [self, lastRequestID] in
            guard let member = member.owner else { return }
            query(member) { response in self.ioThreadMailbox.post { self.completions.removeValue(forKey: lastRequestID)?(response) } }
        }
    }
}
