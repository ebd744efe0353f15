// Executes transactions. First all compares, including nested ones, are evaluated on the state before the transaction. Then the chosen
// operations are checked, and run in order, each seeing the effects of the earlier ones. A transaction takes effect completely or not at
// all, under one revision (docs/spec/requests.md#transactions).
//
// The request is read in place, and the response is appended as encoded fields: `succeeded` and `responses` of a TxnResponse. The
// caller writes the header before them, with the revision that the store has afterwards.
//
// Execution is suspended between two operations, or inside a deletion, when its budget is spent. Each nesting level then saves its position
// as the recursion unwinds, and the next step descends along the saved positions. A transaction that is never suspended saves nothing.

import Primitives
import Protobuf

/// How to handle the range operations at the top level of a transaction from the Raft log. On members other than the proposer, this depends
/// on the cluster version (docs/spec/apply.md#logged-ranges).
package struct TxnRangePolicy: Sendable {
    /// Whether a range at a compacted or future revision fails the whole transaction before it writes anything.
    package var areChecked = true
    /// Whether a client waits for the response.
    package var needResponses = true

    /// The estimated cost in bytes after which the rest of the response is deferred to `TxnOutcome.remainder`.
    package var weightMax = Int.max

    package init(areChecked: Bool = true, needResponses: Bool = true, weightMax: Int = .max) {
        self.areChecked = areChecked
        self.needResponses = needResponses
        self.weightMax = weightMax
    }
}

package struct TxnOutcome {
    package var succeeded: Bool
    /// Whether the transaction has changed something. The changes are in `KeyValueStore.changes`.
    package var changed: Bool
    /// Set if a range failed during execution, because it was not checked beforehand. The writes took effect, but the client gets this
    /// error.
    package var rangeError: KeyValueError?
    /// The remainder of the response, after the part that was appended.
    package var remainder: ResponseCursor?
}

extension KeyValueStore {
    /// Executes a read-only transaction; this is allowed while a write transaction is suspended. If `compares` were evaluated in advance,
    /// the ranges are read at the same revision as they were.
    package func readOnlyTxn(
        _ request: RawSpan, compares: IncrementalCompareEvaluator? = nil, weightMax: Int = .max, into body: inout [UInt8]
    ) throws(KeyValueError) -> TxnOutcome {
        var run = try TxnExecutor(request, self, ranges: TxnRangePolicy(weightMax: weightMax), compares: compares) { _ in true }
        run.revision = compares?.revision
        let before = operations.sum
        var budget = KeyBudget(.max)
        guard let outcome = run.step(request, self, budget: &budget, into: &body) else { unreachable("an unlimited budget is not spent") }
        if operations.sum > before + 1 { operations.transactions += 1 }
        return outcome
    }

    /// Before proposing, checks that the top-level ranges of the branch that would run now have readable revisions. Does not throw if a put
    /// is invalid, because that error takes precedence and is reported when the entry is applied.
    package func checkDirectRanges(
        _ request: RawSpan, compares: IncrementalCompareEvaluator? = nil, leaseExists: (Int64) -> Bool
    ) throws(KeyValueError) {
        var run = TxnExecutor(path: compares?.path ?? CompareEvaluator(self, at: newest).path(request), ranges: TxnRangePolicy())
        do throws(KeyValueError) { try run.checkPuts(request, self, leaseExists) } catch { return }
        run.branch = 0
        try run.checkDirectRanges(request, self)
    }
}

/// Checks and executes one transaction, following the branches that its compares chose (`path`).
package struct TxnExecutor {
    /// The position in one transaction, outer or nested.
    private struct Frame {
        let succeeded: Bool
        /// The number of operations that are complete.
        var done = 0
        /// The responses from the first one that was too large to append.
        var rest: ResponseCursor?
        /// The partial response of the operation that was suspended.
        var response: [UInt8]?
    }

    let path: [Bool]
    let ranges: TxnRangePolicy
    /// The position in `path` of the next transaction, outer or nested, to visit.
    fileprivate var branch = 0
    /// For a read-only transaction: the revision that it treats as current.
    fileprivate var revision: Int64?
    private var weightLeft: Int
    var rangeError: KeyValueError?
    /// Reusable buffers. The response of each operation is built in one first, because its length precedes it.
    private var buffers: [[UInt8]] = []
    /// The suspended transactions, outermost last, and the suspended deletion in the innermost one.
    private var suspended: [Frame] = []
    private var deletion: (progress: RangeDeletion, previous: [UInt8], rest: ResponseCursor?)?

    /// Checks an encoded TxnRequest that `TxnValidator` has accepted, and changes nothing. Without `compares`, evaluates them at once.
    package init(
        _ request: RawSpan, _ store: KeyValueStore, ranges: TxnRangePolicy, compares: IncrementalCompareEvaluator?,
        leaseExists: (Int64) -> Bool
    ) throws(KeyValueError) {
        self.init(path: compares?.path ?? CompareEvaluator(store, at: store.newest).path(request), ranges: ranges)
        // Check all puts, including nested ones, before any range. The order determines which error the client sees.
        try checkPuts(request, store, leaseExists)
        branch = 0
        if ranges.areChecked || path.count > 1 { try checkRanges(request, store, directRanges: ranges.areChecked) }
        branch = 0
    }

    fileprivate init(path: [Bool], ranges: TxnRangePolicy) {
        self.path = path
        self.ranges = ranges
        weightLeft = ranges.weightMax
    }

    // MARK: Checks

    /// Checks that the keys and leases that puts refer to exist. Uses the state before the transaction, so keys that it creates do not
    /// count.
    mutating func checkPuts(_ request: RawSpan, _ store: KeyValueStore, _ leaseExists: (Int64) -> Bool) throws(KeyValueError) {
        var operations = next(request)
        while let bytes = operations.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            switch operation.requestField {
            case 2:
                let put = ValidatedTxnDecoder.put(operation.requestPut)
                if put.ignoreValue || put.ignoreLease, store.current(put.key) == nil { throw .keyNotFound }
                if put.lease != 0 && !leaseExists(put.lease) { throw .leaseNotFound }
            case 4: try checkPuts(operation.requestTxn, store, leaseExists)
            default: break
            }
        }
    }

    mutating func checkRanges(_ request: RawSpan, _ store: KeyValueStore, directRanges: Bool) throws(KeyValueError) {
        var operations = next(request)
        while let bytes = operations.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            switch operation.requestField {
            case 1 where directRanges: try store.checkTxnRevision(ValidatedTxnDecoder.range(operation.requestRange).revision)
            case 4: try checkRanges(operation.requestTxn, store, directRanges: true)
            default: break
            }
        }
    }

    /// Checks the revisions of the outer transaction's ranges. Stops without an error at a nested transaction that will fail when applied,
    /// because the client must get the error that comes first in the request.
    mutating func checkDirectRanges(_ request: RawSpan, _ store: KeyValueStore) throws(KeyValueError) {
        var operations = next(request)
        while let bytes = operations.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            switch operation.requestField {
            case 1: try store.checkTxnRevision(ValidatedTxnDecoder.range(operation.requestRange).revision)
            case 4:
                do throws(KeyValueError) { try checkRanges(operation.requestTxn, store, directRanges: true) } catch { return }
            default: break
            }
        }
    }

    /// Returns the operations of the branch that this transaction's compares chose, and advances `branch`.
    @_lifetime(copy request)
    private mutating func next(_ request: RawSpan) -> RepeatedPayloads.Iterator {
        branch += 1
        return Self.operations(of: request, succeeded: path[branch - 1])
    }

    @_lifetime(copy request)
    private static func operations(of request: RawSpan, succeeded: Bool) -> RepeatedPayloads.Iterator {
        let txn = ValidatedTxnDecoder.txn(request)
        return succeeded ? txn.success.makeIterator() : txn.failure.makeIterator()
    }

    // MARK: Operations

    /// Runs operations until the budget is spent. Returns nil if another step, with the same `request` and `body`, must follow.
    package mutating func step(_ request: RawSpan, _ store: KeyValueStore, budget: inout KeyBudget, into body: inout [UInt8]) -> TxnOutcome?
    {
        let rest = execute(request, store, &budget, &body)
        guard suspended.isEmpty else { return nil }
        return TxnOutcome(
            succeeded: path[0], changed: store.visibleRevision > store.currentRevision, rangeError: rangeError, remainder: rest)
    }

    private mutating func enterBranch(_ body: inout [UInt8]) -> Frame {
        defer { branch += 1 }
        if path[branch] { ProtobufFieldWriter.number(0x10, 1, &body) }
        return Frame(succeeded: path[branch])
    }

    /// Runs the chosen operations and appends their responses to `body`. If one is too large, returns a cursor for it and all later ones.
    private mutating func execute(
        _ request: RawSpan, _ store: KeyValueStore, _ budget: inout KeyBudget, _ body: inout [UInt8]
    ) -> ResponseCursor? {
        var frame = suspended.popLast() ?? enterBranch(&body)
        var operations = Self.operations(of: request, succeeded: frame.succeeded)
        for _ in 0..<frame.done { _ = operations.next() }
        while let bytes = operations.next() {
            if budget.isSpent {
                suspended.append(frame)
                return nil
            }
            let operation = ValidatedTxnDecoder.operation(bytes)
            var response = frame.response.take() ?? buffers.popLast() ?? []
            var inner: ResponseCursor?
            switch operation.requestField {
            case 1: inner = range(operation.requestRange, store, &response)
            case 2: inner = put(operation.requestPut, store, &response)
            case 3: inner = delete(operation.requestDeleteRange, store, &budget, &response)
            case 4:
                // As in etcd, a nested TxnResponse has an empty header field.
                if response.isEmpty {
                    response.append(0x0a)
                    response.append(0)
                }
                inner = execute(operation.requestTxn, store, &budget, &response)
            default: break
            }
            if deletion != nil || !suspended.isEmpty {
                frame.response = response
                suspended.append(frame)
                return nil
            }
            frame.done += 1
            budget.spend(1 + response.count >> 8, store.diskStalls)
            if inner != nil { (frame.rest, weightLeft) = (frame.rest ?? ResponseCursor(), 0) }
            if let rest = frame.rest {
                rest.begin(operation.requestField == 0 ? [0x1a] : [0x1a, UInt8(operation.requestField << 3 | 2)])
                rest.add(response)
                if let inner { rest.add(inner) }
                rest.end()
            } else if ranges.needResponses {
                TxnExecutor.append(operation.requestField, response, &body)
            }
            response.removeAll(keepingCapacity: response.capacity <= 1 << 16)
            buffers.append(response)
        }
        return frame.rest
    }

    private mutating func spend(_ weight: Int, _ store: KeyValueStore) {
        if weightLeft != .max { weightLeft = store.diskStalls.hasWaitedForDisk() ? 0 : max(0, weightLeft - weight) }
    }

    private mutating func range(_ request: RawSpan, _ store: KeyValueStore, _ response: inout [UInt8]) -> ResponseCursor? {
        guard ranges.needResponses else { return nil }
        let range = ValidatedTxnDecoder.range(request)
        var options = RangeOptions(range)
        options.omitLeases(if: store.omitsLeasesFromKeysOnly)
        appendHeader(store, &response)
        do throws(KeyValueError) {
            if let revision {
                if options.revision > revision { throw .future }
                if options.revision <= 0 { options.revision = revision }
            }
            let result = try store.range(range.key, range.rangeEnd, options, weightMax: weightLeft, into: &response)
            if let rest = result.remainder { return ResponseCursor(rest.cursor) }
            result.appendCounts(to: &response)
            // A range at a past revision may have skipped thousands of keys that its count does not include.
            let skipped = options.revision > 0 && !range.rangeEnd.isEmpty ? 64 : 0
            spend(response.count + 256 * (skipped + (options.visitsAll ? Int(result.count) : result.pairs)), store)
        } catch {
            rangeError = rangeError ?? error
        }
        return nil
    }

    private mutating func put(_ request: RawSpan, _ store: KeyValueStore, _ response: inout [UInt8]) -> ResponseCursor? {
        let put = ValidatedTxnDecoder.put(request)
        // A put cannot fail here, so the revision is the next one.
        TxnExecutor.appendHeader(store.currentRevision + 1, &response)
        var rest: ResponseCursor?
        if put.prevKv && ranges.needResponses {
            rest = store.listPrevious(put.key, request.extracting(first: 0), field: 0x12, weightMax: weightLeft, into: &response)
            spend(response.count, store)
        }
        store.put(put)
        return rest
    }

    private mutating func delete(
        _ request: RawSpan, _ store: KeyValueStore, _ budget: inout KeyBudget, _ response: inout [UInt8]
    ) -> ResponseCursor? {
        let delete = ValidatedTxnDecoder.delete(request)
        let isFirstStep = deletion == nil
        var (progress, previous, rest) = deletion.take() ?? (RangeDeletion(), buffers.popLast() ?? [], nil)
        if isFirstStep && delete.prevKv && ranges.needResponses {
            rest = store.listPrevious(delete.key, delete.rangeEnd, field: 0x1a, weightMax: weightLeft, into: &previous)
            spend(previous.count, store)
        }
        guard store.deleteRange(delete.key, delete.rangeEnd, resuming: &progress, budget: &budget) else {
            deletion = (progress, previous, rest)
            return nil
        }
        appendHeader(store, &response)
        ProtobufFieldWriter.number(0x10, Int64(progress.count), &response)
        response += previous
        previous.removeAll(keepingCapacity: true)
        buffers.append(previous)
        return rest
    }

    /// Appends a ResponseHeader that contains only the revision visible at this point of the transaction.
    private func appendHeader(_ store: KeyValueStore, _ response: inout [UInt8]) {
        TxnExecutor.appendHeader(revision ?? store.visibleRevision, &response)
    }

    private static func appendHeader(_ revision: Int64, _ response: inout [UInt8]) {
        response.append(0x0a)
        response.append(UInt8(ProtobufFieldWriter.numberCount(revision)))
        ProtobufFieldWriter.number(0x18, revision, &response)
    }

    /// Appends a ResponseOp to `responses`. `field` is the RequestOp's field number, which is the same in ResponseOp.
    private static func append(_ field: UInt32, _ response: [UInt8], _ body: inout [UInt8]) {
        body.append(0x1a)
        if field == 0 {
            body.append(0)
            return
        }
        ProtobufFieldWriter.varint(UInt64(ProtobufFieldWriter.bytesCount(response.count)), &body)
        ProtobufFieldWriter.bytes(UInt8(field << 3 | 2), response.rawSpan, &body)
    }
}

extension KeyValueStore {
    /// Applies a put whose preconditions have been checked. `ignore_value` or `ignore_lease` may refer to a key that an earlier operation
    /// of the same transaction deleted. etcd crashes in that case; Covey continues with an empty value or no lease.
    package func put(_ request: borrowing PutRequestView) {
        do throws(KeyValueError) {
            if request.ignoreValue {
                try putKeepingValue(request.key, lease: request.ignoreLease ? nil : request.lease)
            } else if request.ignoreLease {
                try putKeepingLease(request.key, request.value)
            } else {
                put(request.key, request.value, lease: request.lease)
            }
        } catch {
            put(request.key, request.value, lease: request.lease)
        }
    }
}

extension RangeOptions.SortOrder {
    fileprivate init(_ order: RangeRequest.SortOrder) {
        switch order {
        case .ascend: self = .ascend
        case .descend: self = .descend
        default: self = .none
        }
    }
}

extension RangeOptions.SortTarget {
    fileprivate init(_ target: RangeRequest.SortTarget) {
        switch target {
        case .version: self = .version
        case .create: self = .create
        case .mod: self = .mod
        case .value: self = .value
        default: self = .key
        }
    }
}

extension RangeOptions {
    package init(_ request: borrowing RangeRequestView) {
        limit = request.limit
        revision = request.revision
        keysOnly = request.keysOnly
        countOnly = request.countOnly
        minModRevision = request.minModRevision
        maxModRevision = request.maxModRevision
        minCreateRevision = request.minCreateRevision
        maxCreateRevision = request.maxCreateRevision
        if request.sortOrder.rawValue != 0 { order = SortOrder(request.sortOrder) }
        if request.sortTarget.rawValue != 0 { target = SortTarget(request.sortTarget) }
    }

    /// Sorting by value makes etcd read the whole pairs, and it then returns their leases.
    package mutating func omitLeases(if isOmitted: Bool) { omitsLeases = isOmitted && keysOnly && target != .value }

    /// Whether the sort order and target are known enum values. Others are rejected (docs/spec/requests.md#ranges).
    package static func isKnownSort(_ order: RangeRequest.SortOrder, _ target: RangeRequest.SortTarget) -> Bool {
        (0...2).contains(order.rawValue) && (0...4).contains(target.rawValue)
    }
}
