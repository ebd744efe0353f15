// Schedules reads that are too large for one loop iteration. After each iteration they run for half a millisecond in total, so they never
// delay a put by more than that. Connections are served round-robin, as are the reads of each connection: a client with ten thousand reads
// gets no more time than any other.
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

/// Work for a client that runs in short steps, interleaved with other clients' work.
package protocol IncrementalWork: AnyObject {
    /// The number of the client's connection; negative for internal calls.
    var connection: Int32 { get }
    /// Runs the next step. Returns true if another step can follow immediately.
    func runStep() -> Bool
}

package protocol LongRead: IncrementalWork {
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

package final class LongReadScheduler {
    /// The time budget for all long reads per loop iteration. The last step may overrun it by 0.1 to 0.2 ms.
    private static let sliceNanoseconds: UInt64 = 500_000
    /// How long a read without progress may block a compaction. `durationMax` is the limit for a read that progresses slowly.
    private static let stallTimeout: UInt64 = 10_000_000_000
    private static let durationMax: UInt64 = 600_000_000_000
    private static let stallCheckInterval: UInt64 = 1_000_000_000
    /// The most reader threads. They scale almost linearly, being bound by memory latency, but the main thread only keeps up with four.
    private static let readersMax = 4

    private struct ActiveRead {
        let read: any LongRead
        let began: UInt64
        var lastProgress: UInt64
        /// The number of queued bytes at the previous stall check.
        var queued = 0
    }

    unowned let member: ReplicaServer
    unowned let server: HTTPServer
    private var activeReads: [ObjectIdentifier: ActiveRead] = [:]
    /// Runnable work by connection. Connections are served round-robin.
    private var ready: [Int32: Deque<any IncrementalWork>] = [:]
    private var roundRobin = Deque<Int32>()
    private var isDue = false
    private var isStallCheckScheduled = false
    /// The threads that read pairs from the store. Created for the first large response.
    private lazy var readers = (0..<min(LongReadScheduler.readersMax, ProcessControl.processorCount)).map { _ in
        Worker(name: "ranges", yieldsBetweenTasks: true)
    }
    /// The number of chunks queued for each reader.
    private lazy var tasks = [Int](repeating: 0, count: readers.count)
    /// The ranges served synchronously in the current loop iteration.
    private var served = (iteration: UInt64(0), since: UInt64(0), bytes: 0)
    /// The responses that have chunks on reader threads. Retaining their cursors keeps compaction from deleting the pairs being read.
    private var beingRead: [ObjectIdentifier: (rest: ResponseCursor, chunks: Int)] = [:]

    init(_ member: ReplicaServer, _ server: HTTPServer) {
        self.member = member
        self.server = server
    }

    /// Up to this many reads may each have large chunks in memory; with more reads the chunks are small.
    private static let largeChunksMax = 32
    private var areChunksLarge: Bool { activeReads.count < LongReadScheduler.largeChunksMax }

    /// The size of the first part of a response, which is built synchronously (see `RangeOptions.weight`). Only larger responses are
    /// chunked.
    var beginningWeight: Int { areChunksLarge ? 1 << 20 : 64 << 10 }
    var chunkWeight: Int { areChunksLarge ? ReplicaServer.largeChunkWeight : 32 << 10 }

    /// The budget for synchronous range responses per loop iteration. Further large ranges are deferred (`DeferredRange`).
    private static let servedBytesMax = 512 << 10

    func countServed(_ bytes: Int) {
        if served.iteration != member.loop.iterations { served = (member.loop.iterations, Linux.Clock.monotonic(), 0) }
        served.bytes += bytes
    }

    /// Whether a large range must be deferred. It must not overtake work that is already queued.
    var isBudgetExhausted: Bool {
        if isDue { return true }
        guard served.iteration == member.loop.iterations else { return false }
        // Check the elapsed time too, because a small response can be expensive: a count at an old revision, or a sorted range with a
        // limit.
        return served.bytes >= LongReadScheduler.servedBytesMax
            || Linux.Clock.monotonic() &- served.since > LongReadScheduler.sliceNanoseconds
    }

    package func begin(_ read: any LongRead) {
        let now = member.loop.now
        activeReads[ObjectIdentifier(read)] = ActiveRead(read: read, began: now, lastProgress: now)
        resume(read)
        if !isStallCheckScheduled { abortStalledReads() }
    }

    /// Marks `work` as runnable.
    package func resume(_ work: any IncrementalWork) {
        if ready[work.connection] == nil {
            ready[work.connection] = Deque()
            roundRobin.append(work.connection)
        }
        ready[work.connection]?.append(work)
        schedule()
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

    package func end(_ read: any LongRead) { activeReads[ObjectIdentifier(read)] = nil }

    /// Runs `body`, which reads a chunk of a response, on another thread, and then `done` here.
    func read(_ rest: ResponseCursor, _ body: @escaping @Sendable () -> Void, _ done: @escaping () -> Void) {
        guard let reader = tasks.indices.min(by: { tasks[$0] < tasks[$1] }) else { unreachable("there is a processor") }
        let id = ObjectIdentifier(rest)
        tasks[reader] += 1
        beingRead[id, default: (rest, 0)].chunks += 1
        updateHasLongReads()
        readers[reader].run(member.loop, body) { [weak self] in
            self?.didReadChunk(id, by: reader)
            done()
        }
    }

    private func didReadChunk(_ id: ObjectIdentifier, by reader: Int) {
        tasks[reader] -= 1
        beingRead[id]?.chunks -= 1
        if beingRead[id]?.chunks == 0 { beingRead[id] = nil }
        updateHasLongReads()
    }

    /// Lets the member know whether long reads are pending. If so, it syncs the WAL on a background thread to keep the main thread free.
    private func updateHasLongReads() { member.hasLongReads = isDue || !beingRead.isEmpty }

    private func schedule() {
        guard !isDue else { return }
        isDue = true
        updateHasLongReads()
        member.loop.afterIteration { [weak self] in self?.runTimeSlice() }
    }

    private func runTimeSlice() {
        let began = Linux.Clock.monotonic(), end = began + LongReadScheduler.sliceNanoseconds
        defer { member.iterationTimes.note("sending large responses", Linux.Clock.monotonic() - began) }
        repeat {
            next()
            // Chunks are flushed immediately, while they are in the CPU cache. A read whose client keeps up continues in this slice.
            server.flush()
        } while !roundRobin.isEmpty && Linux.Clock.monotonic() < end
        member.state.kv.releaseView()
        isDue = false
        updateHasLongReads()
        if !roundRobin.isEmpty { schedule() }
    }

    private func next() {
        guard !roundRobin.isEmpty else { return }
        let connection = roundRobin.removeFirst()
        guard let work = ready[connection]?.removeFirst() else { unreachable("a scheduled connection has runnable work") }
        var isWanted = true
        if work is any LongRead {
            isWanted = activeReads[ObjectIdentifier(work)] != nil
            activeReads[ObjectIdentifier(work)]?.lastProgress = member.loop.now
        }
        if isWanted, work.runStep() { ready[connection]?.append(work) }
        if ready[connection]?.isEmpty == true { ready[connection] = nil } else { roundRobin.append(connection) }
    }

    /// Ends reads that hold up a compaction without making progress.
    private func abortStalledReads() {
        isStallCheckScheduled = !activeReads.isEmpty
        guard isStallCheckScheduled else { return }
        let (kv, now) = (member.state.kv, member.loop.now)
        if kv.isCompactionBlocked {
            for (id, read) in activeReads {
                guard let revision = read.read.revision, revision < kv.compactedRevision else { continue }
                let queued = read.read.queuedBytes
                if queued != read.queued {
                    activeReads[id]?.queued = queued
                    activeReads[id]?.lastProgress = now
                    continue
                }
                guard now &- read.lastProgress > LongReadScheduler.stallTimeout || now &- read.began > LongReadScheduler.durationMax else {
                    continue
                }
                activeReads[id] = nil
                read.read.abort()
            }
        }
        member.loop.schedule(after: LongReadScheduler.stallCheckInterval) { [weak self] in self?.abortStalledReads() }
    }
}
