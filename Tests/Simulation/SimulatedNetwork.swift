// The simulated network between members. Each direction of each pair can be cut or stalled, and messages can be delayed, lost or
// duplicated.

import Primitives
import Raft

struct SimulatedNetwork {
    private var cut: Set<Link> = []
    /// When each stalled link delivers its next message.
    private var stalledUntil: [Link: Microseconds] = [:]
    private var random: SeededRandom
    var isFaulty = true

    struct Link: Hashable {
        var from: MemberID
        var to: MemberID
    }

    init(random: SeededRandom) { self.random = random }

    /// How long a packet takes; nil when it is lost.
    mutating func delay(on link: Link, plan: SimulationPlan) -> Microseconds? {
        guard isFaulty else { return Int.random(in: 50...500, using: &random) }
        if cut.contains(link) || random.chance(plan.lossPercent, in: 100) { return nil }
        let usual = Int.random(in: 50...plan.delayMax, using: &random)
        return random.chance(1, in: plan.straggleOneIn) ? usual + Int.random(in: 0...400_000, using: &random) : usual
    }

    func isCut(from: MemberID, to: MemberID) -> Bool { cut.contains(Link(from: from, to: to)) }

    mutating func heal() { cut = [] }

    /// Like a congested TCP connection, a stalled link loses nothing and keeps the order of its messages.
    mutating func stall(from: MemberID, to: MemberID, until end: Microseconds) {
        let link = Link(from: from, to: to)
        stalledUntil[link] = max(stalledUntil[link] ?? 0, end)
    }

    /// Until when a message that is due now has to wait; nil when its link is not stalled. The backlog arrives message by
    /// message, so that the receiver acts on old messages before it sees the newer ones.
    mutating func stallEnd(on link: Link, now: Microseconds) -> Microseconds? {
        guard isFaulty, let end = stalledUntil[link], end > now else { return nil }
        stalledUntil[link] = end + Int.random(in: 1...1_000, using: &random)
        return end
    }

    mutating func split(_ side: [MemberID], from others: [MemberID], bothWays: Bool) {
        for a in side {
            for b in others {
                cut.insert(Link(from: a, to: b))
                if bothWays { cut.insert(Link(from: b, to: a)) }
            }
        }
    }
}
