// A simulated disk, and what a crash leaves on it. Log records become durable in order and in groups. A crash keeps the synced ones
// and any number of those after them, but none behind the first that is lost. Batches of the store become durable independently,
// and only those survive.

import Formats
import MVCC
import Primitives
import Raft
import StateMachine

struct Disk {
    enum Record {
        case entry(Entry)
        case hardState(HardState)
        /// A file that names the members at an entry. Its mark in the log makes earlier entries that do not match it void.
        case mark(SnapFile)
    }

    // What was read from the log at the start.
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

    /// Asks for everything written so far to be made durable, under this ticket.
    mutating func request(_ ticket: WriteTicket) { newestTicket = ticket }

    mutating func beginSync() { syncing = (pending.count, newestTicket) }

    /// Returns the batch up to which everything is durable; nil when another sync was quicker.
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
        store = Disk.reopened(store)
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
    func copy() -> Disk {
        var copy = self
        copy.dropUnsynced()
        copy.store = Disk.reopened(store)
        copy.received = received.map { ($0.index, Disk.reopened($0.store)) }
        return copy
    }

    /// Removes entries up to this one, which no remaining mark needs.
    mutating func release(upTo index: LogIndex) {
        guard index > logStart.index else { return }
        let count = min(Int(index - logStart.index), entries.count)
        guard count > 0 else { return }
        logStart = (entries[count - 1].index, entries[count - 1].term)
        entries.removeFirst(count)
    }

    // Proves that the simulator would notice a disk that does not keep its promises.
    mutating func forgetVote() { hardState?.vote = .none }
    mutating func loseIndex() {
        let index = StateMachine.appliedIndex(in: store.view())
        guard index > newestMark.index else { return }
        var batch = StoreBatch(number: store.committedBatch + 1)
        batch.put(.meta, Bytes("consistent_index".utf8), bigEndian(index - 1))
        store.submit(batch)
        store.commit()
        store = Disk.reopened(store)
    }
    mutating func loseLastEntry() { if let last = entries.last, last.index > hardState?.commit ?? 0 { entries.removeLast() } }

    /// Whether the entry is certain to survive a crash.
    func holds(index: LogIndex, term: Term) -> Bool {
        if index <= newestMark.index || index <= logStart.index { return true }
        let position = Int(index - logStart.index) - 1
        return position < entries.count && entries[position].term == term
    }

    /// The entries that a start reads, which are those after the newest mark.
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
