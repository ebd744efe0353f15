// Leases. The keys attached to a lease are deleted unless a client keeps renewing it.
//
// Little is replicated: grants, revocations, the attachment of keys (through puts), and now and then a checkpoint of the remaining
// time. Only the leader knows when a lease expires. It keeps the deadlines in memory, renews them when a client calls, and proposes
// a revocation when one has passed. On followers leases never expire by themselves.
//
//                 promote(now)                      takeExpired -> revoke proposed
//     follower ------------------> leader: deadline ------------------------------> revoke applied: gone
//              <------------------         ^      |
//                    demote                +------+ renew: deadline := now + TTL; a dictionary lookup and a store
//
// Costs: a grant takes O(log n), a renewal O(1) (the heap is lazy, see ExpiryQueue), an expired lease O(log n). Leases that are not
// due cost nothing per tick. A lease takes about 100 bytes beside its keys. A change of the leader costs nothing at once; the new one
// goes through its leases in slices (`LeaderChangeLeaseScheduler`).

import GRPC
import MVCC
import Primitives
import Protobuf

package struct Lessor {
    /// The settings that are fixed when a member starts.
    package struct Settings: Sendable {
        /// The shortest TTL, in seconds. A request for a shorter lease is granted this TTL.
        package var minimumTTL: Int64 = 2
        /// Added to every lease when this member becomes the leader, so that no lease expires because of an election.
        package var electionTimeout: Nanoseconds = .second
        /// Whether to replicate lease checkpoints, so that the TTL of a long lease does not restart with each new leader.
        package var checkpoints = false
        /// Whether checkpoints are also written to the store below cluster version 3.6.
        package var persistCheckpoints = false

        package init() {}

        /// The shortest time to live that a member grants. It is 1.5 election timeouts, rounded up to seconds.
        package static func minimumTTL(electionTicks: Int, heartbeat: Nanoseconds) -> Int64 {
            let minimum = Nanoseconds(3 * electionTicks / 2) * heartbeat
            return (minimum + .second - 1) / .second
        }
    }

    package enum RenewalResult: Equatable, Sendable {
        /// The lease was renewed for `ttl` seconds. If `clearCheckpoint` is set, the caller must propose a checkpoint with a remaining TTL
        /// of 0, to clear the outdated one.
        case renewed(ttl: Int64, clearCheckpoint: Bool)
        /// The lease has expired and is being revoked. Respond with "unknown" once the revocation is applied.
        case expiring
        case unknown
        /// This member is not the leader, and only the leader can renew leases.
        case notLeader
    }

    package static let ttlMax: Int64 = 9_000_000_000
    /// At most this many leases are handed out for revocation in one `expiryInterval`.
    package static let expiredPerIntervalMax = 500
    package static let expiryInterval: Nanoseconds = 500 * .millisecond
    /// If a revocation was not applied within this time, it is proposed again.
    package static let revokeRetry: Nanoseconds = 3 * .second
    package static let checkpointInterval: Nanoseconds = 300 * .second
    package static let checkpointBatchMax = 1000
    /// After a leader change, deadlines are spread so that at most this many leases expire within any second.
    package static let expirationsPerSecondMax = 750

    /// The most outdated queue entries that one call skips. This bounds the pause when many leases granted at the same time were renewed.
    static let skippedEntriesMax = 512

    struct LeaseRecord: Sendable {
        var id: Int64
        var ttl: Int64
        /// The remaining seconds at the last checkpoint; 0 for the full time to live.
        var remainingTTL: Int64
        /// When the lease expires. This and `isCheckpointScheduled` are valid only if `leadership` is the current leadership period's
        /// number.
        var deadline = Nanoseconds.distantFuture
        var leadership: UInt32 = 0
        /// Incremented whenever this slot's lease is removed, so that queue entries for the old lease can be recognized.
        var generation: UInt32
        var isLive: Bool
        /// Whether the lease is queued in `checkpointTimes`. It is never queued twice.
        var isCheckpointScheduled = false
        var keys = SortedLeaseKeys()

        /// Restarts the lease's TTL. Returns the TTL and whether a checkpoint was set; nil if the lease has already expired.
        fileprivate mutating func renew(now: Nanoseconds) -> (ttl: Int64, hadCheckpoint: Bool)? {
            guard deadline > now else { return nil }
            // Clear the checkpointed TTL locally right away, in case the proposal that clears it on all members is lost.
            defer { remainingTTL = 0 }
            deadline = now.adding(seconds: ttl)
            return (ttl, remainingTTL > 0)
        }
    }

    /// Lease counters since the process started, for metrics.
    package struct MetricCounters: Sendable {
        package var granted: UInt64 = 0
        package var revoked: UInt64 = 0
        package var renewed: UInt64 = 0
        /// A histogram of granted TTLs, with upper bounds of 1, 2, 4... seconds. The last bucket also counts all longer TTLs.
        package var timesToLive = [UInt64](repeating: 0, count: 25)
        package var timesToLiveSum: UInt64 = 0

        mutating func granted(ttl: Int64) {
            granted += 1
            let bucket = ttl <= 1 ? 0 : 64 - (ttl - 1).leadingZeroBitCount
            timesToLive[min(bucket, timesToLive.count - 1)] += 1
            timesToLiveSum &+= UInt64(clamping: ttl)
        }
    }

    package private(set) var counts = MetricCounters()
    package let settings: Settings
    /// See `ClusterVersion.persistsLeaseCheckpoints`.
    var clusterPersistsCheckpoints = false
    package var isLeader: Bool { leadership != nil }
    /// Whether `takeExpired` has left work for its next call, which should then follow soon.
    package var isBehind: Bool { takeover != nil || hasMoreToSkip }

    private var leadership: LeadershipPeriod?
    private var leaderships: UInt32 = 0
    private var takeover: LeaderChangeLeaseScheduler?
    private var slots = LinearHashTable<Int64, UInt32>()
    private var records = PagedList<LeaseRecord>()
    private var free = PagedList<UInt32>()
    /// Maps each key that has a lease to the lease's ID. It is the inverse of `Record.keys`.
    private var leaseOfKey = LinearHashTable<HashedKey, Int64>()
    /// The leader's expiry queue. Each lease has one valid entry, due no later than its expiry or its next revocation attempt.
    private var deadlines = ExpiryQueue()
    private var checkpointTimes = ExpiryQueue()
    private var intervalStart: Nanoseconds = .min
    private var takenInInterval = 0
    private var hasMoreToSkip = false

    package init(_ settings: Settings) { self.settings = settings }

    // MARK: replicated changes

    /// Grants a lease and returns its real time to live. docs/spec/apply.md#leases describes the order of the checks.
    package mutating func grant(
        _ id: LeaseID, ttl: Int64, now: Nanoseconds, into batch: inout StoreBatch
    ) throws(GRPCStatus) -> Int64 {
        guard id != .none else { throw EtcdError.leaseNotFound }
        guard ttl <= Lessor.ttlMax else { throw EtcdError.leaseTTLTooLarge }
        guard slots[id.rawValue] == nil else { throw EtcdError.leaseExists }
        let effective = max(ttl, settings.minimumTTL)
        counts.granted(ttl: effective)
        let slot = insert(id.rawValue, ttl: effective, remainingTTL: 0)
        if isLeader { schedule(slot, until: now.adding(seconds: effective), now: now) }
        persist(slot, into: &batch)
        return effective
    }

    /// Removes the lease. The caller must first delete `keys(of:)` in the same transaction.
    package mutating func remove(_ id: LeaseID, into batch: inout StoreBatch) {
        guard let slot = slots.remove(id.rawValue) else { return }
        counts.revoked += 1
        let i = Int(slot)
        invariant(records[i].keys.isEmpty, "lease \(id) still has \(records[i].keys.count) keys")
        records[i].isLive = false
        records[i].generation &+= 1
        free.append(slot)
        batch.delete(.lease, Lessor.storeKey(id))
    }

    /// The keys attached to a lease, in the order in which revoking it deletes them; nil for an unknown lease.
    package func keys(of id: LeaseID) -> SortedLeaseKeys? {
        slots[id.rawValue].map { records[Int($0)].keys }
    }

    /// Attaches a key to lease `id`, and detaches it from its previous lease. Pass `.none` for a key deleted or written without a lease.
    package mutating func setLease(of key: RawSpan, to id: LeaseID) {
        // Fast path for stores in which no key has a lease.
        if id == .none && leaseOfKey.isEmpty { return }
        let owned = Bytes(key)
        let previous = id == .none ? leaseOfKey.remove(HashedKey(owned)) : leaseOfKey.set(HashedKey(owned), id.rawValue)
        guard previous != id.rawValue else { return }
        if let previous, let slot = slots[previous] { records[Int(slot)].keys.remove(owned) }
        if id != .none, let slot = slots[id.rawValue] { records[Int(slot)].keys.insert(owned) }
    }

    /// All keys that have a lease, in byte order.
    var keysWithLeases: [(key: Bytes, lease: Int64)] {
        leaseOfKey.entries.map { ($0.key.bytes, $0.value) }.sorted { precedes($0.key, $1.key) }
    }

    /// Whether any key has a lease.
    package var hasKeys: Bool { !leaseOfKey.isEmpty }

    package func lease(of key: Bytes) -> LeaseID { leaseOfKey[HashedKey(key)].map(LeaseID.init) ?? .none }

    /// Applies a checkpoint: the remaining TTL that a leader wrote to the log. Unknown leases are ignored.
    package mutating func checkpoint(
        _ id: LeaseID, remainingTTL: Int64, now: Nanoseconds, into batch: inout StoreBatch
    ) {
        guard let slot = slots[id.rawValue] else { return }
        let i = Int(slot)
        records[i].remainingTTL = remainingTTL
        // The store may have a checkpoint that was written with other settings, which must not outlast a renewal.
        if settings.persistCheckpoints || clusterPersistsCheckpoints || remainingTTL == 0 { persist(slot, into: &batch) }
        if leadership?.hasScheduled(records[i]) == true { scheduleCheckpoint(slot, now: now) }
    }

    // MARK: queries

    package var count: Int { slots.count }

    package func contains(_ id: LeaseID) -> Bool { slots[id.rawValue] != nil }

    /// The granted time to live, and the remaining seconds, which are nil unless this member is the leader.
    package func timeToLive(_ id: LeaseID, now: Nanoseconds) -> (granted: Int64, remaining: Int64?)? {
        guard let slot = slots[id.rawValue] else { return nil }
        let record = records[Int(slot)]
        guard let leadership else { return (record.ttl, nil) }
        return (record.ttl, max(0, leadership.deadline(of: record) - now) / .second)
    }

    package var listing: LeaseListing { LeaseListing(records: records, leadership: leadership) }

    // MARK: the leader's clock

    /// Renews a lease for a client. This is not replicated.
    package mutating func renew(_ id: LeaseID, now: Nanoseconds, isCounted: Bool = true) -> RenewalResult {
        guard isLeader else { return .notLeader }
        guard let slot = slots[id.rawValue] else { return .unknown }
        let i = Int(slot)
        // After a leader change the lease may have no deadline yet. Set one now, which is safe because it cannot have expired.
        if records[i].leadership != leaderships { schedule(slot, until: now.adding(seconds: records[i].ttl), now: now) }
        guard let (ttl, hadCheckpoint) = records[i].renew(now: now) else { return .expiring }
        if settings.checkpoints { scheduleCheckpoint(slot, now: now) }
        if isCounted { counts.renewed += 1 }
        return .renewed(ttl: ttl, clearCheckpoint: hadCheckpoint)
    }

    /// Called when this member has become the leader and has applied the first entry of its term. Each lease restarts with its checkpointed
    /// or full TTL, plus an election timeout. Leases that would expire together are spread out.
    package mutating func promote(now: Nanoseconds) {
        demote()
        leaderships += 1
        leadership = LeadershipPeriod(number: leaderships, start: now.adding(settings.electionTimeout))
        takeover = LeaderChangeLeaseScheduler(slots: records.count)
        takenInInterval = 0
        intervalStart = .min
        continueTakeover(now: now)
    }

    /// Assigns deadlines to the next few hundred leases after a leader change. A lease cannot expire until it has one.
    private mutating func continueTakeover(now: Nanoseconds) {
        guard let leadership, var going = takeover.take() else { return }
        for (slot, deadline) in going.step(records, leadership) { schedule(slot, until: deadline, now: now) }
        if !going.isFinished { takeover = going }
    }

    /// Called when this member is no longer the leader. Nothing expires here any more.
    package mutating func demote() {
        (leadership, takeover, hasMoreToSkip) = (nil, nil, false)
        deadlines.removeAll()
        checkpointTimes.removeAll()
    }

    /// Returns up to `max` leases to revoke now. A lease that is not removed is returned again after `revokeRetry`. The rate is
    /// limited across all calls.
    package mutating func takeExpired(now: Nanoseconds, max: Int) -> [LeaseID] {
        guard isLeader, max > 0 else { return [] }
        continueTakeover(now: now)
        if intervalStart == .min || now - intervalStart >= Lessor.expiryInterval {
            intervalStart = now
            takenInInterval = 0
        }
        var expired: [LeaseID] = []
        var popped = 0
        hasMoreToSkip = false
        while expired.count < max, takenInInterval < Lessor.expiredPerIntervalMax {
            hasMoreToSkip = popped - expired.count == Lessor.skippedEntriesMax
            guard !hasMoreToSkip, let due = deadlines.popDue(now) else { break }
            popped += 1
            let i = Int(due.slot)
            guard records[i].isLive, records[i].generation == due.generation else { continue }
            if records[i].deadline > now {
                deadlines.push(entry(due.slot, at: records[i].deadline))
                continue
            }
            deadlines.push(entry(due.slot, at: now.adding(Lessor.revokeRetry)))
            expired.append(LeaseID(records[i].id))
            takenInInterval += 1
        }
        return expired
    }

    /// Returns the leases whose remaining time should be written to the log now, as (id, seconds).
    package mutating func takeCheckpoints(now: Nanoseconds) -> [(id: LeaseID, remainingTTL: Int64)] {
        guard isLeader, settings.checkpoints else { return [] }
        var due: [(id: LeaseID, remainingTTL: Int64)] = []
        var popped = 0
        while due.count < Lessor.checkpointBatchMax, popped - due.count < Lessor.skippedEntriesMax, let entry = checkpointTimes.popDue(now)
        {
            popped += 1
            let i = Int(entry.slot)
            guard records[i].isLive, records[i].generation == entry.generation else { continue }
            records[i].isCheckpointScheduled = false
            let left = records[i].deadline - now
            guard left > 0 else { continue }
            let seconds = left / .second + (left % .second > 0 ? 1 : 0)
            scheduleCheckpoint(entry.slot, now: now)
            if seconds < records[i].ttl { due.append((LeaseID(records[i].id), seconds)) }
        }
        return due
    }

    // MARK: restart

    /// Loads the leases from a store, without deadlines. The caller then attaches their keys with `setLease`.
    package mutating func restore(_ view: any StoreView) throws(StoreLoadError) {
        self = Lessor(settings)
        var failure: StoreLoadError?
        view.scan(.lease, from: [], to: nil) { _, value in
            guard let stored = try? LeasePB.Lease(decoding: value) else {
                failure = .badRecord(.lease, Bytes(value))
                return false
            }
            let ttl = max(stored.ttl, settings.minimumTTL)
            _ = insert(stored.id, ttl: ttl, remainingTTL: stored.remainingTTL)
            return true
        }
        if let failure { throw failure }
    }

    // MARK: private

    private mutating func insert(_ id: Int64, ttl: Int64, remainingTTL: Int64) -> UInt32 {
        let slot: UInt32
        if let reused = free.popLast() {
            slot = reused
            let generation = records[Int(reused)].generation
            records[Int(reused)] = LeaseRecord(id: id, ttl: ttl, remainingTTL: remainingTTL, generation: generation, isLive: true)
        } else {
            slot = UInt32(records.count)
            records.append(LeaseRecord(id: id, ttl: ttl, remainingTTL: remainingTTL, generation: 0, isLive: true))
        }
        slots.set(id, slot)
        return slot
    }

    private func entry(_ slot: UInt32, at time: Nanoseconds) -> ExpiryQueue.Entry {
        ExpiryQueue.Entry(time: time, slot: slot, generation: records[Int(slot)].generation)
    }

    /// Gives a lease its first deadline since this member became the leader, and queues it for expiry.
    private mutating func schedule(_ slot: UInt32, until deadline: Nanoseconds, now: Nanoseconds) {
        let i = Int(slot)
        records[i].deadline = deadline
        records[i].leadership = leaderships
        records[i].isCheckpointScheduled = false
        deadlines.push(entry(slot, at: deadline))
        scheduleCheckpoint(slot, now: now)
    }

    /// Queues the lease's next checkpoint, unless it expires within `checkpointInterval` anyway.
    private mutating func scheduleCheckpoint(_ slot: UInt32, now: Nanoseconds) {
        let i = Int(slot)
        guard settings.checkpoints, !records[i].isCheckpointScheduled,
            records[i].deadline.adding(-now) > Lessor.checkpointInterval
        else { return }
        records[i].isCheckpointScheduled = true
        checkpointTimes.push(entry(slot, at: now.adding(Lessor.checkpointInterval)))
    }

    private func persist(_ slot: UInt32, into batch: inout StoreBatch) {
        let record = records[Int(slot)]
        var message = LeasePB.Lease()
        message.id = record.id
        message.ttl = record.ttl
        message.remainingTTL = record.remainingTTL
        batch.put(.lease, Lessor.storeKey(LeaseID(record.id)), message.encoded())
    }

    static func storeKey(_ id: LeaseID) -> Bytes { bigEndian(UInt64(bitPattern: id.rawValue)) }
}
