// A simulated disk with crash semantics. Log records become durable in order and in groups. A crash keeps the synced records and a random
// prefix of the unsynced ones. Store batches become durable independently of the log, and only durable ones survive.

import Formats
import MVCC
import Primitives
import Raft
import StateMachine

struct SimulatedDisk {
    enum Record {
        case entry(Entry)
        case hardState(HardState)
        /// A snapshot record, with the membership at that index. It discards the log if the log has no matching entry.
        case mark(SnapFile)
    }

    // The durable state of the log, which a restart reads.
    private(set) var hardState: HardState?
    private(set) var newestMark = SnapFile(data: nil, index: 0, term: 0, confState: [])
    private(set) var logStart: (index: LogIndex, term: Term) = (0, 0)
    private(set) var entries: [Entry] = []

    /// Records that are not durable yet.
    private var pending: [Record] = []
    private(set) var newestTicket: WriteTicket = 0
    /// What the current sync covers.
    private var syncing: (records: Int, ticket: WriteTicket)?

    var store = InMemoryStore()
    /// A store that arrived with another member's snapshot and has not replaced the current one yet.
    var received: (index: LogIndex, store: InMemoryStore)?

    init() { store.holdsCommits = true }

    // MARK: The log

    var isSyncing: Bool { syncing != nil }
    var needsSync: Bool { !pending.isEmpty && syncing == nil }

    mutating func write(_ records: [Record]) { pending.append(contentsOf: records) }

    /// Requests a sync of everything written so far, under this ticket.
    mutating func request(_ ticket: WriteTicket) { newestTicket = ticket }

    mutating func beginSync() { syncing = (pending.count, newestTicket) }

    /// Returns the ticket up to which everything is durable; nil if another sync has already covered this one.
    mutating func endSync() -> WriteTicket? {
        guard let (records, ticket) = syncing else { return nil }
        syncing = nil
        for record in pending[..<records] { keep(record) }
        pending.removeFirst(records)
        return ticket
    }

    /// Syncs everything at once, even if another sync is running.
    mutating func sync() -> WriteTicket {
        syncing = (pending.count, newestTicket)
        return endSync()!
    }

    mutating func crash(using random: inout SeededRandom) {
        let survivors = Int.random(in: 0...pending.count, using: &random)
        for record in pending[..<survivors] { keep(record) }
        dropUnsynced()
        store.commit(Int.random(in: 0...store.waitingBatches, using: &random))
        store = SimulatedDisk.reopened(store)
    }

    private mutating func dropUnsynced() {
        pending = []
        syncing = nil
        newestTicket = 0
    }

    private static func reopened(_ store: InMemoryStore) -> InMemoryStore {
        let store = store.crashed()
        store.holdsCommits = true
        return store
    }

    /// Copies everything that is durable now.
    func copy() -> SimulatedDisk {
        var copy = self
        copy.dropUnsynced()
        copy.store = SimulatedDisk.reopened(store)
        copy.received = received.map { ($0.index, SimulatedDisk.reopened($0.store)) }
        return copy
    }

    /// Removes the entries up to this index, which no retained snapshot needs.
    mutating func release(upTo index: LogIndex) {
        guard index > logStart.index else { return }
        let count = min(Int(index - logStart.index), entries.count)
        guard count > 0 else { return }
        logStart = (entries[count - 1].index, entries[count - 1].term)
        entries.removeFirst(count)
    }

    // Faults for `--break`, which prove that the simulator detects a disk that loses synced data.
    mutating func forgetVote() { hardState?.vote = .none }
    mutating func loseIndex() {
        let index = StateMachine.appliedIndex(in: store.view())
        guard index > newestMark.index else { return }
        var batch = StoreBatch(number: store.committedBatch + 1)
        batch.put(.meta, Bytes("consistent_index".utf8), bigEndian(index - 1))
        store.submit(batch)
        store.commit()
        store = SimulatedDisk.reopened(store)
    }
    mutating func loseLastEntry() { if let last = entries.last, last.index > hardState?.commit ?? 0 { entries.removeLast() } }

    /// Whether the entry is certain to survive a crash.
    func holds(index: LogIndex, term: Term) -> Bool {
        if index <= newestMark.index || index <= logStart.index { return true }
        let position = Int(index - logStart.index) - 1
        return position < entries.count && entries[position].term == term
    }

    /// The entries that a restart replays: those after the newest snapshot record.
    var entriesBehindMark: [Entry] { Array(entries.drop { $0.index <= newestMark.index }) }

    private mutating func keep(_ record: Record) {
        switch record {
        case .entry(let entry):
            let position = Int(entry.index) - Int(logStart.index) - 1
            invariant(position >= 0 && position <= entries.count, "the disk got entry \(entry.index) after a gap")
            entries.removeLast(entries.count - position)
            entries.append(entry)
        case .hardState(let state):
            hardState = state
        case .mark(let file):
            newestMark = file
            let position = Int(file.index) - Int(logStart.index) - 1
            if position >= 0 && position < entries.count && entries[position].term == file.term { return }
            logStart = (file.index, file.term)
            entries = []
        }
    }
}
