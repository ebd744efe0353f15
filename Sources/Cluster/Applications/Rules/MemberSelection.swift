// A connector's choice of members, from the results of its probes (ADR 55). Members are named HOST:PORT, and times are monotonic.

package struct MemberSelection: Sendable {
    /// A member that has failed its probes for this long loses its connections. It exceeds an election, and a member's drain.
    private static let failureTimeMax = Duration.seconds(5)

    private struct Health {
        /// In a row. One of the two is 0.
        var successes = 0
        var failures = 0
        var lastSuccess = Duration.zero
        /// The voters that it has listed at its last probe.
        var voters: [String] = []
    }

    package private(set) var members: [String]
    /// Where the agents say that the members are. Anybody can forge that, so these count only once they have passed a probe.
    package var hints: [String] = []
    /// Addresses that may have passed to another cluster. They get no connections. At the start, these are all.
    package private(set) var unconfirmed: Set<String>
    private var health: [String: Health] = [:]
    private var turn = 0

    package init(members: [String]) {
        self.members = members
        unconfirmed = Set(members)
    }

    package var healthy: [String] { members.filter { health[$0]?.successes ?? 0 > 0 } }

    package var toProbe: [String] { healthy.isEmpty ? Set(members + hints).sorted() : members }

    /// The member has served a linearizable read of this list.
    package mutating func succeeded(_ member: String, voters: [String], at now: Duration) {
        guard toProbe.contains(member) else { return }
        health[member] = Health(successes: (health[member]?.successes ?? 0) + 1, lastSuccess: now, voters: voters.sorted())
        unconfirmed.remove(member)
        // The first to answer after a start must not decide for those that are still to answer.
        guard unconfirmed.allSatisfy({ health[$0] != nil }) else { return }
        let lists = health.values.filter { $0.successes > 0 && !$0.voters.isEmpty }.map(\.voters)
        let best = Self.mostCommon(lists, preferring: members)
        // A host that lies must not win while the others fail a probe. After a recovery, the agents no longer list the lost members.
        let electorate = members.count { hints.isEmpty || hints.contains($0) }
        if 2 * lists.count(where: { $0 == best }) > electorate { members = best }
        health = health.filter { members.contains($0.key) }
        unconfirmed.formIntersection(members)
    }

    /// A probe has shown whether a server of this cluster is at this address.
    package mutating func identified(_ member: String, isOwn: Bool) {
        if isOwn { unconfirmed.remove(member) } else if members.contains(member) { unconfirmed.insert(member) }
    }

    package mutating func failed(_ member: String) {
        guard members.contains(member) else { return }
        health[member, default: Health()].successes = 0
        health[member, default: Health()].failures += 1
    }

    /// The healthy members in turn. Without any, the probes may be at fault, so the others are tried too.
    package mutating func next(without tried: Set<String>) -> String? {
        let excluded = tried.union(unconfirmed)
        guard let candidates = [healthy, members].map({ $0.filter { !excluded.contains($0) } }).first(where: { !$0.isEmpty }) else {
            return nil
        }
        turn += 1
        return candidates[turn % candidates.count]
    }

    /// Whether its clients would be better off elsewhere. `lastListed` is when it was last among the members.
    package func shouldLeave(_ member: String, lastListed: Duration, at now: Duration) -> Bool {
        guard health.contains(where: { $0.key != member && $0.value.successes > 1 }) else { return false }
        guard members.contains(member) else { return now - lastListed > Self.failureTimeMax }
        return health[member].map { $0.failures > 1 && now - $0.lastSuccess > Self.failureTimeMax } ?? false
    }

    /// One former host cannot keep itself on a list, or strike the others off.
    package static func mostCommon(_ lists: [[String]], preferring current: [String]) -> [String] {
        func support(_ list: [String]) -> Int { lists.count { $0 == list } }
        guard let best = lists.max(by: { (support($0), $1.joined()) < (support($1), $0.joined()) }) else { return current }
        return support(best) > support(current) ? best : current
    }
}
