// Lets a further loop ask the member something without waiting. What is to be done with the answer never leaves the loop's thread.

import Linux
import Primitives

// The tether is used only on the member's thread, and everything that changes only on the loop's.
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

    /// `question` runs on the member's thread, and answers once.
    func ask<Answer: Sendable>(
        _ question: @escaping @Sendable (ClientAPI, _ answer: @escaping (Answer) -> Void) -> Void, then done: @escaping (Answer) -> Void
    ) {
        asked += 1
        open[asked] = { answer in
            guard let answer = answer as? Answer else { unreachable("an answer is of the type that was asked for") }
            done(answer)
        }
        member.post { [self, asked] in
            guard let api = api.owner else { return }
            question(api) { answer in self.home.post { self.open.removeValue(forKey: asked)?(answer) } }
        }
    }
}
