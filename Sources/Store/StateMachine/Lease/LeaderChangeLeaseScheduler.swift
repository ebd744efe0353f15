// How a new leader takes over the leases. Each TTL restarts, and leases that would expire together are spread out, which requires sorting
// them by deadline. With a million leases that takes longer than an election timeout, so it is done in slices:
//
//     promote | list, list, ... into a heap | take the earliest, give it its deadline, ... | finished
//
// A lease does not expire until it has been scheduled, and its TTL counts from the promotion (`LeadershipPeriod`). Spreading only extends a
// deadline, so a lease never expires earlier than reported to a client.

import Primitives

/// One period of this member's leadership. Lease deadlines are tagged with its number, so those of earlier periods need not be cleared.
struct LeadershipPeriod: Sendable {
    let number: UInt32
    /// The time from which the TTLs of existing leases count.
    let start: Nanoseconds

    func hasScheduled(_ record: Lessor.LeaseRecord) -> Bool { record.leadership == number }

    func deadline(of record: Lessor.LeaseRecord) -> Nanoseconds {
        hasScheduled(record) ? record.deadline : start.adding(seconds: record.remainingTTL > 0 ? record.remainingTTL : record.ttl)
    }
}

struct LeaderChangeLeaseScheduler {
    /// How many leases one step adds to the heap, or takes from it. Each takes one or two microseconds in a heap of a million.
    static let stepLeases = 256

    private var unlisted: Range<Int>
    private var listed = ExpiryQueue()
    /// The most recently assigned deadlines, up to the number allowed within one second.
    private var recent = Deque<Nanoseconds>()

    init(slots: Int) { unlisted = 0..<slots }

    var isFinished: Bool { unlisted.isEmpty && listed.count == 0 }

    /// Returns the next leases to schedule. Those that were renewed, revoked or granted since the promotion are left out.
    mutating func step(_ records: PagedList<Lessor.LeaseRecord>, _ leadership: LeadershipPeriod) -> [(slot: UInt32, deadline: Nanoseconds)]
    {
        func isWaiting(_ slot: Int) -> Bool { records[slot].isLive && !leadership.hasScheduled(records[slot]) }

        for slot in unlisted.prefix(Self.stepLeases) where isWaiting(slot) {
            let record = records[slot]
            listed.push(ExpiryQueue.Entry(time: leadership.deadline(of: record), slot: UInt32(slot), generation: record.generation))
        }
        unlisted = unlisted.dropFirst(Self.stepLeases)
        guard unlisted.isEmpty else { return [] }
        var next: [(slot: UInt32, deadline: Nanoseconds)] = []
        for _ in 0..<Self.stepLeases {
            guard let earliest = listed.popDue(.distantFuture) else { break }
            if isWaiting(Int(earliest.slot)) { next.append((earliest.slot, spread(earliest.time))) }
        }
        return next
    }

    /// Postpones a deadline if necessary, so that at most `expirationsPerSecondMax` leases expire within any second. Revoking a hundred
    /// thousand leases at once would stall a cluster that has just lost its leader.
    private mutating func spread(_ wanted: Nanoseconds) -> Nanoseconds {
        let deadline = recent.count < Lessor.expirationsPerSecondMax ? wanted : max(wanted, recent.removeFirst().adding(.second))
        recent.append(deadline)
        return deadline
    }
}
