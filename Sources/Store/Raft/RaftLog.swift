// The in-memory Raft log: all entries since the last compaction, and indexes that track how far they are written, committed and applied.
//
//     snapshotIndex          applied  handedOut        committed           lastIndex
//          |                    |        |                 |                   |
//   -------[####################|########|#################|###################]
//                                             ^ stable             ^ written
//
//   applied <= handedOut <= committed <= lastIndex       applied; returned by `ready` to be applied; committed
//   stable <= written <= lastIndex                       synced to disk; returned by `ready` to be written
//
// Entries are appended at the end, truncated at the end (after a conflict), and compacted at the front. Replacement entries are written
// after the entries they replace, so a sync that was already in progress does not cover them. `truncate` therefore lowers the cursors too.

import Primitives

package struct RaftLog {
    /// The current entries are `storage[head...]`. Older ones are removed in bulk.
    private var storage: [Entry]
    private var head = 0

    /// The index of the last compacted entry, just before the first entry in memory.
    private(set) var snapshotIndex: LogIndex
    private(set) var snapshotTerm: Term
    private(set) var compacted: CompactedLog
    private var offsets: LogOffsets

    package private(set) var committed: LogIndex
    package private(set) var applied: LogIndex
    private(set) var handedOut: LogIndex
    private(set) var stable: LogIndex
    private(set) var written: LogIndex
    /// The size of the entries after `applied`, which stay in memory while the state machine is behind.
    package private(set) var waitingBytes = 0
    /// The size of all entries in memory.
    private(set) var heldBytes = 0

    /// `sizeStep`: the precision of `bytes(after:through:)`.
    init(snapshotIndex: LogIndex, snapshotTerm: Term, entries: [Entry], committed: LogIndex, applied: LogIndex, sizeStep: Int = 1) {
        storage = entries
        offsets = LogOffsets(after: snapshotIndex, step: sizeStep)
        self.snapshotIndex = snapshotIndex
        self.snapshotTerm = snapshotTerm
        compacted = CompactedLog(after: snapshotIndex, term: snapshotTerm)
        let last = snapshotIndex + LogIndex(entries.count)
        var expected = snapshotIndex
        var term = snapshotTerm
        for entry in entries {
            expected += 1
            invariant(entry.index == expected, "a log with a gap: index \(entry.index) where \(expected) belongs")
            invariant(entry.term >= term, "terms fall in the log: \(term), then \(entry.term) at \(entry.index)")
            term = entry.term
        }
        self.committed = max(committed, snapshotIndex)
        self.applied = applied
        handedOut = applied
        stable = last
        written = last
        invariant(applied >= snapshotIndex, "applied \(applied) is before the snapshot at \(snapshotIndex)")
        invariant(self.committed <= last, "committed \(committed) is beyond the last entry \(last): the log lost entries")
        // The applied index can exceed the stored commit index, if the state machine was synced and the newest hard state was not.
        invariant(applied <= last, "applied \(applied) is beyond the last entry \(last): the log lost entries")
        self.committed = max(self.committed, applied)
        for entry in entries {
            heldBytes += entry.weight
            offsets.append(entry)
            if entry.index > applied { waitingBytes += entry.weight }
        }
    }

    var firstIndex: LogIndex { snapshotIndex + 1 }
    var lastIndex: LogIndex { snapshotIndex + LogIndex(storage.count - head) }
    var lastTerm: Term { storage.count > head ? storage[storage.count - 1].term : snapshotTerm }

    /// The entry at `index`, which must exist.
    subscript(index: LogIndex) -> Entry {
        invariant(index > snapshotIndex && index <= lastIndex, "entry \(index) of \(firstIndex)...\(lastIndex)")
        return storage[position(of: index)]
    }

    /// The term of the entry at `index`; nil if it was compacted or does not exist yet.
    func term(at index: LogIndex) -> Term? {
        if index == snapshotIndex { return snapshotTerm }
        guard index > snapshotIndex && index <= lastIndex else { return nil }
        return storage[position(of: index)].term
    }

    func matches(index: LogIndex, term: Term) -> Bool { self.term(at: index) == term }

    /// Whether a log that ends with (term, index) contains at least what this one contains (the paper's up-to-date rule).
    func isUpToDate(term: Term, index: LogIndex) -> Bool {
        term > lastTerm || (term == lastTerm && index >= lastIndex)
    }

    /// The largest index up to `index` whose term is at most `termAtMost`, but not before the snapshot.
    func lastIndex(notAfter index: LogIndex, termAtMost term: Term) -> LogIndex {
        var at = min(index, lastIndex)
        while at > snapshotIndex, let here = self.term(at: at), here > term { at -= 1 }
        return max(at, min(index, snapshotIndex))
    }

    /// The entries from `index` through `last`, limited to a total size of `bytesMax`, but at least one.
    func entries(from index: LogIndex, through last: LogIndex, bytesMax: Int) -> [Entry] {
        guard index <= last else { return [] }
        invariant(index > snapshotIndex && last <= lastIndex, "entries \(index)...\(last) of \(firstIndex)...\(lastIndex)")
        let first = position(of: index)
        let end = position(of: last) + 1
        var stop = first
        var weight = 0
        while stop < end {
            weight += storage[stop].weight
            if weight > bytesMax && stop > first { break }
            stop += 1
        }
        return Array(storage[first..<stop])
    }

    /// The approximate size of the entries in (after, through], including those that are only on disk.
    package func bytes(after: LogIndex, through: LogIndex) -> Int { offsets.bytes(after: after, through: through) }

    /// Whether an entry in (after, through] changes the configuration.
    func containsConfChange(after: LogIndex, through: LogIndex) -> Bool {
        guard through > after else { return false }
        return storage[position(of: after + 1)...position(of: through)].contains { $0.kind != .normal }
    }

    // MARK: - Changes

    mutating func append(_ entry: Entry) {
        waitingBytes += entry.weight
        heldBytes += entry.weight
        offsets.append(entry)
        storage.append(entry)
    }

    /// Removes everything from `index` on. `stable` and `written` move back, because those entries are about to be overwritten.
    mutating func truncate(from index: LogIndex) {
        invariant(index > committed, "a conflict at \(index), committed up to \(committed): the members' histories have diverged")
        let kept = position(of: index)
        let bytes = storage[kept...].reduce(0) { $0 + $1.weight }
        waitingBytes -= bytes
        heldBytes -= bytes
        offsets.truncate(from: index, bytes: bytes)
        storage.removeLast(storage.count - kept)
        stable = min(stable, index - 1)
        written = min(written, index - 1)
    }

    mutating func commit(to index: LogIndex) {
        guard index > committed else { return }
        invariant(
            index <= lastIndex,
            "cannot commit \(index), the last entry is \(lastIndex): this member lost entries it acknowledged")
        committed = index
    }

    /// Records that the entries up to `index` are synced to disk. Only `truncate` and `restore` lower `stable` again.
    mutating func markStable(to index: LogIndex) {
        invariant(index <= written, "stable \(index), written only \(written)")
        stable = max(stable, index)
    }

    mutating func markWritten() { written = lastIndex }

    mutating func markHandedOut(to index: LogIndex) {
        invariant(index >= handedOut && index <= committed, "handing out \(index) of \(handedOut)...\(committed)")
        handedOut = index
    }

    mutating func markApplied(to index: LogIndex) {
        guard index > applied else { return }
        invariant(index <= handedOut, "applied \(index), handed out only \(handedOut)")
        // Subtract only entries that are in memory. After a snapshot was installed, those up to its index are not.
        let first = max(applied, snapshotIndex) + 1
        if first <= index { for place in position(of: first)...position(of: index) { waitingBytes -= storage[place].weight } }
        applied = index
    }

    /// Replaces the log with the state at a snapshot, which still has to be written and installed.
    mutating func restore(index: LogIndex, term: Term) {
        invariant(index > committed, "a snapshot at \(index) would undo what is committed, \(committed)")
        storage.removeAll(keepingCapacity: true)
        waitingBytes = 0
        heldBytes = 0
        head = 0
        snapshotIndex = index
        snapshotTerm = term
        compacted = CompactedLog(after: index, term: term)
        offsets.restart(after: index)
        stable = min(stable, committed)
        committed = index
        written = index
    }

    /// Drops the entries up to `index`.
    mutating func compact(to index: LogIndex) {
        guard index > snapshotIndex else { return }
        invariant(index <= applied && index <= stable, "compacting to \(index), applied \(applied), stable \(stable)")
        let end = position(of: index) + 1
        snapshotTerm = storage[end - 1].term
        snapshotIndex = index
        for position in head..<end {
            heldBytes -= storage[position].weight
            storage[position].data = nil
            compacted.append(term: storage[position].term)
        }
        head = end
        // Shift the array only once at least half of it is compacted, so that the amortized cost per entry is constant.
        if head >= storage.count - head {
            storage.removeFirst(head)
            head = 0
        }
    }

    /// Records that the compacted entries up to `index` cannot be read from disk.
    mutating func forgetCompacted(through index: LogIndex) {
        compacted.forget(through: index)
        offsets.forget(through: min(index, snapshotIndex))
    }

    /// The first index of the longest suffix of the log that takes at most `bytes`.
    func firstIndex(holding bytes: Int) -> LogIndex {
        var first = firstIndex
        var rest = heldBytes
        while rest > bytes, first <= lastIndex {
            rest -= storage[position(of: first)].weight
            first += 1
        }
        return first
    }

    private func position(of index: LogIndex) -> Int { head + Int(index - snapshotIndex) - 1 }
}
