// Tracks the reads that are too large for one loop iteration. `WorkScheduler` runs their steps.
//
//     begin -> `runStep` ... (one chunk each, while the client keeps up) -> `canSendMore` -> resume -> `runStep` ... -> end
//
// Compaction preserves the revisions that a read still needs, so a stalled read is aborted when a compaction waits for it.

import GRPC
import Linux
import MVCC
import Primitives
import Replica
import Transport

package protocol LongRead: AnyObject {
    /// The number of the client's connection; negative for internal calls.
    var connection: Int32 { get }
    /// Runs the next step. Returns true if another step can follow immediately.
    func runStep() -> Bool
    /// The number of bytes queued for the client.
    var queuedBytes: Int { get }
    /// The revision that compactions must keep for this read.
    var revision: Int64? { get }
    /// Aborts the read, because it has blocked a compaction for too long.
    func abort()
    /// Whether the read counts toward its client's limit of concurrent large reads.
    var countsTowardLimit: Bool { get }
}

extension LongRead {
    package var countsTowardLimit: Bool { true }
}

package final class LongReads {
    /// How long a read without progress may block a compaction. `durationMax` is the limit for a read that progresses slowly.
    private static let stallTimeout: UInt64 = 10_000_000_000
    static let durationMax: UInt64 = 600_000_000_000
    private static let stallCheckInterval: UInt64 = 1_000_000_000
    /// The most reader threads. They scale almost linearly, being bound by memory latency, but the main thread only keeps up with four.
    private static let readersMax = 4

    private final class ActiveRead {
        let read: any LongRead
        let began: UInt64
        var lastProgress: UInt64
        /// Whether a step ran since the previous stall check, and how many bytes were queued then.
        var (hasRun, queued) = (false, 0)
        var isOver = false

        init(_ read: any LongRead, at now: UInt64) { (self.read, began, lastProgress) = (read, now, now) }

        func runStep() -> Bool {
            hasRun = true
            return !isOver && read.runStep()
        }
    }

    let member: Replica
    let server: HTTPServer
    private var activeReads: [ObjectIdentifier: ActiveRead] = [:]
    private var isStallCheckScheduled = false
    /// The threads that read pairs from the store. Created for the first large response.
    private lazy var readers = (0..<min(LongReads.readersMax, ProcessControl.processorCount)).map { _ in
        Worker(name: "ranges", yieldsBetweenTasks: true)
    }
    /// The number of chunks queued for each reader.
    private lazy var tasks = [Int](repeating: 0, count: readers.count)
    /// The ranges served synchronously in the current loop iteration.
    private var served = (iteration: UInt64(0), since: UInt64(0), bytes: 0)

    init(_ member: Replica, _ server: HTTPServer) {
        self.member = member
        self.server = server
    }

    /// Up to this many reads may each have large chunks in memory; with more reads the chunks are small.
    private static let largeChunksMax = 32
    private var areChunksLarge: Bool { activeReads.count < LongReads.largeChunksMax }

    /// The size of the first part of a response, which is built synchronously (see `RangeOptions.weight`). Only larger responses are
    /// chunked.
    var beginningWeight: Int { chunkWeight * (areChunksLarge ? 4 : 2) }
    var chunkWeight: Int { member.settings.chunkWeight / (areChunksLarge ? 1 : 8) }

    /// The budget for synchronous range responses per loop iteration. Further large ranges are deferred.
    private static let servedBytesMax = 512 << 10

    func countServed(_ bytes: Int) {
        if served.iteration != member.loop.iterations { served = (member.loop.iterations, member.loop.readClock(), 0) }
        served.bytes += bytes
    }

    /// Whether a large range must be deferred. It must not overtake work that is already queued.
    var isBudgetExhausted: Bool {
        if member.scheduler.hasClientWork { return true }
        guard served.iteration == member.loop.iterations else { return false }
        // Check the elapsed time too, because a small response can be expensive: a count at an old revision, or a sorted range with a
        // limit.
        return served.bytes >= LongReads.servedBytesMax
            || member.loop.readClock() &- served.since > WorkScheduler.clientSlice
    }

    package func begin(_ read: any LongRead) {
        invariant(activeReads[ObjectIdentifier(read)] == nil, "a read began twice")
        activeReads[ObjectIdentifier(read)] = ActiveRead(read, at: member.loop.now)
        resume(read)
        if !isStallCheckScheduled { abortStalledReads() }
    }

    /// Marks a read as runnable, unless it has ended.
    package func resume(_ read: any LongRead) {
        if let active = activeReads[ObjectIdentifier(read)] { member.scheduler.resume(connection: read.connection, active.runStep) }
    }

    /// The number of a client's long reads, across all of its connections.
    func count(of client: PeerIdentity) -> Int {
        activeReads.values.count { read in
            guard read.read.countsTowardLimit, let peer = server.peer(ofConnection: read.read.connection) else { return false }
            return peer.commonName == client.commonName && (client.commonName != nil || peer.host == client.host)
        }
    }

    /// Sends a large response: its encoded beginning, then the remainder. The reply's interceptors must already have been notified.
    func send(_ reply: Reply, _ beginning: Bytes, _ rest: ResponseCursor) {
        switch reply {
        case .call(let call), .logged(let call, _):
            var isWanted = false
            server.replyOrFail(call, isLarge: true) { (output) throws(GRPCStatus) in
                output += beginning
                isWanted = true
                return false
            }
            if isWanted { begin(ChunkedResponse(self, call, rest)) }
        case .chunks(let taker): taker.remainder(beginning, rest)
        case .body: begin(BufferedResponse(self, reply, beginning, rest))
        case .intercepted(let intercepted): send(intercepted.target, beginning, rest)
        case .discard: break
        }
    }

    package func end(_ read: any LongRead) { activeReads.removeValue(forKey: ObjectIdentifier(read))?.isOver = true }

    /// Runs `body`, which reads a chunk of a response, on another thread, and then `done` here.
    func read(_ rest: ResponseCursor, _ body: @escaping @Sendable () -> Void, _ done: @escaping () -> Void) {
        guard let reader = tasks.indices.min(by: { tasks[$0] < tasks[$1] }) else { unreachable("there is a processor") }
        tasks[reader] += 1
        member.scheduler.backgroundReads += 1
        readers[reader].run(member.loop, body) { [weak self] in
            self?.tasks[reader] -= 1
            self?.member.scheduler.backgroundReads -= 1
            // The cursor keeps compaction from deleting the pairs that are being read.
            withExtendedLifetime(rest, done)
        }
    }

    /// Ends reads that hold up a compaction without making progress.
    private func abortStalledReads() {
        isStallCheckScheduled = !activeReads.isEmpty
        guard isStallCheckScheduled else { return }
        let (kv, now) = (member.state.kv, member.loop.now)
        if kv.isCompactionBlocked {
            for read in activeReads.values {
                guard let revision = read.read.revision, revision < kv.compactedRevision else { continue }
                let queued = read.read.queuedBytes
                if read.hasRun || queued != read.queued { (read.hasRun, read.queued, read.lastProgress) = (false, queued, now) }
                guard now &- read.lastProgress > LongReads.stallTimeout || now &- read.began > LongReads.durationMax else {
                    continue
                }
                end(read.read)
                read.read.abort()
            }
        }
        member.loop.schedule(after: LongReads.stallCheckInterval) { [weak self] in self?.abortStalledReads() }
    }
}
