// Lets an I/O thread run a request on the main thread asynchronously. The completion handler never leaves the I/O thread.

import Linux
import Primitives

// Safe: the weak reference is only used on the main thread, and the mutable state only on the I/O thread.
final class MemberLine: @unchecked Sendable {
    private let api: Tether<ClientAPI>
    private let member: Mailbox
    private let home: Mailbox
    private var open: [UInt64: (any Sendable) -> Void] = [:]
    private var asked: UInt64 = 0

    init(_ api: ClientAPI, from loop: EventLoop) {
        self.api = api.tether
        member = api.member.loop.mailbox
        home = loop.mailbox
    }

    /// Runs `question` on the main thread. It must call its completion exactly once.
    func ask<Answer: Sendable>(
        _ question: @escaping @Sendable (ClientAPI, _ answer: @escaping (Answer) -> Void) -> Void, then done: @escaping (Answer) -> Void
    ) {
        asked += 1
        open[asked] = { answer in
            guard let answer = answer as? Answer else { unreachable("a response has the requested type") }
            done(answer)
        }
        member.post { [self, asked] in
            guard let api = api.owner else { return }
            question(api) { answer in self.home.post { self.open.removeValue(forKey: asked)?(answer) } }
        }
    }
}
