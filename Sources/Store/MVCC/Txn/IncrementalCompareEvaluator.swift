// Evaluates compares over very many keys across several loop iterations: for a large log entry, a read-only transaction, or a proposer's
// checks. All compares see the revision at which the first one started. If that revision is compacted, they restart.
//
//     step, step, ... until it is done  ->  TxnExecutor, readOnlyTxn or checkDirectRanges, in the same loop iteration

import Primitives
import Protobuf

package final class IncrementalCompareEvaluator {
    package private(set) var revision: Int64 = 0
    /// Whether the compares succeeded, for the outer transaction and then each nested one that will run, in execution order.
    private(set) var path: [Bool] = []

    private let request: [UInt8]
    /// A stack of the encoded transactions, outer or nested, whose compares are still to be evaluated.
    private var open: [[UInt8]] = []
    /// The number of compares that have succeeded in the transaction on top of the stack.
    private var passed = 0
    /// The key at which the current compare resumes, and whether it has found any key.
    private var walk: (from: [UInt8], hasKeys: Bool)?

    package init(_ request: [UInt8]) { self.request = request }

    /// Advances by about `budget` keys. Returns true when all compares are decided.
    package func step(_ store: KeyValueStore, budget: Int) -> Bool {
        if revision == 0 || revision < store.compactedRevision {
            (revision, path, open, passed, walk) = (store.currentRevision, [], [request], 0, nil)
        }
        guard let bytes = open.last else { return true }
        let txn = ValidatedTxnDecoder.txn(bytes.rawSpan)
        var compares = txn.compare.makeIterator()
        for _ in 0..<passed { _ = compares.next() }
        var succeeded = true
        if let compare = compares.next() {
            guard let holds = evaluate(ValidatedTxnDecoder.compare(compare), store, budget) else { return false }
            (passed, walk, succeeded) = (passed + 1, nil, holds)
            if holds { return false }
        }
        path.append(succeeded)
        open.removeLast()
        passed = 0
        let place = open.count
        var operations = succeeded ? txn.success.makeIterator() : txn.failure.makeIterator()
        while let bytes = operations.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            if operation.requestField == 4 { open.insert([UInt8](operation.requestTxn), at: place) }
        }
        return open.isEmpty
    }

    /// Continues evaluating one compare for about `budget` keys. Returns whether it holds; nil if it needs another step.
    private func evaluate(_ compare: borrowing CompareView, _ store: KeyValueStore, _ budget: Int) -> Bool? {
        let (comparing, index) = (CompareEvaluator(store, at: revision), store.index)
        if compare.rangeEnd.isEmpty { return comparing.holds(compare) }
        let from = walk?.from ?? [UInt8](compare.key)
        var (left, hasKeys) = (budget, walk?.hasKeys == true)
        var scan = index.scan(from: from.rawSpan, to: compare.rangeEnd, isOpen: KeyIndex.isOpenEnd(compare.rangeEnd))
        while case let ref = index.next(&scan), ref != 0 {
            left -= 1
            if let version = index.entries.version(ref, at: revision), !version.isTombstone {
                guard comparing.holds(compare, version) else { return false }
                hasKeys = true
                left -= RangeOptions().weight(version) >> 12
            }
            if left > 0, !store.diskStalls.hasWaitedForDisk() { continue }
            walk = ([UInt8](index.key(ref)) + [0], hasKeys)
            return nil
        }
        return hasKeys ? true : comparing.holdsForMissingKey(compare)
    }
}
