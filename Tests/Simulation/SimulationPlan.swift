// The parameters of one run, drawn from the seed at the start, so that runs differ in kind and not only in detail.

import Primitives
import Raft

struct SimulationPlan {
    var voters: Int
    var clients: Int
    var lockClients: Int
    var faultTime: Microseconds
    /// The run goes on at least this long after the faults, which in some runs is long enough for leases to expire.
    var healedTime: Microseconds
    var tick: Microseconds = 10_000
    var faultEvery: Microseconds

    // Network.
    var delayMax: Microseconds
    var lossPercent: Int
    var duplicatePercent: Int
    var straggleOneIn: Int

    // Disk.
    var syncMax: Microseconds
    var slowSyncOneIn: Int
    /// The number of queued flushes or batches at which the WAL and the store report a backlog.
    var backlogMax: Int

    // Member.
    var preVote: Bool
    var mixedPreVote: Bool
    var appendBytesMax: Int
    var applyBytesMax: Int
    var inflightMessagesMax: Int
    var entryBytesMax: Int
    var chunkWeight: Int
    var hasIOThreads: Bool
    var preemptionOneIn: Int
    var workerDelayMax: Microseconds
    var snapshotEvery: Int
    var catchUpEntries: Int
    var largeStoreBytes: Int
    var iterationDelayMax: Microseconds
    var peerQueueBytes: Int
    var snapshotOverheadBytes: Int

    // Faults in play.
    /// If set, this is the only fault.
    var sickness: Sickness?
    /// Links have little bandwidth, and the disks of the WAL and of the store hang, each on its own.
    var bottlenecks: Bool
    var crashes: Bool
    var partitions: Bool
    var pauses: Bool
    /// Links stall for longer than an election.
    var stalls: Bool
    /// Faults strike at the moment when a member sends a particular kind of message.
    var triggers: Bool
    var membership: Bool
    var transfers: Bool
    /// Whether hosts report that a member's process has ended. Sometimes they are wrong.
    var refusals: Bool
    /// Disks are rolled back to old copies.
    var diskRollbacks: Bool
    /// The power or the disk fails at a write, in the middle of a loop iteration.
    var writesFail: Bool
    /// Stores are damaged. Not combined with membership changes, after which a damaged member may know none of the current members.
    var bitFlips: Bool

    // State machine.
    var usesAuth: Bool
    var batchEvery: Microseconds
    var storeSyncMax: Microseconds
    var backgroundRequestEvery: Microseconds

    init(_ random: inout SeededRandom) {
        func pick<T>(_ values: [T]) -> T { values[Int.random(in: 0..<values.count, using: &random)] }
        voters = pick([1, 2, 3, 3, 3, 3, 5, 5])
        clients = pick([2, 3, 4])
        faultTime = pick([1_500_000, 2_500_000, 4_000_000])
        healedTime = random.chance(1, in: 10) ? 2_500_000 : 0
        faultEvery = pick([60_000, 150_000, 400_000])
        delayMax = pick([500, 2_000, 8_000])
        lossPercent = pick([0, 0, 1, 5, 20])
        duplicatePercent = pick([0, 0, 2, 10])
        straggleOneIn = pick([1_000_000, 200, 30])
        syncMax = pick([200, 2_000, 10_000])
        slowSyncOneIn = pick([1_000_000, 300, 40])
        backlogMax = pick([5, 1_000_000, 1_000_000])
        preVote = random.chance(3, in: 4)
        mixedPreVote = random.chance(1, in: 5)
        appendBytesMax = pick([1, 300, 1 << 20])
        applyBytesMax = pick([1, 400, 1 << 20])
        inflightMessagesMax = pick([1, 4, 512])
        entryBytesMax = pick([3_000, 1 << 28, 1 << 28, 1 << 28])
        chunkWeight = pick([64, 400, 1 << 18])
        hasIOThreads = random.chance(1, in: 2)
        preemptionOneIn = pick([30, 300, 1_000_000])
        workerDelayMax = pick([200, 5_000, 40_000])
        snapshotEvery = pick([10, 50, 200, 1_000_000])
        catchUpEntries = pick([0, 5, 50])
        iterationDelayMax = pick([0, 0, 300, 3_000])
        crashes = random.chance(4, in: 5)
        partitions = random.chance(4, in: 5)
        pauses = random.chance(1, in: 2)
        membership = random.chance(1, in: 2)
        transfers = random.chance(1, in: 2)
        refusals = random.chance(1, in: 2)
        diskRollbacks = crashes && random.chance(1, in: 2)
        bitFlips = !membership && random.chance(2, in: 3)
        writesFail = crashes && random.chance(1, in: 2)
        batchEvery = pick([2_000, 20_000, 150_000])
        storeSyncMax = pick([1_000, 20_000, 200_000])
        backgroundRequestEvery = pick([5_000, 15_000, 50_000])
        usesAuth = random.chance(1, in: 3)
        stalls = random.chance(1, in: 2)
        triggers = random.chance(1, in: 2)
        largeStoreBytes = pick([0, 3_000, .max, .max])
        peerQueueBytes = pick([100, 2_000, 2 << 20])
        snapshotOverheadBytes = pick([0, 16 << 20])
        bottlenecks = random.chance(1, in: 2)
        lockClients = pick([0, 0, 2, 3])
        if random.chance(1, in: 8) { isolate(pick(Sickness.allCases), voters: pick([3, 3, 5])) }
    }

    /// Removes all other faults, and gives the limits the proportions that they have in production.
    private mutating func isolate(_ sickness: Sickness, voters: Int) {
        self.sickness = sickness
        self.voters = voters
        faultTime = 3_000_000
        delayMax = min(delayMax, 2_000)
        syncMax = min(syncMax, 2_000)
        storeSyncMax = 1_000
        batchEvery = tick
        iterationDelayMax = min(iterationDelayMax, 300)
        workerDelayMax = 200
        backgroundRequestEvery = 50_000
        lossPercent = 0
        duplicatePercent = 0
        straggleOneIn = .max
        slowSyncOneIn = .max
        preemptionOneIn = .max
        backlogMax = 60
        appendBytesMax = 1_500
        applyBytesMax = 1 << 20
        peerQueueBytes = 3_000
        inflightMessagesMax = 512
        entryBytesMax = 100_000
        preVote = true
        mixedPreVote = false
        membership = false
        writesFail = false
        usesAuth = false
    }
}
