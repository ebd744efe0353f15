// Puts changes and states into order, and cuts them into the segments of runs. It holds each segment until its upload has succeeded.

import Protobuf

package struct ChangeBuffer: Sendable {
    package struct Origin: Sendable {
        package var timeline: BackupTimeline
        var host: String
        var coveyVersion: String

        package init(_ timeline: BackupTimeline, host: String, coveyVersion: String) {
            (self.timeline, self.host, self.coveyVersion) = (timeline, host, coveyVersion)
        }
    }

    /// The cluster had `state` at `revision`, at some time between `requested` and `received`.
    package struct Checkpoint: Sendable {
        package var state: ClusterState
        package var revision: Int64
        /// The last Raft entry that the state includes.
        package var index: UInt64
        package var term: UInt64
        package var requested: BackupTimestamp
        package var received: BackupTimestamp
        /// The revisions' timestamps are exact only from then on.
        package var continuousSince = BackupTimestamp(seconds: 0)

        package init(
            state: ClusterState, revision: Int64, index: UInt64 = 0, term: UInt64 = 0, requested: BackupTimestamp, received: BackupTimestamp
        ) {
            (self.index, self.term) = (index, term)
            (self.state, self.revision, self.requested, self.received) = (state, revision, requested, received)
        }
    }

    package struct Segment: Sendable {
        package var header: ChangeSegmentHeader
        /// Nil for a heartbeat.
        package var content: [UInt8]?
    }

    private static let segmentBytes = 8 << 20
    /// While the changes lag behind, only the oldest checkpoints and the newest one are kept.
    private static let waitingMax = 16

    private let origin: Origin
    package private(set) var run: String
    private var sequence: Int64 = 0
    private var open: ChangeSegmentWriter
    private var closed: [Segment] = []
    /// The checkpoints of revisions that have not been added yet.
    private var waiting: [Checkpoint] = []
    /// The state that this run has recorded.
    private var recorded = ClusterState()
    private var entry: (index: UInt64, term: UInt64) = (0, 0)
    /// The period that the open segment covers. Nil before the first checkpoint, and after a gap.
    private var observed: (since: BackupTimestamp, until: BackupTimestamp)?
    private var observedRevision: Int64 = 0

    package init(_ origin: Origin, run: String, after revision: Int64) {
        (self.origin, self.run) = (origin, run)
        open = ChangeSegmentWriter(origin.timeline, after: revision, host: origin.host, coveyVersion: origin.coveyVersion)
    }

    /// The last revision that was added.
    package var revision: Int64 { open.last }
    package var bytes: Int { closed.reduce(open.bytes.count) { $0 + ($1.content?.count ?? 0) } }
    package var isCaughtUp: Bool { waiting.isEmpty }

    // MARK: Adding

    package typealias Clock = (Int64) -> (moment: BackupTimestamp, through: Int64)

    /// Adds whole revisions as a Covey member sends them.
    package mutating func add(records: [UInt8], timestamp: Clock) throws(ChangeSegmentCorruption) {
        try open.add(records: records, timestamp: timestamp)
        placeCheckpoints()
    }

    /// The last revision that is missing before or among these changes. A watch on all keys must see every revision.
    package func lastMissingRevision(in changes: [ChangeRecord]) -> Int64? {
        let revisions = [revision] + changes.map(\.revision).filter { $0 > revision }
        return zip(revisions, revisions.dropFirst()).filter { $1 > $0 + 1 }.last.map { $1 - 1 }
    }

    /// Adds whole revisions from a watch. Those that the buffer has passed are ignored.
    package mutating func add(_ changes: [ChangeRecord], timestamp: Clock) {
        var rest = changes.drop { [revision] in $0.revision <= revision }
        while let first = rest.first {
            let batch = rest.prefix { $0.revision == first.revision }
            open.add(Array(batch), timestamp: timestamp(first.revision).moment)
            rest = rest.dropFirst(batch.count)
        }
        placeCheckpoints()
    }

    package mutating func add(_ checkpoint: Checkpoint) {
        if waiting.count == Self.waitingMax { waiting.removeLast() }
        waiting.append(checkpoint)
        placeCheckpoints()
    }

    private mutating func placeCheckpoints() {
        while let checkpoint = waiting.first, checkpoint.revision <= open.last {
            waiting.removeFirst()
            // No segment may cover a period in which the cluster changed unobserved, as while this process was suspended.
            if let until = observed?.until, until < checkpoint.continuousSince,
                checkpoint.revision != observedRevision || checkpoint.state != recorded
            {
                cut()
                observed = nil
            }
            observedRevision = checkpoint.revision
            if checkpoint.state != recorded {
                var difference = checkpoint.state.difference(from: recorded)
                (difference.revision, difference.time) = (checkpoint.revision, checkpoint.received.nanoseconds)
                open.add(difference)
                recorded = checkpoint.state
            }
            entry = (checkpoint.index, checkpoint.term)
            observed = (observed?.since ?? checkpoint.received, max(observed?.until ?? checkpoint.requested, checkpoint.requested))
        }
        if open.bytes.count > Self.segmentBytes { cut() }
    }

    /// With `revision`, the new run begins after a gap that ends there.
    package mutating func beginRun(_ id: String, after revision: Int64? = nil) {
        cut()
        (run, sequence, recorded) = (id, 0, ClusterState())
        if let revision { (open, observed, waiting) = (newWriter(after: revision), nil, []) }
    }

    // MARK: Taking

    /// The oldest segment that has not been removed. `isDue` closes the open segment for that.
    package mutating func next(isDue: Bool, orHeartbeat: Bool) -> Segment? {
        if closed.isEmpty, isDue { cut() }
        return closed.first ?? (orHeartbeat && open.isEmpty && sequence > 0 && observed != nil ? Segment(header: header) : nil)
    }

    package mutating func remove(_ header: ChangeSegmentHeader) { closed.removeAll { $0.header == header } }

    private var header: ChangeSegmentHeader {
        let never = BackupTimestamp(seconds: 0)
        var header = ChangeSegmentHeader(
            origin.timeline, run: run, sequence: sequence, first: open.first, last: open.last, since: observed?.since ?? never,
            complete: observed?.until ?? never)
        (header.index, header.term) = entry
        return header
    }

    private mutating func cut() {
        guard !open.isEmpty else { return }
        closed.append(Segment(header: header, content: open.finish()))
        open = newWriter(after: open.last)
        sequence += 1
        observed = observed.map { (max($0.since, $0.until), $0.until) }
    }

    private func newWriter(after revision: Int64) -> ChangeSegmentWriter {
        ChangeSegmentWriter(origin.timeline, after: revision, host: origin.host, coveyVersion: origin.coveyVersion)
    }
}
