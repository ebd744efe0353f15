// Keeps clients away from a member that has started until it has caught up, as etcd does. They would otherwise read its past, or time out
// although the other members could serve them. Unlike etcd, a member that finds no quorum serves after a while, so that it can be examined.

import Raft
import Replica

final class StartupBarrier {
    private static let pollInterval: UInt64 = 5_000_000
    /// An election takes up to two of its timeouts, and the members must connect first.
    private static let electionTimeoutsMax: UInt64 = 3

    private let member: Replica
    private let timeout: UInt64
    private var deadline: UInt64

    /// The wait for a quorum counts from now. `electionTimeout` is in nanoseconds.
    init(_ member: Replica, electionTimeout: UInt64) {
        self.member = member
        timeout = Self.electionTimeoutsMax * electionTimeout
        deadline = member.loop.now + timeout
    }

    func wait(_ done: @escaping () -> Void) {
        guard !member.isStopped else { return }
        // Such a member never catches up, and may have the only copy of the newest data.
        if member.raft.lastRejection == .contradictsCommitted { return done() }
        switch member.catchUp.stage {
        case .current: return done()
        case .behind: deadline = member.loop.now + timeout
        case .unconfirmed: if member.loop.now >= deadline { return done() }
        }
        member.loop.schedule(after: Self.pollInterval) { self.wait(done) }
    }
}
