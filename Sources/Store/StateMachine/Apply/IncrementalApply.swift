// Applies one entry in steps, so that the member can serve other requests while the entry deletes, compares or counts many keys (ADR 21).
//
//     checking  ->  changing (compares, operations)  ->  finishing (leases, `beforeVisible`)  ->  visible, with its response
//
// Every step calls the entry's ordinary handler, which continues from the `ApplyProgress`. An atomic apply is a single step with an
// unlimited budget. Between steps the write transaction stays open, and reads of keys see the state before it. The member must not apply
// another entry, take a batch, compact, or list the keys of a lease meanwhile.

import MVCC
import Primitives

/// How far an entry that writes keys has been applied. All other entries take one step.
struct ApplyProgress {
    enum Phase { case checking, changing, finishing }

    var phase = Phase.checking
    var budget = KeyBudget(.max)
    var beforeVisible: ((_ budget: Int) -> Bool)?
    /// Replaces the entry, if that has unknown fields which only etcd can skip.
    var trimmedEntry: Bytes?

    var compares: IncrementalCompareEvaluator?
    var txn: TxnExecutor?
    var deletion = RangeDeletion()
    /// The next key to delete with a lease, as a position in `SortedLeaseKeys.parts`.
    var leaseKey = (part: 0, slot: 0)
    /// The number of changes that the lessor knows of.
    var attached = 0

    /// The response's fields after its header, the cursor for those that did not fit, and the error that replaces both.
    var body: Bytes = []
    var remainder: ResponseCursor?
    var rangeError: KeyValueError?
}

package final class IncrementalApply {
    /// The result and the response. Both are valid once `step` has returned true.
    package private(set) var result = ApplyResult()
    package private(set) var output: Bytes = []

    private let state: StateMachine
    private let entry: (index: LogIndex, term: Term, data: Bytes, isAwaited: Bool)
    private var progress: ApplyProgress
    /// A dummy allocation, renewed after each step so that glibc coalesces freed blocks a little at a time. It does that at the next large
    /// allocation, which took 30 ms after all keys of a large lease had been freed.
    private var largeBlock: Bytes = []

    fileprivate init(_ state: StateMachine, entry: (LogIndex, Term, Bytes, Bool), progress: ApplyProgress) {
        (self.state, self.entry, self.progress) = (state, entry, progress)
    }

    /// Visits about `budget` more keys, or fewer after a disk stall. Returns true when the entry is applied.
    package func step(budget: Int) -> Bool {
        invariant(budget > 0, "a step makes progress")
        let (kv, data) = (state.kv, entry.data)
        (progress.budget, kv.hidesUncommitted) = (KeyBudget(budget), false)
        result = state.apply(index: entry.index, term: entry.term, data: data.rawSpan, isAwaited: entry.isAwaited, &progress, &output)
        kv.hidesUncommitted = kv.isWriting
        // The progress of a finished entry would keep its revision pinned, and the owner of `beforeVisible` alive.
        if kv.isWriting { largeBlock = Bytes(repeating: 0, count: 4 << 10) } else { progress = ApplyProgress() }
        return !kv.isWriting
    }
}

extension StateMachine {
    /// Prepares to apply a normal entry in steps, with the same effect as `apply`. If the entry changes keys, `beforeVisible` is called
    /// once per step until it returns true, while `kv.changes` is complete but not yet visible.
    package func beginApply(
        index: LogIndex, term: Term, data: Bytes, isAwaited: Bool, beforeVisible: @escaping (_ budget: Int) -> Bool
    ) -> IncrementalApply {
        IncrementalApply(self, entry: (index, term, data, isAwaited), progress: ApplyProgress(beforeVisible: beforeVisible))
    }
}
