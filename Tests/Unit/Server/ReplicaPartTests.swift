// The parts of a replica, each on its own: the test plays the others, and advances the clock.

import Formats
import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import StateMachine
import TestSupport
import Testing
import Transport

@testable import API
@testable import Replica

extension PutRequest: ProposableRequest { package static var requestKind: UInt32 { RequestKind.put } }

@Suite final class ReplicaPartTests {
    private final class ManualClock: LoopSimulation {
        var now: UInt64 = 100_000_000_000
        func readClock() -> UInt64 { now }
        func readWallClock() -> UInt64 { now }
        func randomNumber() -> UInt64 { 1 }
        func run(on worker: Worker, _ task: @escaping () -> Void) { task() }
    }

    private final class RecordingLog: ReplicaLog {
        let (directory, isSyncing) = ("", false)
        var isBacklogged = false
        var writtenBytes = 0
        var calls: [String] = []
        var oldestAffordable: LogIndex = 0
        func append(term: Term, index: LogIndex, kind: UInt64, data: Bytes?) {}
        func append(_ snapshot: WALSnapshotRecord) { calls.append("snapshot \(snapshot.index)") }
        func set(_ state: WALHardState) {}
        func sync() { calls.append("sync") }
        func syncInBackground(ticket: UInt64) {}
        func releaseSegments(upTo index: LogIndex) { calls.append("release \(index)") }
        func firstIndex(holding bytes: Int) -> LogIndex { oldestAffordable }
        func prepare(_ scan: WALEntryScan) -> @Sendable () throws -> WALEntryScan { { scan } }
    }

    private let (clock, log, other) = (ManualClock(), RecordingLog(), MemberID(2))
    private let directory = temporaryDirectory("parts")
    private let loop: EventLoop
    private let storage: RecoveredStorage
    private var settings = ReplicaSettings()
    private var context: ReplicaContext!

    private lazy var wal = WALWriter(context, log, syncs: storage.syncs)
    private lazy var leadership = Leadership(context)
    private lazy var proposals = Proposals(context, Responder(), leadership, log)
    private lazy var reads = Reads(context, leadership, SlowRequestLog(context, wal))
    private lazy var truncator = LogTruncator(context, wal, storage.loader.disk, Worker(name: "test"), restart: .init())

    init() throws {
        loop = EventLoop(simulation: clock)
        storage = try RecoveredStorage(in: directory, loop)
    }

    deinit { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }

    private var id: MemberID { storage.state.settings.member }

    private func begin(voters: [MemberID], learners: [MemberID] = []) {
        var restart = RaftNode.InitialState()
        restart.confState = Raft.ConfState(voters: voters.sorted(), learners: learners)
        context = ReplicaContext(settings, loop, RaftNode(settings: .init(id: id), seed: 1, restart: restart), storage.state, storage.store)
    }

    private func follow() {
        begin(voters: [id, other])
        context.raft.step(Message(.heartbeat, to: id, from: other, term: 7))
        drive()
    }

    private func lead(learners: [MemberID] = []) {
        begin(voters: [id], learners: learners)
        context.raft.campaign()
        drive()
        leadership.termBegan(context.raft.term)
    }

    /// Returns the messages that Raft sends. Every entry is applied as an empty one.
    @discardableResult
    private func drive() -> [Message] {
        var (sent, output) = ([Message](), Bytes())
        while context.raft.hasReady {
            let (ready, empty) = (context.raft.ready(), Bytes())
            sent += ready.messages
            if let ticket = ready.ticket { context.raft.persisted(through: ticket) }
            for response in ready.readStates { reads.confirm(response) }
            for entry in ready.committed {
                _ = context.state.apply(index: entry.index, term: entry.term, data: empty.rawSpan, isAwaited: false, output: &output)
                context.raft.applied(to: entry.index)
            }
        }
        return sent
    }

    private func commit(_ count: Int, bytes: Int = 1) {
        for _ in 0..<count { _ = context.raft.propose(Bytes(repeating: 1, count: bytes)) }
        drive()
    }

    private func advance(_ time: UInt64) {
        clock.now += time
        loop.iterate { true }
    }

    @Test func `a leader's own decisions are not forwarded to the next leader`() {
        follow()
        proposals.add(LeaseRevokeRequest(id: 1), asLeader: true, .discard)
        proposals.add(.normal, .discard) { _ in [2] }
        proposals.offer()
        #expect(drive().flatMap(\.entries).map(\.data) == [[2]])
    }

    @Test func `without a leader, proposals are bounded by their size and time out`() {
        settings.entryBytesMax = 10
        begin(voters: [id, other])
        var results: [Result<Bytes, GRPCStatus>] = []
        for _ in 0..<2 { proposals.add(LeaseRevokeRequest(id: 1), .body { results.append($0) }) }
        proposals.offer()
        advance(settings.requestTimeout)
        proposals.expire()
        proposals.add(LeaseRevokeRequest(id: 1), .body { results.append($0) })
        #expect(results == [.failure(EtcdError.tooManyRequests), .failure(EtcdError.timeout)] && proposals.count == 1)
    }

    @Test(arguments: [0, 9] as [LogIndex])
    func `each retry of a read has a new token, and a response to any of them counts`(index: LogIndex) {
        follow()
        var results: [GRPCStatus?] = []
        reads.linearizable { results.append($0) }
        reads.requestIndex()
        advance(settings.readRetryInterval)
        reads.expire()
        let tokens = drive().compactMap { $0.entries[0].data }
        #expect(Set(tokens).count == 2)
        context.raft.step(Message(.readIndexResponse, to: id, from: other, term: 7, index: index, entries: [Entry(data: tokens[0])]))
        drive()
        reads.runReady()
        advance(settings.requestTimeout)
        reads.expire()
        #expect(results == [index == 0 ? nil : EtcdError.timeoutDueToConnectionLost], "a read whose index is never applied times out")
    }

    @Test func `a single voter that is adding another one does not read at once`() {
        lead()
        #expect(reads.areLocal)
        context.raft.proposeConfChange([1])
        #expect(!reads.areLocal)
    }

    @Test func `a single voter with a learner does not read at once`() {
        lead(learners: [other])
        #expect(context.raft.isOnlyVoter && !reads.areLocal)
    }

    @Test func `a follower drops entries only while applying can shrink its backlog`() {
        settings.entryBytesMax = 10
        follow()
        var append = Message(
            .append, to: id, from: other, term: 7, entries: [Entry(term: 7, index: 1, data: Bytes(repeating: 1, count: 99))])
        context.raft.step(append)
        #expect(!proposals.shouldDrop(append))
        append.commit = 1
        context.raft.step(append)
        #expect(proposals.shouldDrop(append))
    }

    @Test func `a forwarded write that is dropped is counted`() {
        settings.entryBytesMax = settings.bulkBytesMin
        begin(voters: [id, other])
        log.isBacklogged = true
        let entry = Entry(data: Bytes(repeating: 1, count: settings.bulkBytesMin))
        var message = Message(.propose, to: id, from: other, entries: [entry, entry, entry])
        proposals.delayForwarded(&message)
        #expect(message.entries.isEmpty && context.metrics.droppedForwardedWrites == 1)
        advance(settings.requestTimeout)
        proposals.expire()
        #expect(context.metrics.droppedForwardedWrites == 3)
    }

    @Test func `an entry is written and synced before it is applied`() {
        let replica = Replica(storage, settings: settings, loop: loop)
        replica.start(nil)
        advance(1)
        let before = replica.wal.log.writtenBytes
        var wasSynced: Bool?
        replica.proposals.add(LeaseGrantRequest(ttl: 9, id: 1), .body { _ in wasSynced = replica.wal.log.writtenBytes > before })
        advance(1)
        #expect(wasSynced == true)
    }

    @Test(arguments: [(599, 1 << 30, true), (601, 1 << 30, false), (1, 1, false)] as [(UInt64, Int, Bool)])
    func `a hash outlasts a compaction, within limits of time and space`(seconds: UInt64, quota: Int, succeeds: Bool) throws {
        settings.quotaBytes = quota
        let replica = Replica(storage, settings: settings, loop: loop)
        let api = ClientAPI(member: replica, server: HTTPServer(loop: loop, router: GRPCRouter()), hasher: NoPasswords())
        replica.start(nil)
        advance(1)
        for value: UInt8 in 1...3 { replica.proposals.add(PutRequest(key: [1], value: [value]), .discard) }
        advance(1)
        let (kv, expected) = (replica.state.kv, try replica.state.kv.hash(2))
        var result: Result<StoreHash, GRPCStatus>?
        api.maintenance.hash(2) { result = $0 }
        try kv.compact(4)
        #expect(!kv.compactionStep(budget: 100))
        advance(seconds * 1_000_000_000)
        #expect(result == (succeeds ? .success(expected) : .failure(GRPCStatus(KeyValueError.compacted))))
        #expect(kv.compactionStep(budget: 100))
    }

    @Test func `the steps of a long job do not deepen the stack`() {
        lead()
        var depths: [Int] = []
        WorkScheduler(context).resume(connection: -1) {
            var local = 0
            depths.append(unsafe withUnsafeMutablePointer(to: &local) { Int(bitPattern: $0) })
            return depths.count < 100
        }
        advance(1)
        #expect(depths.count == 100 && Set(depths).count == 1)
    }

    /// Raft turns a refused membership change into an empty entry.
    @Test func `a second empty entry of a term does not restart lease TTLs`() throws {
        lead()
        var batch = StoreBatch(number: 1)
        _ = try context.state.lessor.grant(LeaseID(5), ttl: 10, now: .second, into: &batch)
        context.state.clock.now = 6 * .second
        leadership.termBegan(context.raft.term)
        #expect(context.state.lessor.timeToLive(LeaseID(5), now: 6 * .second)?.remaining == 5)
    }

    @Test func `the WAL is released up to the second newest snapshot, behind the store`() {
        settings.snapshotCount = 10
        lead()
        #expect(!truncator.captureIfDue())
        commit(10)
        #expect(truncator.captureIfDue() && !truncator.captureIfDue(), "one file at a time")
        truncator.stored(through: 10)
        advance(1)
        #expect(log.calls == [])
        truncator.stored(through: 11)
        advance(1)
        commit(1)
        log.writtenBytes = 33 << 20
        #expect(truncator.captureIfDue(), "large entries make a file due before their count does")
        truncator.stored(through: 12)
        advance(1)
        #expect(log.calls == ["snapshot 11", "sync", "snapshot 12", "sync", "release 11"])
    }

    @Test func `the WAL of a large store is kept for a lagging member, as far as there is room`() {
        (settings.snapshotCount, settings.largeStoreBytes) = (5, 0)
        lead(learners: [other])
        for _ in 0..<3 {
            commit(10)
            #expect(truncator.captureIfDue())
            truncator.stored(through: context.state.appliedIndex)
            advance(1)
        }
        #expect(log.calls.last == "sync")
        for (match, affordable, released) in [(5, 0, 5), (5, 12, 12), (15, 12, 15), (31, 30, 21)] as [(LogIndex, LogIndex, LogIndex)] {
            context.raft.step(Message(.appendResponse, to: id, from: other, term: context.raft.term, index: match))
            log.oldestAffordable = affordable
            truncator.releaseSegments()
            #expect(log.calls.last == "release \(released)")
        }
    }

    @Test func `large entries are dropped from memory although there are few, even during a transfer`() {
        lead()
        commit(20, bytes: 400_000)
        truncator.stored(through: 3)
        #expect(context.raft.firstIndex == 4)
        truncator.transferBegan()
        truncator.stored(through: 21)
        #expect(context.raft.firstIndex == 17)
    }

    @Test func `a learner is not in sync while it lacks many entries, however long the log is`() {
        var restart = RaftNode.InitialState()
        (restart.snapshotIndex, restart.snapshotTerm, restart.confState) = (1_000_000, 1, Raft.ConfState(voters: [id], learners: [other]))
        context = ReplicaContext(settings, loop, RaftNode(settings: .init(id: id), seed: 1, restart: restart), storage.state, storage.store)
        context.raft.isApplyPaused = true
        context.raft.campaign()
        drive()
        for (match, isInSync) in [(LogIndex(950_000), false), (995_000, true)] {
            context.raft.step(Message(.appendResponse, to: id, from: other, term: context.raft.term, index: match))
            #expect(leadership.isInSync(other) == isInSync)
        }
    }

    @Test func `connections take turns within a time slice`() {
        lead()
        let scheduler = WorkScheduler(context)
        var steps = ""
        for (connection, name) in [(Int32(1), "a"), (1, "b"), (2, "x")] {
            scheduler.resume(connection: connection) { [clock] in
                clock.now += WorkScheduler.clientSlice / 4
                steps += name
                return steps.count < 5
            }
        }
        advance(1)
        #expect(steps == "axbx" && loop.nextIteration == 0)
        advance(1)
        #expect(steps == "axbxaxb" && !scheduler.hasClientWork)
    }

    @Test func `a call from another thread stops the process`() async {
        await #expect(processExitsWith: .failure) {
            let loop = try EventLoop()
            let shared = EventLoopBound(loop)
            loop.schedule(after: 0) {
                BackgroundThread(name: "intruder") { shared.value.assertOwner() }.join()
                loop.stop()
            }
            loop.run()
        }
    }
}
