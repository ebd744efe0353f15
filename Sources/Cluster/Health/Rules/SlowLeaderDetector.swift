// Decides whether a leader with a slow disk should transfer leadership, and to whom. A slow disk delays every write if it is the leader's,
// and none if it is a follower's. Each agent evaluates only its own member, so two agents never move the leader at once.

import Inventory

package struct SlowLeaderDetector: Sendable {
    /// The disk must be slow in this many consecutive samples, ten seconds apart, so that a short burst does not count.
    package static let samplesMin = 4
    /// The minimum time between two transfers. It prevents flapping when several disks are intermittently slow.
    package static let pause: UInt64 = 600_000_000_000

    package struct Voter: Sendable, Equatable {
        package var name: String
        package var id: UInt64
        package var lag: UInt64
        /// The voter's fsync latency; nil if its agent does not report it.
        package var syncTime: UInt64?

        package init(name: String, id: UInt64, lag: UInt64, syncTime: UInt64? = nil) {
            self.name = name
            self.id = id
            self.lag = lag
            self.syncTime = syncTime
        }
    }

    package struct Observation: Sendable, Equatable {
        /// The time of the observation, in monotonic nanoseconds.
        package var at: UInt64
        /// Whether the leader may be moved. False if the policy forbids it, an operation is open, or the cluster is paused.
        package var mayMove = true
        package var leads = true
        package var syncTime: UInt64?
        /// The fsync latency above which a disk counts as slow.
        package var syncTimeLimit: UInt64
        /// The other healthy voters.
        package var others: [Voter]

        package init(
            at: UInt64, mayMove: Bool = true, leads: Bool = true, syncTime: UInt64? = nil, syncTimeMost: UInt64, others: [Voter]
        ) {
            self.at = at
            self.mayMove = mayMove
            self.leads = leads
            self.syncTime = syncTime
            self.syncTimeLimit = syncTimeMost
            self.others = others
        }
    }

    private var slowSamples = 0
    private var movedAt: UInt64?

    package init() {}

    /// The member that should lead now; nil when the leader should stay.
    package mutating func transferTarget(_ observation: Observation) -> Voter? {
        guard observation.mayMove, observation.leads, let own = observation.syncTime, own > observation.syncTimeLimit else {
            slowSamples = 0
            return nil
        }
        slowSamples += 1
        guard slowSamples >= Self.samplesMin else { return nil }
        if let movedAt, observation.at &- movedAt < Self.pause { return nil }
        // The other disk must be known to be much better; an unknown one may be worse.
        let better = observation.others.filter { other in
            guard let time = other.syncTime else { return false }
            return other.lag <= MemberView.lagMax && time <= observation.syncTimeLimit && time <= own / 2
        }
        guard let best = better.min(by: { ($0.syncTime ?? 0, $0.name) < ($1.syncTime ?? 0, $1.name) }) else { return nil }
        movedAt = observation.at
        slowSamples = 0
        return best
    }
}
