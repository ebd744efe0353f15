// Estimates, before an entry is applied, how many keys it deletes, compares, or counts for a new quota. These are the only ways in which a
// small entry can cause much work. The member applies expensive entries incrementally (`IncrementalApply`).

import MVCC
import Primitives
import Protobuf

/// The request ID and kind of a log entry, decoded before the entry is applied.
package struct LogEntrySummary {
    package let id: UInt64
    package let kind: UInt32
    /// False if the entry is certainly cheap, like nearly all puts, so that `keysVisited` need not be called.
    package let mayVisitMany: Bool

    /// Nil for an empty or undecodable entry.
    package init?(in data: Bytes) {
        guard !data.isEmpty, let entry = try? InternalRaftRequestView(decoding: data.rawSpan) else { return nil }
        (id, kind) = (entry.requestID, entry.kindField)
        mayVisitMany =
            switch kind {
            case RequestKind.put: PrefixQuotas.mayBeRule(put: entry.body)
            case RequestKind.deleteRange, RequestKind.txn, RequestKind.leaseRevoke: true
            default: false
            }
    }
}

extension StateMachine {
    /// Estimates the number of keys that applying an entry visits. Both branches of a transaction are counted, against the current state.
    /// Costs a few index lookups per range, and nothing for entries without one.
    package func keysVisited(by data: RawSpan) -> Int {
        guard let entry = try? InternalRaftRequestView(decoding: data) else { return 0 }
        switch entry.kindField {
        case RequestKind.put: return PrefixQuotas.keysCounted(for: entry.body, kv)
        case RequestKind.deleteRange: return deleted(entry.body)
        case RequestKind.txn: return visited(byTxn: entry.body, depth: 1)
        case RequestKind.leaseRevoke:
            return (try? LeaseRevokeRequest(decoding: entry.body)).flatMap { lessor.keys(of: LeaseID($0.id))?.count } ?? 0
        default: return 0
        }
    }

    /// Estimates the number of keys that an encoded TxnRequest visits, like `keysVisited(by:)` does for a log entry.
    package func keysVisited(byTxn txn: RawSpan) -> Int { visited(byTxn: txn, depth: 1) }

    /// The number of keys that a range must visit in the current state.
    package func keysVisited(byRange request: RawSpan) -> Int {
        guard let range = try? RangeRequestView(decoding: request), !range.rangeEnd.isEmpty else { return 0 }
        let (count, options) = (kv.count(from: range.key, to: range.rangeEnd), RangeOptions(range))
        if options.visitsAll { return count }
        return options.countOnly ? 0 : options.limit > 0 ? min(count, Int(options.limit)) : count
    }

    private func deleted(_ request: RawSpan) -> Int {
        guard let delete = try? DeleteRangeRequestView(decoding: request), !delete.rangeEnd.isEmpty else { return 0 }
        return kv.count(from: delete.key, to: delete.rangeEnd)
    }

    /// The cost of comparing a key, relative to deleting one. It is higher because the key's record may have to be read from the store.
    private static let comparedCost = 4

    private func visited(byTxn request: RawSpan, depth: Int) -> Int {
        guard depth <= TxnValidator.appliedDepthMax, let txn = try? TxnRequestView(decoding: request) else { return 0 }
        var (compares, sum) = (txn.compare.makeIterator(), 0)
        while let bytes = compares.next() {
            guard let compare = try? CompareView(decoding: bytes), !compare.rangeEnd.isEmpty else { continue }
            sum += Self.comparedCost * kv.count(from: compare.key, to: compare.rangeEnd)
        }
        return sum + visited(by: txn.success, depth) + visited(by: txn.failure, depth)
    }

    private func visited(by operations: borrowing RepeatedPayloads, _ depth: Int) -> Int {
        var (list, sum) = (operations.makeIterator(), 0)
        while let bytes = list.next() {
            // Only nesting allows thousands of operations.
            if depth > 1 { sum += 1 }
            guard Self.mayVisitMany(operation: bytes), let operation = try? RequestOpView(decoding: bytes) else { continue }
            switch operation.requestField {
            case 2: sum += PrefixQuotas.keysCounted(for: operation.requestPut, kv)
            case 3: sum += deleted(operation.requestDeleteRange)
            case 4: sum += visited(byTxn: operation.requestTxn, depth: depth + 1)
            default: break
            }
        }
        return sum
    }

    /// Whether an encoded RequestOp may visit many keys. Checks only its first bytes, so that ordinary puts and ranges need not be decoded.
    private static func mayVisitMany(operation: RawSpan) -> Bool {
        guard operation.byteCount > 3, operation[byte: 0] == 0x12 else { return operation.byteCount > 0 && operation[byte: 0] > 0x12 }
        return PrefixQuotas.mayBeRule(put: operation.extracting((operation[byte: 1] < 0x80 ? 2 : 3)..<operation.byteCount))
    }
}
