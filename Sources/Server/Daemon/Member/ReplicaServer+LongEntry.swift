// Applying pauses when it has had its time, so that others are served: in the middle of an entry that deletes, compares or counts very
// many keys, while very many watchers are told of one, or between two of very many entries. A long entry is applied by a thread that takes
// turns with the member's (`AlternatingWork`).
//
//     turn [ requests ][ slice of the entry ][ flush ]   turn [ requests ][ slice ][ flush ]   ...   turn [ ... ][ the rest, the answer ]
//
// Until it is applied, reads are answered from the state before it (`KeyValueStore.isConcealed`): nobody was told yet that it happened.
// What has to see the entry waits as it would for any that is not applied: later entries, and linearizable reads of a member that is not
// the only voter. Neither may the store get half of it, nor may a compaction change the index under it.

import GRPC
import Linux
import MVCC
import Primitives
import Raft
import ReplicaCore
import StateMachine

final class LongEntry {
    /// Entries that visit fewer keys take less than a slice.
    static let keysMin = 2_000
    static let sliceNanoseconds: UInt64 = 800_000

    let entry: Entry
    let request: LoggedRequest
    let waiter: ReplicaServer.Waiter?
    fileprivate var work: AlternatingWork!
    fileprivate var result = Applied()
    fileprivate var output: Bytes = []
    fileprivate var hasOtherQuotas = false
    fileprivate var deferredReads: [() -> Void] = []
    fileprivate var sliceEnd: UInt64 = 0
    /// Allocated anew after each slice. The C library joins small blocks that were freed when the member's thread next asks for a large
    /// one, and for the keys of a large lease all at once that took 30 ms.
    fileprivate var largeBlock: Bytes = []

    fileprivate init(_ entry: Entry, _ request: LoggedRequest, _ waiter: ReplicaServer.Waiter?) {
        (self.entry, self.request, self.waiter) = (entry, request, waiter)
    }
}

extension ReplicaServer {
    /// Prepares an entry if it is a long one.
    func beginLongEntry(_ entry: Entry, _ request: LoggedRequest) -> Bool {
        guard let data = entry.data, state.keysVisited(by: data.rawSpan) >= LongEntry.keysMin else { return false }
        // Everything before it belongs to an earlier batch, so that the store can be said to have it.
        submitBatch(force: true)
        let long = LongEntry(entry, request, waiters.take(request.id))
        let core = core
        long.work = AlternatingWork(name: "long-entry") { [unowned long] in
            long.result = core.apply(entry, data, isAwaited: long.waiter != nil, output: &long.output)
        }
        state.kv.beforeEndOfWrite = { [unowned self, unowned long] in
            long.hasOtherQuotas = quotas.update(state.kv)
            if case .told(let call) = long.waiter?.reply { call.tellAll { $0.changedMany(in: self.state.kv) } }
        }
        longEntry = long
        return true
    }

    /// When applying, or catching up, has had its time in this turn. It gets twice as much as the turn's requests took, or else a
    /// member that is asked more than it can answer would accept ever more and finish ever less.
    func sliceEnd(least: UInt64 = LongEntry.sliceNanoseconds) -> UInt64 {
        Linux.Clock.monotonic() + max(least, 2 * min(requestsTook, 5_000_000))
    }

    /// Called in each turn. `toTheEnd`: for what cannot take place beside it, such as the end of this member.
    func goOnApplying(toTheEnd: Bool = false) {
        guard let rest = unapplied else { return }
        let (began, end) = (Linux.Clock.monotonic(), toTheEnd ? .max : sliceEnd())
        defer { turns.note("going on with entry \(rest.after)", Linux.Clock.monotonic() - began) }
        loop.turnAgain()
        if let long = longEntry {
            (state.kv.isConcealed, long.sliceEnd) = (false, end)
            guard long.work.goOn() else {
                state.kv.isConcealed = true
                long.largeBlock = Bytes(repeating: 0, count: 4 << 10)
                return
            }
            (longEntry, state.kv.beforeEndOfWrite) = (nil, nil)
            if long.hasOtherQuotas { quotasChanged() }
            output = long.output
            finish(long.entry, long.request, long.waiter, long.result, isLong: true)
            for read in long.deferredReads { read() }
        }
        while hub.isTelling, let watches {
            hub.tellMore(state.kv, watches)
            if Linux.Clock.monotonic() > end { return }
        }
        unapplied = nil
        if !isStopped { apply(rest.entries, after: rest.after) }
    }

    /// For reads of the keys of leases. Unlike the key-value store, the lessor does not hide the changes of an unfinished entry.
    func betweenEntries(_ read: @escaping () -> Void) {
        if let longEntry { longEntry.deferredReads.append(read) } else { read() }
    }

    func finishApplying() {
        while unapplied != nil, !isStopped { goOnApplying(toTheEnd: true) }
    }

    /// Applies everything that is known to be committed, without a pause.
    func driveToTheEnd() {
        repeat {
            finishApplying()
            drive()
        } while unapplied != nil && !isStopped
    }

    /// Called by everything that goes through many keys. True when it was the long entry, which has rested if it was time.
    func restFromLongEntry() -> Bool {
        // Between the transaction's beginning and its end, others can be shown the state before it.
        guard let long = longEntry, long.work.isWorking, state.kv.isWriting else { return false }
        if Linux.Clock.monotonic() > long.sliceEnd { long.work.rest() }
        return true
    }
}
