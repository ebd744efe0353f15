// Validates an encoded TxnRequest before it is proposed, and summarizes it. `check` also proves that all nested messages can be decoded, so
// that the code that executes the transaction need not handle decoding errors.

import Primitives
import Protobuf

/// Why a transaction is refused before it is proposed.
package enum TxnValidationError: Error, Equatable {
    case malformed(WireError)
    case tooManyOperations
    case emptyKey
    /// An operation contains no request.
    case keyNotFound
    case valueProvided
    case leaseProvided
    case invalidSort
    case duplicateKey
}

/// The properties of a transaction that `TxnValidator.check` collects while validating it.
package struct TxnSummary: Sendable, Equatable {
    /// Whether the request has no unknown or redundant fields. Only such a request may be written to the Raft log unchanged.
    package var isExact = true
    /// Whether both branches contain only plain ranges, so that nothing has to be replicated.
    package var isReadOnly = true
    /// All ranges are serializable, or there are none.
    package var isSerializable = true
    /// Whether a range names a revision, which may be compacted already or still in the future.
    package var readsHistory = false
    /// Whether a compare names a range of keys.
    package var comparesRanges = false
    /// The most that the transaction can add to the store: its more expensive branch, with nested transactions.
    package var cost = 0
}

package enum TxnValidator {
    /// The deepest nesting of transactions that is applied from the log. etcd members may accept deeper nesting from clients than Covey
    /// does, but anything beyond this would overflow the stack.
    package static let appliedDepthMax = 1_000

    /// Validates a transaction, including both branches and all nested transactions (docs/spec/requests.md#transactions).
    @discardableResult
    package static func check(_ request: RawSpan, operationsMax: Int) throws(TxnValidationError) -> TxnSummary {
        var reading = OperationVisitor()
        let refusal: TxnValidationError?
        do throws(WireError) { refusal = try reading.refusal(of: request, operationsMax, depth: 1) } catch { throw .malformed(error) }
        if let refusal { throw refusal }
        if reading.needsDuplicateKeyCheck {
            let txn = ValidatedTxnDecoder.txn(request)
            _ = try writes(txn.success)
            _ = try writes(txn.failure)
        }
        return reading.facts
    }

    // MARK: Operations

    /// Visits a transaction and its nested ones once, validating each operation like a standalone request and building the summary.
    private struct OperationVisitor {
        var facts = TxnSummary()
        /// Whether the duplicate-key check is needed. It is not if each branch has at most one operation and nothing is nested.
        var needsDuplicateKeyCheck = false
        /// The lowest start key of the open-ended deletions (range_end "\0") seen so far; nil if there was none.
        private var deletedFrom: [UInt8]?

        /// Whether a put with ignore_value or ignore_lease refers to a key removed by an open-ended deletion in the same transaction. etcd
        /// crashes on that. The duplicate-key check already refuses the same case for bounded deletions.
        private func refersToDeletedKey(_ put: borrowing PutRequestView) -> Bool {
            guard let deletedFrom, put.ignoreValue || put.ignoreLease else { return false }
            return deletedFrom.rawSpan.compare(put.key) <= 0
        }

        private mutating func note(_ delete: borrowing DeleteRangeRequestView) {
            if KeyIndex.isOpenEnd(delete.rangeEnd) { noteDeletion(from: delete.key) }
        }

        private mutating func noteDeletion(from key: RawSpan) {
            if let deletedFrom, deletedFrom.rawSpan.compare(key) <= 0 { return }
            deletedFrom = [UInt8](key)
        }

        mutating func refusal(of request: RawSpan, _ budget: Int, depth: Int) throws(WireError) -> TxnValidationError? {
            if depth > WireReader.nestedTxnMax { return .tooManyOperations }
            let txn = try TxnRequestView(decoding: request)
            note(txn.encodedSize, request)
            let count = max(txn.compare.count, txn.success.count, txn.failure.count)
            if count > budget { return .tooManyOperations }
            var compares = txn.compare.makeIterator()
            while let bytes = compares.next() {
                let compare = try CompareView(decoding: bytes)
                note(compare.encodedSize, bytes)
                if compare.key.isEmpty { return .emptyKey }
                if !compare.rangeEnd.isEmpty { facts.comparesRanges = true }
            }
            if txn.success.count > 1 || txn.failure.count > 1 || depth > 1 { needsDuplicateKeyCheck = true }
            let before = facts.cost
            var deletedInOtherBranch = deletedFrom
            var success = txn.success.makeIterator()
            while let bytes = success.next() {
                if let refusal = try refusal(ofOperation: bytes, budget - count, depth) { return refusal }
            }
            let afterSuccess = facts.cost
            facts.cost = before
            swap(&deletedFrom, &deletedInOtherBranch)
            var failure = txn.failure.makeIterator()
            while let bytes = failure.next() {
                if let refusal = try refusal(ofOperation: bytes, budget - count, depth) { return refusal }
            }
            facts.cost = max(facts.cost, afterSuccess)
            if let key = deletedInOtherBranch { noteDeletion(from: key.rawSpan) }
            return nil
        }

        private mutating func refusal(
            ofOperation bytes: RawSpan, _ budget: Int, _ depth: Int
        ) throws(WireError) -> TxnValidationError? {
            let operation = try RequestOpView(decoding: bytes)
            note(operation.encodedSize, bytes)
            if operation.requestField != 1 { (facts.isReadOnly, facts.isSerializable) = (false, false) }
            switch operation.requestField {
            case 1:
                let range = try RangeRequestView(decoding: operation.requestRange)
                note(range.encodedSize, operation.requestRange)
                if range.key.isEmpty { return .emptyKey }
                if !range.serializable { facts.isSerializable = false }
                if range.revision != 0 { facts.readsHistory = true }
                return RangeOptions.isKnownSort(range.sortOrder, range.sortTarget) ? nil : .invalidSort
            case 2:
                let put = try PutRequestView(decoding: operation.requestPut)
                note(put.encodedSize, operation.requestPut)
                if put.key.isEmpty { return .emptyKey }
                facts.cost += QuotaCost.put(keyBytes: put.key.byteCount, valueBytes: put.value.byteCount)
                if put.ignoreValue && !put.value.isEmpty { return .valueProvided }
                if refersToDeletedKey(put) { return .keyNotFound }
                return put.ignoreLease && put.lease != 0 ? .leaseProvided : nil
            case 3:
                let delete = try DeleteRangeRequestView(decoding: operation.requestDeleteRange)
                note(delete.encodedSize, operation.requestDeleteRange)
                note(delete)
                return delete.key.isEmpty ? .emptyKey : nil
            case 4: return try refusal(of: operation.requestTxn, budget, depth: depth + 1)
            default: return .keyNotFound
            }
        }

        private mutating func note(_ size: Int, _ bytes: RawSpan) { if size != bytes.byteCount { facts.isExact = false } }
    }

    /// Whether an entry that another member proposed can be applied: all of it must decode, and it must not be nested too deeply.
    package static func isApplicable(_ request: RawSpan, depth: Int = 1) -> Bool {
        guard depth <= appliedDepthMax, let txn = try? TxnRequestView(decoding: request) else { return false }
        var compares = txn.compare.makeIterator()
        while let bytes = compares.next() {
            if (try? CompareView(decoding: bytes)) == nil { return false }
        }
        return isApplicable(txn.success, depth) && isApplicable(txn.failure, depth)
    }

    private static func isApplicable(_ operations: borrowing RepeatedPayloads, _ depth: Int) -> Bool {
        var list = operations.makeIterator()
        while let bytes = list.next() {
            guard let operation = try? RequestOpView(decoding: bytes) else { return false }
            let isGood =
                switch operation.requestField {
                case 1: (try? RangeRequestView(decoding: operation.requestRange)) != nil
                case 2: (try? PutRequestView(decoding: operation.requestPut)) != nil
                case 3: (try? DeleteRangeRequestView(decoding: operation.requestDeleteRange)) != nil
                case 4: isApplicable(operation.requestTxn, depth: depth + 1)
                default: true
                }
            if !isGood { return false }
        }
        return true
    }

    // MARK: Overlaps

    /// The keys that a branch writes.
    private struct BranchWriteSet {
        var puts: Set<[UInt8]> = []
        var deletes = DeletedKeyRanges()

        func clashes(_ key: [UInt8]) -> Bool { puts.contains(key) || deletes.contains(key) }
    }

    /// Returns the writes of a branch. Throws when two of them conflict.
    private static func writes(_ operations: borrowing RepeatedPayloads) throws(TxnValidationError) -> BranchWriteSet {
        var all = BranchWriteSet()
        var deletes = operations.makeIterator()
        while let bytes = deletes.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            guard operation.requestField == 3 else { continue }
            let delete = ValidatedTxnDecoder.delete(operation.requestDeleteRange)
            all.deletes.insert([UInt8](delete.key), end: [UInt8](delete.rangeEnd))
        }
        var children = operations.makeIterator()
        while let bytes = children.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            guard operation.requestField == 4 else { continue }
            let child = ValidatedTxnDecoder.txn(operation.requestTxn)
            let then = try writes(child.success)
            let otherwise = try writes(child.failure)
            for key in then.puts where all.clashes(key) { throw .duplicateKey }
            for key in otherwise.puts where all.clashes(key) { throw .duplicateKey }
            // Only one of the two branches runs, so both may write the same keys.
            all.puts.formUnion(then.puts)
            all.puts.formUnion(otherwise.puts)
            all.deletes.formUnion(then.deletes)
            all.deletes.formUnion(otherwise.deletes)
        }
        var puts = operations.makeIterator()
        while let bytes = puts.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            guard operation.requestField == 2 else { continue }
            let key = [UInt8](ValidatedTxnDecoder.put(operation.requestPut).key)
            if all.clashes(key) { throw .duplicateKey }
            all.puts.insert(key)
        }
        return all
    }
}

/// Decodes the parts of a transaction that `TxnValidator.check` has already validated, here or on the proposer. Traps if decoding fails.
enum ValidatedTxnDecoder {
    @_lifetime(copy bytes)
    static func txn(_ bytes: RawSpan) -> TxnRequestView {
        do throws(WireError) { return try TxnRequestView(decoding: bytes) } catch { undecodable(error) }
    }

    @_lifetime(copy bytes)
    static func operation(_ bytes: RawSpan) -> RequestOpView {
        do throws(WireError) { return try RequestOpView(decoding: bytes) } catch { undecodable(error) }
    }

    @_lifetime(copy bytes)
    static func compare(_ bytes: RawSpan) -> CompareView {
        do throws(WireError) { return try CompareView(decoding: bytes) } catch { undecodable(error) }
    }

    @_lifetime(copy bytes)
    static func range(_ bytes: RawSpan) -> RangeRequestView {
        do throws(WireError) { return try RangeRequestView(decoding: bytes) } catch { undecodable(error) }
    }

    @_lifetime(copy bytes)
    static func put(_ bytes: RawSpan) -> PutRequestView {
        do throws(WireError) { return try PutRequestView(decoding: bytes) } catch { undecodable(error) }
    }

    @_lifetime(copy bytes)
    static func delete(_ bytes: RawSpan) -> DeleteRangeRequestView {
        do throws(WireError) { return try DeleteRangeRequestView(decoding: bytes) } catch { undecodable(error) }
    }

    private static func undecodable(_ error: WireError) -> Never {
        unreachable("a transaction that was checked decodes: \(error)")
    }
}
