// Lets an I/O thread run a request on the main thread asynchronously. The completion handler never leaves the I/O thread.

import Linux
import Primitives
import Replica

// Safe: the weak reference is only used on the main thread, and the mutable state only on the I/O thread.
final class MemberLine: @unchecked Sendable {
    private let member: Tether<ReplicaServer>
    private let main: Mailbox
    private let home: Mailbox
    private var open: [UInt64: (any Sendable) -> Void] = [:]
    private var asked: UInt64 = 0

    init(_ member: Tether<ReplicaServer>, on main: Mailbox, from loop: EventLoop) {
        self.member = member
        self.main = main
        home = loop.mailbox
    }

    /// Runs `question` on the main thread. It must call its completion exactly once.
    func ask<Answer: Sendable>(
        _ question: @escaping @Sendable (ReplicaServer, _ answer: @escaping (Answer) -> Void) -> Void, then done: @escaping (Answer) -> Void
    ) {
        asked += 1
        open[asked] = { answer in
            guard let answer = answer as? Answer else { unreachable("a response has the requested type") }
            done(answer)
        }
        main.post { [self, asked] in
            guard let member = member.owner else { return }
            question(member) { answer in self.home.post { self.open.removeValue(forKey: asked)?(answer) } }
        }
    }
}
