// The simulated network between members. Each direction of each pair can be cut or stalled, and messages can be delayed, lost or
// duplicated. A host's links can have little bandwidth.

import Primitives
import Raft

struct SimulatedNetwork {
    private var cut: Set<Link> = []
    /// When each stalled link delivers its next message.
    private var stalledUntil: [Link: Microseconds] = [:]
    private var bandwidths: [MemberID: Int] = [:]
    /// When each throttled link has carried what it was given.
    private var busyUntil: [Link: Microseconds] = [:]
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

    mutating func heal() {
        cut = []
        bandwidths = [:]
        busyUntil = [:]
    }

    mutating func throttle(_ host: MemberID, bytesPerSecond: Int) { bandwidths[host] = bytesPerSecond }

    private func bandwidth(of link: Link) -> Int? {
        bandwidths.isEmpty ? nil : [bandwidths[link.from], bandwidths[link.to]].compactMap { $0 }.min()
    }

    /// Queues entries behind those that the link still carries, and returns when they have passed. Nil if the link is not throttled.
    mutating func carry(_ bytes: Int, on link: Link, now: Microseconds) -> Microseconds? {
        guard let rate = bandwidth(of: link) else { return nil }
        busyUntil[link] = max(now, busyUntil[link] ?? 0) + 1 + bytes * 1_000_000 / rate
        return busyUntil[link]
    }

    func queuedBytes(on link: Link, now: Microseconds) -> Int {
        bandwidth(of: link).map { max(0, (busyUntil[link] ?? 0) - now) * $0 / 1_000_000 } ?? 0
    }

    /// Like a congested TCP connection, a stalled link loses nothing and keeps the order of its messages.
    mutating func stall(from: MemberID, to: MemberID, until end: Microseconds) {
        let link = Link(from: from, to: to)
        stalledUntil[link] = max(stalledUntil[link] ?? 0, end)
    }

    /// Until when a message that is due now has to wait; nil when its link is not stalled. The backlog arrives message by
    /// message, so that the receiver acts on old messages before it sees the newer ones.
    mutating func stallEnd(on link: Link, now: Microseconds) -> Microseconds? {
        guard isFaulty, let end = stalledUntil[link], end > now else { return nil }
        // The sender gets no backpressure from a stall, so the backlog of a busy link could outlast the run.
        stalledUntil[link] = end + (end - now > 2_000_000 ? 1 : Int.random(in: 1...1_000, using: &random))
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
