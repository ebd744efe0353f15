// Applying pauses when its time slice is used up, so that other calls are served: within an entry that deletes, compares or counts many
// keys, while many watchers are notified, or between two entries of a long batch. A long entry is applied on a coroutine that alternates
// with the main thread (`ThreadCoroutine`).
//
//     iteration [ requests ][ slice of the entry ][ flush ]   ...   iteration [ requests ][ last slice, response ][ flush ]
//
// Until the entry is fully applied, reads see the state before it (`KeyValueStore.hidesUncommitted`), which is correct because it has not
// been acknowledged. Later entries, and linearizable reads on a member that is not the only voter, wait as they do for any unapplied entry.
// The store must not commit half of the entry, and no compaction may change the index meanwhile.

import GRPC
import Linux
import MVCC
import Primitives
import Raft
import ReplicaCore
import StateMachine

package final class IncrementalApply {
    /// An entry that visits fewer keys is applied within one time slice.
    package static let keysMin = 2_000
    static let sliceNanoseconds: UInt64 = 800_000

    let entry: Entry
    let request: LogEntrySummary
    let waiter: ReplicaServer.ProposalWaiter?
    fileprivate var work: ThreadCoroutine!
    fileprivate var result = ApplyResult()
    fileprivate var output: Bytes = []
    fileprivate var quotasChanged = false
    fileprivate var deferredReads: [() -> Void] = []
    fileprivate var sliceEnd: UInt64 = 0
    /// A dummy allocation, renewed after each slice so that glibc coalesces freed blocks a little at a time. It does that at the next large
    /// allocation, which took 30 ms after all keys of a large lease had been freed.
    fileprivate var largeBlock: Bytes = []

    fileprivate init(_ entry: Entry, _ request: LogEntrySummary, _ waiter: ReplicaServer.ProposalWaiter?) {
        (self.entry, self.request, self.waiter) = (entry, request, waiter)
    }
}

extension ReplicaServer {
    /// Prepares to apply the entry incrementally if it visits many keys. Returns false otherwise.
    func beginIncrementalApply(_ entry: Entry, _ request: LogEntrySummary) -> Bool {
        guard let data = entry.data, state.keysVisited(by: data.rawSpan) >= IncrementalApply.keysMin else { return false }
        // Earlier entries go into their own batch, so that they can be committed while this one is in progress.
        submitBatch(force: true)
        let long = IncrementalApply(entry, request, waiters.take(request.id))
        let core = core
        long.work = ThreadCoroutine(name: "long-entry") { [unowned long] in
            long.result = core.apply(entry, data, isAwaited: long.waiter != nil, output: &long.output)
        }
        state.kv.beforeEndOfWrite = { [unowned self, unowned long] in
            long.quotasChanged = quotas.update(state.kv)
            if case .intercepted(let call) = long.waiter?.reply { call.notifyAll { $0.didChangeManyKeys(in: self.state.kv) } }
        }
        incrementalApply = long
        return true
    }

    /// The deadline for applying or catching up in this loop iteration. The slice is twice as long as the iteration's requests took;
    /// otherwise an overloaded member would accept ever more work and finish ever less.
    func sliceEnd(least: UInt64 = IncrementalApply.sliceNanoseconds) -> UInt64 {
        Linux.Clock.monotonic() + max(least, 2 * min(requestsTook, 5_000_000))
    }

    /// Resumes paused applying; called in each loop iteration. `toTheEnd` disables pauses, for example before the member stops.
    func resumeApplying(toTheEnd: Bool = false) {
        guard let rest = unapplied else { return }
        let (began, end) = (Linux.Clock.monotonic(), toTheEnd ? .max : sliceEnd())
        defer { iterationTimes.note("resuming apply at entry \(rest.after)", Linux.Clock.monotonic() - began) }
        loop.iterateAgain()
        if let long = incrementalApply {
            (state.kv.hidesUncommitted, long.sliceEnd) = (false, end)
            guard long.work.resume() else {
                state.kv.hidesUncommitted = true
                long.largeBlock = Bytes(repeating: 0, count: 4 << 10)
                return
            }
            (incrementalApply, state.kv.beforeEndOfWrite) = (nil, nil)
            if long.quotasChanged { quotasChanged() }
            output = long.output
            finish(long.entry, long.request, long.waiter, long.result, isLong: true)
            for read in long.deferredReads { read() }
        }
        while hub.isNotifying, let watches {
            hub.continueNotifying(state.kv, watches)
            if Linux.Clock.monotonic() > end { return }
        }
        unapplied = nil
        if !isStopped { apply(rest.entries, after: rest.after) }
    }

    /// Runs `read` now, or after the incremental apply in progress. Needed to read a lease's keys, because the lessor exposes partial
    /// changes.
    package func betweenEntries(_ read: @escaping () -> Void) {
        if let incrementalApply { incrementalApply.deferredReads.append(read) } else { read() }
    }

    func finishApplying() {
        while unapplied != nil, !isStopped { resumeApplying(toTheEnd: true) }
    }

    /// Applies everything that is known to be committed, without a pause.
    func driveToTheEnd() {
        repeat {
            finishApplying()
            drive()
        } while unapplied != nil && !isStopped
    }

    /// Called at every yield point. Returns true if the caller is the long entry's coroutine, which yields if its slice is over.
    func yieldIncrementalApply() -> Bool {
        // Yield only while the write transaction is open, because only then can its changes be hidden from readers.
        guard let long = incrementalApply, long.work.isRunning, state.kv.isWriting else { return false }
        if Linux.Clock.monotonic() > long.sliceEnd { long.work.yield() }
        return true
    }
}
