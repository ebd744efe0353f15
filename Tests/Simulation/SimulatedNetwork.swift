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

    /// The delays after which copies of a message arrive. Empty when it is lost.
    mutating func deliveries(of message: Message, plan: SimulationPlan) -> [Microseconds] {
        guard !isCut(from: message.from, to: message.to) else { return [] }
        guard isFaulty else { return [Int.random(in: 50...500, using: &random)] }
        if random.chance(plan.lossPercent, in: 100) { return [] }
        var delays = [delay(plan)]
        // Forwarded proposals are never doubled. Members use TCP, and a second copy would append the entry twice.
        if message.kind != .propose && random.chance(plan.duplicatePercent, in: 100) { delays.append(delay(plan)) }
        return delays
    }

    func isCut(from: MemberID, to: MemberID) -> Bool { cut.contains(Link(from: from, to: to)) }

    private mutating func delay(_ plan: SimulationPlan) -> Microseconds {
        let usual = Int.random(in: 50...plan.delayMax, using: &random)
        return random.chance(1, in: plan.straggleOneIn) ? usual + Int.random(in: 0...400_000, using: &random) : usual
    }

    mutating func heal() { cut = [] }

    /// Like a congested TCP connection, a stalled link loses nothing and keeps the order of its messages.
    mutating func stall(from: MemberID, to: MemberID, until end: Microseconds) {
        let link = Link(from: from, to: to)
        stalledUntil[link] = max(stalledUntil[link] ?? 0, end)
    }

    /// How much longer a message that is due now has to wait; nil when its link is not stalled. The backlog arrives message by
    /// message, so that the receiver acts on old messages before it sees the newer ones.
    mutating func stallDelay(of message: Message, now: Microseconds) -> Microseconds? {
        let link = Link(from: message.from, to: message.to)
        guard isFaulty, let end = stalledUntil[link], end > now else { return nil }
        stalledUntil[link] = end + Int.random(in: 1...1_000, using: &random)
        return end - now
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
