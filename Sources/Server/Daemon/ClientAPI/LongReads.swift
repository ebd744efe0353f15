// Reads that are too large for one turn of the member's thread. They continue after each turn, for half a millisecond altogether,
// so a put never waits longer for them. Connections take turns, and so do the reads of each: a client that lists ten thousand
// things gets no more time than any other.
//
//     begin -> goOn, goOn, ... (a piece each, as long as there is room)  ->  roomAvailable -> resume -> goOn ...  -> end
//
// Compaction keeps what a read still needs. A read that makes no progress is therefore ended when a compaction waits for it.

import Linux
import MVCC
import Primitives
import Transport

/// Work for a client that takes turns with others, a piece at a time.
protocol SlicedWork: AnyObject {
    /// The number of the client's connection; below zero for the server itself.
    var connection: Int32 { get }
    /// Does the next piece. True when another one may follow at once.
    func goOn() -> Bool
}

protocol LongRead: SlicedWork {
    /// How many bytes wait for the client.
    var queuedBytes: Int { get }
    /// The revision that compactions must keep for this read.
    var revision: Int64? { get }
    /// Ends the read, because a compaction has waited long enough.
    func giveUp()
}

final class LongReads {
    /// The time for all long reads in each turn. A piece may take a tenth or two more.
    private static let sliceNanoseconds: UInt64 = 500_000
    /// How long a compaction waits for a client that reads nothing, and for one that reads very slowly.
    private static let standstillMax: UInt64 = 10_000_000_000
    private static let durationMax: UInt64 = 600_000_000_000
    private static let lookInterval: UInt64 = 1_000_000_000
    /// They mostly wait for memory, so two of them read almost twice as much. The member's thread can send what four of them read.
    private static let readersMax = 4

    private struct Open {
        let read: any LongRead
        let began: UInt64
        var wentOn: UInt64
        /// The number of queued bytes at the last look.
        var queued = 0
    }

    private unowned let member: ReplicaServer
    private unowned let server: GRPCServer
    private var open: [ObjectIdentifier: Open] = [:]
    /// What can continue, by connection; connections take turns.
    private var ready: [Int32: Deque<any SlicedWork>] = [:]
    private var turn = Deque<Int32>()
    private var isDue = false
    private var isLooking = false
    /// They read pairs that were found. Made for the first large answer.
    private lazy var readers = (0..<min(LongReads.readersMax, LoopCount.processors)).map { _ in Worker(name: "ranges", givesWay: true) }
    /// How many pieces each of them has to read.
    private lazy var tasks = [Int](repeating: 0, count: readers.count)
    /// What was answered at once in one turn.
    private var answered = (turn: UInt64(0), since: UInt64(0), bytes: 0)
    /// The answers to which these pieces belong. Without them, a compaction could delete what is still to be read.
    private var beingRead: [ObjectIdentifier: (rest: AnswerRest, pieces: Int)] = [:]

    init(_ member: ReplicaServer, _ server: GRPCServer) {
        self.member = member
        self.server = server
    }

    /// Up to this many reads may each have large pieces in memory; with more reads the pieces are small.
    private static let largePiecesMax = 32
    private var arePiecesLarge: Bool { open.count < LongReads.largePiecesMax }

    /// The part of an answer that is built at once. A smaller answer is not a long read at all. See `RangeOptions.weight`.
    var beginningWeight: Int { arePiecesLarge ? 1 << 20 : 64 << 10 }
    var pieceWeight: Int { arePiecesLarge ? LongReads.largePieceWeight : 32 << 10 }
    static let largePieceWeight = 256 << 10

    /// Answers of this size together are all that others should wait for. Further large ones follow one by one (`LatePage`).
    private static let answeredMax = 512 << 10

    func noteAnswered(_ bytes: Int) {
        if answered.turn != member.loop.turns { answered = (member.loop.turns, Linux.Clock.monotonic(), 0) }
        answered.bytes += bytes
    }

    /// Whoever comes while others wait for their turn waits as well.
    var hasAnsweredEnough: Bool {
        if isDue { return true }
        guard answered.turn == member.loop.turns else { return false }
        // A small answer can be much work: a count in the past, or the first of a sorted list.
        return answered.bytes >= LongReads.answeredMax || Linux.Clock.monotonic() &- answered.since > LongReads.sliceNanoseconds
    }

    func begin(_ read: any LongRead) {
        let now = member.loop.now
        open[ObjectIdentifier(read)] = Open(read: read, began: now, wentOn: now)
        resume(read)
        if !isLooking { look() }
    }

    /// Called when there is room for the next piece.
    func resume(_ work: any SlicedWork) {
        if ready[work.connection] == nil {
            ready[work.connection] = Deque()
            turn.append(work.connection)
        }
        ready[work.connection]?.append(work)
        schedule()
    }

    /// Those of a client, over all of its connections.
    func count(of client: PeerIdentity) -> Int {
        open.values.count { read in
            guard !(read.read is WatchBacklog), let peer = server.peer(ofConnection: read.read.connection) else { return false }
            return peer.commonName == client.commonName && (client.commonName != nil || peer.host == client.host)
        }
    }

    func end(_ read: any LongRead) { open[ObjectIdentifier(read)] = nil }

    /// Runs `body`, which reads a piece of an answer, on another thread, and then `done` here.
    func read(_ rest: AnswerRest, _ body: @escaping @Sendable () -> Void, _ done: @escaping () -> Void) {
        guard let reader = tasks.indices.min(by: { tasks[$0] < tasks[$1] }) else { unreachable("there is a processor") }
        let id = ObjectIdentifier(rest)
        tasks[reader] += 1
        beingRead[id, default: (rest, 0)].pieces += 1
        noteWork()
        readers[reader].run(member.loop, body) { [weak self] in
            self?.isRead(id, by: reader)
            done()
        }
    }

    private func isRead(_ id: ObjectIdentifier, by reader: Int) {
        tasks[reader] -= 1
        beingRead[id]?.pieces -= 1
        if beingRead[id]?.pieces == 0 { beingRead[id] = nil }
        noteWork()
    }

    /// While the member's thread is wanted for reads, another one syncs the log.
    private func noteWork() { member.hasLongReads = isDue || !beingRead.isEmpty }

    private func schedule() {
        guard !isDue else { return }
        isDue = true
        noteWork()
        member.loop.afterTurn { [weak self] in self?.slice() }
    }

    private func slice() {
        let began = Linux.Clock.monotonic(), end = began + LongReads.sliceNanoseconds
        defer { member.turns.note("pieces of large answers", Linux.Clock.monotonic() - began) }
        repeat {
            next()
            // Pieces leave at once, while they are in the processor's cache. A read with room for more continues in this slice.
            server.flush()
        } while !turn.isEmpty && Linux.Clock.monotonic() < end
        member.state.kv.endTurn()
        isDue = false
        noteWork()
        if !turn.isEmpty { schedule() }
    }

    private func next() {
        guard !turn.isEmpty else { return }
        let connection = turn.removeFirst()
        guard let work = ready[connection]?.removeFirst() else { unreachable("a connection in turn has work that is ready") }
        var isWanted = true
        if work is any LongRead {
            isWanted = open[ObjectIdentifier(work)] != nil
            open[ObjectIdentifier(work)]?.wentOn = member.loop.now
        }
        if isWanted, work.goOn() { ready[connection]?.append(work) }
        if ready[connection]?.isEmpty == true { ready[connection] = nil } else { turn.append(connection) }
    }

    /// Ends reads that hold up a compaction without making progress.
    private func look() {
        isLooking = !open.isEmpty
        guard isLooking else { return }
        let (kv, now) = (member.state.kv, member.loop.now)
        if kv.isCompactionHeld {
            for (id, read) in open {
                guard let revision = read.read.revision, revision < kv.compactedRevision else { continue }
                let queued = read.read.queuedBytes
                if queued != read.queued {
                    open[id]?.queued = queued
                    open[id]?.wentOn = now
                    continue
                }
                guard now &- read.wentOn > LongReads.standstillMax || now &- read.began > LongReads.durationMax else { continue }
                open[id] = nil
                read.read.giveUp()
            }
        }
        member.loop.schedule(after: LongReads.lookInterval) { [weak self] in self?.look() }
    }
}
