// Measure, once per tick, how long a disk or the quorum keeps a member waiting. Ticks are counted instead of time, so that a member which
// gets no CPU does not blame its disk or its network.

import Primitives

/// Watches the operations of one disk, which complete in order.
struct DiskStallDetector {
    private let slowTicksMin: Int
    private let idleTicksMax: Int
    private var lastCompleted: UInt64 = 0
    /// How long the disk has been working since it last completed something.
    private(set) var waitingTicks = 0
    private var lastOperationTicks = 0
    /// The total time of the slow operations since the last fast one.
    private var slowRunTicks = 0
    private var idleTicks = 0
    private let periodTicks: Int
    private var ticks = 0
    /// The longest operation in this period, and in the one before.
    private var peakTicks = (current: 0, previous: 0)

    init(electionTicks: Int) {
        slowTicksMin = max(2, electionTicks / 3)
        idleTicksMax = 5 * electionTicks
        periodTicks = 2 * electionTicks
    }

    /// The time of the current or the last operation, whichever is longer.
    var delayTicks: Int { max(waitingTicks, lastOperationTicks) }

    /// Like `delayTicks`, but one fast operation does not hide the recent slow ones of a disk whose speed varies.
    var recentDelayTicks: Int { max(delayTicks, peakTicks.current, peakTicks.previous) }

    /// For how long every operation has been slow.
    var stalledTicks: Int { slowRunTicks + (waitingTicks >= slowTicksMin ? waitingTicks : 0) }

    /// `completed` identifies the last operation that has completed.
    mutating func tick(completed: UInt64, isBusy: Bool) {
        ticks += 1
        if ticks % periodTicks == 0 { peakTicks = (0, peakTicks.current) }
        if completed != lastCompleted {
            lastCompleted = completed
            lastOperationTicks = exchange(&waitingTicks, with: 0)
            slowRunTicks = lastOperationTicks >= slowTicksMin ? slowRunTicks + lastOperationTicks : 0
            peakTicks.current = max(peakTicks.current, lastOperationTicks)
            idleTicks = 0
        } else if isBusy {
            waitingTicks += 1
        } else {
            idleTicks += 1
        }
        guard idleTicks > idleTicksMax else { return }
        lastOperationTicks = 0
        slowRunTicks = 0
    }
}

/// Watches a leader's commit index. Replication is stalled if it cannot carry one append per election timeout, or if entries queue for
/// three election timeouts.
struct CommitStallDetector {
    /// What the leader looks like at one tick.
    struct Sample {
        var commitIndex: LogIndex
        var lastIndex: LogIndex
        /// The size of the entries that one append would carry from the commit index on.
        var nextAppendBytes: Int
        /// The size of the entries that were committed after `CommitStallDetector.startIndex`.
        var committedBytes: Int
    }

    private let electionTicks: Int
    private let appendBytes: Int
    /// The commit index when the wait for the next append began.
    private(set) var startIndex: LogIndex = 0
    private var appendTicks = 0
    private var allowedTicks = 0
    /// An entry that is not committed yet, and how long it has waited.
    private var awaitedIndex: LogIndex = 0
    private(set) var waitingTicks = 0

    init(electionTicks: Int, appendBytes: Int) {
        self.electionTicks = electionTicks
        self.appendBytes = appendBytes
    }

    var isStalled: Bool { appendTicks > allowedTicks || waitingTicks > max(allowedTicks, 3 * electionTicks) }

    mutating func tick(_ sample: Sample) {
        let isCommitted = sample.commitIndex >= awaitedIndex
        waitingTicks = isCommitted ? 0 : waitingTicks + 1
        if isCommitted { awaitedIndex = sample.lastIndex }

        guard isCommitted || sample.committedBytes >= appendBytes else { return appendTicks += 1 }
        startIndex = sample.commitIndex
        allowedTicks = electionTicks + electionTicks * sample.nextAppendBytes / appendBytes
        appendTicks = 0
    }

    mutating func reset() { self = CommitStallDetector(electionTicks: electionTicks, appendBytes: appendBytes) }
}
