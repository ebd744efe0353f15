// The state that a follower reports to its leader. It travels in fields of a heartbeat response that etcd neither sets nor reads.

import Primitives

package struct FollowerReport: Equatable, Sendable {
    /// How many ticks the follower's current or last WAL sync has taken.
    package var walTicks = 0
    /// The same for a commit of its store.
    package var storeTicks = 0
    /// The follower has many entries to apply, and wants no more for now.
    package var isFull = false
    /// The follower would rather not be made the leader.
    package var declinesLeadership = false

    package init() {}

    private enum Flag {
        static let isPresent: UInt64 = 1
        static let isFull: UInt64 = 2
        static let declinesLeadership: UInt64 = 4
    }

    /// Nil if the response has no report.
    init?(_ response: Message) {
        guard response.rejectHint & Flag.isPresent != 0 else { return nil }
        walTicks = Int(Int32(clamping: response.index))
        storeTicks = Int(Int32(clamping: response.logTerm))
        isFull = response.rejectHint & Flag.isFull != 0
        declinesLeadership = response.rejectHint & Flag.declinesLeadership != 0
    }

    func add(to response: inout Message) {
        response.index = UInt64(walTicks)
        response.logTerm = UInt64(storeTicks)
        response.rejectHint = Flag.isPresent | (isFull ? Flag.isFull : 0) | (declinesLeadership ? Flag.declinesLeadership : 0)
    }
}
