// Applies requests about keys: range, put, delete, transactions and compaction. Responses are written straight into the output: first
// the header with the revision that the change will have, then pairs copied from the store.

import Compatibility
import GRPC
import MVCC
import Primitives
import Protobuf

extension StateMachine {
    /// Serves a range from the applied state. For a linearizable read, the caller must first wait for the read index. If the response's
    /// estimated cost in bytes exceeds `weightMax`, the returned cursor produces the rest.
    @discardableResult
    package func range(
        _ request: borrowing RangeRequestView, _ identity: AuthIdentity, weightMax: Int = .max, into output: inout Bytes
    ) throws(GRPCStatus) -> ResponseCursor? {
        try auth.check(identity, .read, key: request.key, rangeEnd: request.rangeEnd)
        return try serveRange(request, weightMax: weightMax, into: &output)
    }

    /// Like `range`, but without checking permissions.
    @discardableResult
    package func serveRange(
        _ request: borrowing RangeRequestView, weightMax: Int = .max, into output: inout Bytes
    ) throws(GRPCStatus) -> ResponseCursor? {
        let start = output.count
        header.append(revision: kv.visibleRevision, term: raftTerm, to: &output)
        var options = RangeOptions(request)
        options.omitLeases(if: kv.omitsLeasesFromKeysOnly)
        do {
            let result = try kv.range(request.key, request.rangeEnd, options, weightMax: weightMax, into: &output)
            if let rest = result.remainder { return ResponseCursor(rest.cursor) }
            result.appendCounts(to: &output)
            return nil
        } catch {
            output.removeSubrange(start...)
            throw GRPCStatus(error)
        }
    }

    func applyPut(
        _ request: borrowing PutRequestView, _ identity: AuthIdentity, _ isAwaited: Bool, _ progress: inout ApplyProgress,
        _ output: inout Bytes
    ) throws(GRPCStatus) {
        if progress.phase == .checking {
            if alarms.isCorrupt { throw EtcdError.corrupt }
            if alarms.isOutOfSpace { throw EtcdError.noSpace }
            try authorisePut(request, identity)
            let lease = LeaseID(request.lease)
            guard lease == .none || lessor.contains(lease) else { throw EtcdError.leaseNotFound }
            if request.ignoreValue || request.ignoreLease {
                guard kv.current(request.key) != nil else { throw EtcdError.keyNotFound }
            }
            if isAwaited {
                // From here on the put cannot fail, and gets the next revision.
                header.append(revision: kv.currentRevision + 1, term: raftTerm, to: &output)
                if request.prevKv { _ = kv.appendCurrent(request.key, field: 0x12, to: &output) }
            }
            kv.beginWrite()
            kv.put(request)
        }
        _ = finishWrite(&progress)
    }

    func applyDeleteRange(
        _ request: borrowing DeleteRangeRequestView, _ identity: AuthIdentity, _ isAwaited: Bool, _ progress: inout ApplyProgress,
        _ output: inout Bytes
    ) throws(GRPCStatus) {
        if progress.phase == .checking {
            if alarms.isCorrupt { throw EtcdError.corrupt }
            try authoriseDeleteRange(request, identity)
            swap(&progress.body, &scratch)
            beginWrite(&progress)
            if isAwaited && request.prevKv {
                progress.remainder = kv.listPrevious(
                    request.key, request.rangeEnd, field: 0x1a, weightMax: responseWeightMax, into: &progress.body)
            }
        }
        if progress.phase == .changing {
            guard kv.deleteRange(request.key, request.rangeEnd, resuming: &progress.deletion, budget: &progress.budget) else { return }
        }
        guard finishWrite(&progress) else { return }
        if isAwaited {
            appendHeader(to: &output)
            ResponseFieldWriter.number(0x10, UInt64(progress.deletion.count), &output)
            output.append(contentsOf: progress.body)
            responseCursor = progress.remainder
        }
        returnScratch(&progress.body)
    }

    private func returnScratch(_ buffer: inout Bytes) {
        buffer.removeAll(keepingCapacity: buffer.capacity <= 1 << 16)
        swap(&buffer, &scratch)
    }

    /// Whether an unreadable top-level range in a logged transaction prevents its writes. This depends on the cluster version, which is
    /// replicated, so all members agree at every index.
    var checksLoggedRanges: Bool { membership.version?.checksLoggedRanges ?? false }

    /// Applies a transaction. Below cluster version 3.7, a failing top-level range does not prevent the writes, because etcd members skip
    /// such ranges (docs/spec/apply.md#logged-ranges). The proposer checks them with `checkTxnProposal`. If one fails anyway, the client
    /// gets its error although the writes took effect.
    func applyTxn(
        _ request: RawSpan, _ identity: AuthIdentity, _ isAwaited: Bool, _ progress: inout ApplyProgress, _ output: inout Bytes
    ) throws(GRPCStatus) {
        if progress.phase == .checking {
            if alarms.isCorrupt { throw EtcdError.corrupt }
            if alarms.isOutOfSpace, StateMachine.hasPut(txn: request, nested: membership.version?.refusesNestedPutsAtApply ?? false) {
                throw EtcdError.noSpace
            }
            try authoriseTxn(request, identity, atApply: true)
            if progress.budget.isLimited { progress.compares = IncrementalCompareEvaluator(Bytes(request)) }
            beginWrite(&progress)
        }
        if progress.txn == nil {
            while let compares = progress.compares, !compares.step(kv, budget: progress.budget.left) {
                if progress.budget.isLimited { return }
            }
            let ranges = TxnRangePolicy(areChecked: checksLoggedRanges, needResponses: isAwaited, weightMax: responseWeightMax)
            do {
                progress.txn = try TxnExecutor(request, kv, ranges: ranges, compares: progress.compares) { lessor.contains(LeaseID($0)) }
            } catch {
                kv.endWrite()
                throw GRPCStatus(error)
            }
            swap(&progress.body, &scratch)
        }
        if progress.phase == .changing {
            guard let outcome = progress.txn?.step(request, kv, budget: &progress.budget, into: &progress.body) else { return }
            (progress.remainder, progress.rangeError) = (outcome.remainder, outcome.rangeError)
        }
        guard finishWrite(&progress) else { return }
        defer { returnScratch(&progress.body) }
        if isAwaited {
            if let error = progress.rangeError { throw GRPCStatus(error) }
            appendHeader(to: &output)
            output.append(contentsOf: progress.body)
        }
        responseCursor = progress.remainder
    }

    /// Serves a transaction that contains only ranges (`TxnSummary.isReadOnly`) from the applied state. If the response's estimated cost in
    /// bytes exceeds `weightMax`, the returned cursor produces the rest.
    @discardableResult
    package func readOnlyTxn(
        _ request: RawSpan, _ identity: AuthIdentity, compares: IncrementalCompareEvaluator? = nil, weightMax: Int = .max,
        into output: inout Bytes
    ) throws(GRPCStatus) -> ResponseCursor? {
        try authoriseTxn(request, identity, atApply: false)
        let start = output.count
        appendHeader(revision: compares?.revision, to: &output)
        do throws(KeyValueError) {
            let outcome = try kv.readOnlyTxn(request, compares: compares, weightMax: weightMax, into: &output)
            if let error = outcome.rangeError { throw error }
            return outcome.remainder
        } catch {
            output.removeSubrange(start...)
            throw GRPCStatus(error)
        }
    }

    /// Checks a validated transaction before it is proposed: all permissions, and the revisions of the ranges in the branch that would run
    /// now. A "future revision" error may only mean that this member lags, so the caller should wait for a read index and check again.
    package func checkTxnProposal(
        _ request: RawSpan, _ identity: AuthIdentity, _ facts: TxnSummary, compares: IncrementalCompareEvaluator? = nil
    )
        throws(GRPCStatus)
    {
        try authoriseTxn(request, identity, atApply: false)
        guard facts.readsHistory else { return }
        do { try kv.checkDirectRanges(request, compares: compares, leaseExists: { lessor.contains(LeaseID($0)) }) } catch {
            throw GRPCStatus(error)
        }
    }

    /// Whether either branch contains a put. `nested`: puts in nested transactions count too.
    private static func hasPut(txn request: RawSpan, nested: Bool) -> Bool {
        guard let txn = try? TxnRequestView(decoding: request) else { return false }
        return StateMachine.hasPut(txn.success, nested: nested) || StateMachine.hasPut(txn.failure, nested: nested)
    }

    private static func hasPut(_ operations: borrowing RepeatedPayloads, nested: Bool) -> Bool {
        var list = operations.makeIterator()
        while let bytes = list.next() {
            guard let operation = try? RequestOpView(decoding: bytes) else { continue }
            if operation.requestField == 2 { return true }
            if nested, operation.requestField == 4, hasPut(txn: operation.requestTxn, nested: true) { return true }
        }
        return false
    }

    func applyCompaction(
        _ request: CompactionRequest, _ isAwaited: Bool, _ output: inout Bytes
    ) throws(GRPCStatus) -> ApplyResult.SideEffect {
        if alarms.isCorrupt { throw EtcdError.corrupt }
        do { try kv.compact(request.revision) } catch { throw GRPCStatus(error) }
        appendEmptyResponse(isAwaited, &output)
        return .compactionScheduled
    }

    func beginWrite(_ progress: inout ApplyProgress) {
        kv.beginWrite()
        progress.phase = .changing
    }

    /// Updates the leases of the changed keys, and makes the changes visible. Returns false if that needs another step.
    func finishWrite(_ progress: inout ApplyProgress) -> Bool {
        progress.phase = .finishing
        let changes = kv.changes
        while progress.attached < changes.count {
            if progress.budget.isSpent { return false }
            let change = changes[progress.attached]
            progress.attached += 1
            // Changes without a lease count too: iterating over half a million takes 10 ms.
            progress.budget.spend(1, kv.diskStalls)
            guard change.lease != 0 || lessor.hasKeys else { continue }
            kv.withChange(change) { key, _ in lessor.setLease(of: key, to: LeaseID(change.lease)) }
        }
        if let beforeVisible = progress.beforeVisible, !changes.isEmpty {
            guard !progress.budget.isSpent, beforeVisible(progress.budget.left) else { return false }
        }
        kv.endWrite()
        return true
    }
}

extension GRPCStatus {
    /// Converts a store error to the gRPC status that etcd returns for it.
    package init(_ error: KeyValueError) {
        switch error {
        case .compacted: self = EtcdError.compacted
        case .future: self = EtcdError.futureRevision
        case .keyNotFound: self = EtcdError.keyNotFound
        case .leaseNotFound: self = EtcdError.leaseNotFound
        case .sortBudgetExceeded: self = EtcdError.sortBudgetExceeded
        }
    }
}
