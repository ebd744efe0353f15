// Atomic compare-and-act transactions.

import Primitives
import Protobuf

/// An atomic transaction: conditions, the operations to run if all of them hold, and the operations to run otherwise.
///
///     let result = try await client.transaction()
///         .when(.isAbsent("jobs/7/owner"))
///         .then(.put("jobs/7/owner", "me"))
///         .otherwise(.get("jobs/7/owner"))
///         .commit()
///     if !result.succeeded { print("taken by", result.responses[0].pairs.first!.value) }
///
/// A read-only transaction is retried like any read. A transaction that writes is not retried; see
/// ``Client/put(_:_:lease:returningPrevious:timeout:)``.
public struct Transaction: Sendable {
    /// The comparison operator of a condition.
    public enum ComparisonOperator: Sendable {
        /// The stored value equals the operand.
        case equal
        /// The stored value differs from the operand.
        case notEqual
        /// The stored value is greater than the operand.
        case greater
        /// The stored value is less than the operand.
        case less

        var wire: Compare.CompareResult {
            switch self {
            case .equal: .equal
            case .notEqual: .notEqual
            case .greater: .greater
            case .less: .less
            }
        }
    }

    /// A condition on a key, or on every key of a range. The version, revisions and lease of a missing key are 0.
    public struct Condition: Sendable {
        let wire: Compare

        private init(_ range: KeyRange, _ relation: ComparisonOperator, _ target: Compare.CompareTarget, _ operand: Compare.TargetUnion) {
            wire = Compare(
                result: relation.wire, target: target, key: range.start.bytes, targetUnion: operand,
                rangeEnd: range.endBytes)
        }

        /// Holds if the key exists.
        public static func exists(_ key: Blob) -> Condition { version(of: .key(key), .greater, 0) }
        /// Holds if the key does not exist.
        public static func isAbsent(_ key: Blob) -> Condition { version(of: .key(key), .equal, 0) }

        /// Holds if the key has this value. Never holds for a key that does not exist.
        public static func value(of key: Blob, is value: Blob) -> Condition {
            Condition(.key(key), .equal, .value, .value(value.bytes))
        }
        /// Compares the value of every key in the range, byte by byte.
        public static func value(of range: KeyRange, _ relation: ComparisonOperator, _ value: Blob) -> Condition {
            Condition(range, relation, .value, .value(value.bytes))
        }
        /// Compares the version: the number of writes since the key was created.
        public static func version(of range: KeyRange, _ relation: ComparisonOperator, _ version: Int64) -> Condition {
            Condition(range, relation, .version, .version(version))
        }
        /// Compares the revision at which the key was created.
        public static func createRevision(of range: KeyRange, _ relation: ComparisonOperator, _ revision: Int64) -> Condition {
            Condition(range, relation, .create, .createRevision(revision))
        }
        /// Compares the revision of the last write. Use it for a safe read-modify-write.
        public static func modRevision(of range: KeyRange, _ relation: ComparisonOperator, _ revision: Int64) -> Condition {
            Condition(range, relation, .mod, .modRevision(revision))
        }
        /// Compares the ID of the key's lease. Nil stands for no lease.
        public static func lease(of range: KeyRange, _ relation: ComparisonOperator, _ lease: LeaseIdentifier?) -> Condition {
            Condition(range, relation, .lease, .lease(lease?.number ?? 0))
        }
        /// Holds if the key has not been modified since `pair` was read.
        public static func unchanged(_ pair: KeyValuePair) -> Condition {
            modRevision(of: .key(pair.key), .equal, pair.modRevision)
        }
    }

    /// An operation in a transaction.
    public struct Operation: Sendable {
        let wire: RequestOp

        private init(_ request: RequestOp.Request) { wire = RequestOp(request: request) }

        /// Reads one key.
        public static func get(_ key: Blob) -> Operation { list(.key(key)) }
        /// Reads the pairs of a range in key order. A `limit` of 0 means no limit.
        public static func list(_ range: KeyRange, limit: Int = 0) -> Operation {
            Operation(.requestRange(RangeRequest(key: range.start.bytes, rangeEnd: range.endBytes, limit: Int64(limit))))
        }
        /// Writes a value, optionally attached to a lease.
        public static func put(_ key: Blob, _ value: Blob, lease: LeaseIdentifier? = nil, returningPrevious: Bool = false) -> Operation {
            Operation(
                .requestPut(
                    PutRequest(key: key.bytes, value: value.bytes, lease: lease?.number ?? 0, prevKv: returningPrevious)))
        }
        /// Deletes one key.
        public static func delete(_ key: Blob, returningPrevious: Bool = false) -> Operation {
            delete(.key(key), returningPrevious: returningPrevious)
        }
        /// Deletes all keys of a range.
        public static func delete(_ range: KeyRange, returningPrevious: Bool = false) -> Operation {
            Operation(
                .requestDeleteRange(
                    DeleteRangeRequest(key: range.start.bytes, rangeEnd: range.endBytes, prevKv: returningPrevious)))
        }
        /// Runs a nested transaction.
        public static func transaction(_ inner: Transaction) -> Operation { Operation(.requestTxn(inner.wire)) }
    }

    /// The result of an operation.
    public enum Response: Sendable {
        /// The result of a `get` or `list`.
        case list(ListResult)
        /// The result of a `put`.
        case put(PutResult)
        /// The result of a `delete`.
        case delete(DeleteResult)
        /// The result of a nested transaction.
        case transaction(TransactionResult)

        /// The pairs that a read returned; empty for other operations.
        public var pairs: [KeyValuePair] {
            if case .list(let listing) = self { listing.pairs } else { [] }
        }

        init(_ wire: ResponseOp) {
            switch wire.response {
            case .responseRange(let response): self = .list(ListResult(response))
            case .responsePut(let response): self = .put(PutResult(response))
            case .responseDeleteRange(let response): self = .delete(DeleteResult(response))
            case .responseTxn(let response): self = .transaction(TransactionResult(response))
            case nil: self = .list(ListResult(RangeResponse()))
            }
        }
    }

    private var client: Client?
    private(set) var wire = TxnRequest()

    /// Creates a transaction to be used inside another one.
    public init() {}

    init(_ client: Client) { self.client = client }

    /// Adds conditions, all of which must hold. A transaction without conditions always succeeds.
    public func when(_ conditions: Condition...) -> Transaction { with { $0.compare += conditions.map(\.wire) } }
    /// Adds operations to run if all conditions hold.
    public func then(_ operations: Operation...) -> Transaction { with { $0.success += operations.map(\.wire) } }
    /// Adds operations to run if any condition does not hold.
    public func otherwise(_ operations: Operation...) -> Transaction { with { $0.failure += operations.map(\.wire) } }

    /// Adds an array of conditions, all of which must hold.
    public func when(_ conditions: [Condition]) -> Transaction { with { $0.compare += conditions.map(\.wire) } }
    /// Adds an array of operations to run if all conditions hold.
    public func then(_ operations: [Operation]) -> Transaction { with { $0.success += operations.map(\.wire) } }
    /// Adds an array of operations to run if any condition does not hold.
    public func otherwise(_ operations: [Operation]) -> Transaction { with { $0.failure += operations.map(\.wire) } }

    private func with(_ change: (inout TxnRequest) -> Void) -> Transaction {
        var copy = self
        change(&copy.wire)
        return copy
    }

    /// Runs the transaction. A transaction created with ``init()`` has no client, and can only be nested in another.
    @discardableResult
    public func commit(timeout: Duration? = nil) async throws(ClientError) -> TransactionResult {
        guard let client else {
            throw ClientError(code: .failedPrecondition, message: "this transaction has no client; create it with Client.transaction()")
        }
        return TransactionResult(try await client.kv.txn(wire, client.options(timeout)))
    }
}

/// The result of a transaction.
public struct TransactionResult: Sendable {
    /// True if all conditions held and the `then` operations ran; false if the `otherwise` operations ran.
    public var succeeded: Bool
    /// The cluster's revision afterwards.
    public var revision: Int64
    /// One response for each operation that ran, in order.
    public var responses: [Transaction.Response]

    init(_ response: TxnResponse) {
        succeeded = response.succeeded
        revision = response.header?.revision ?? 0
        responses = response.responses.map { Transaction.Response($0) }
    }
}

extension Client {
    /// Begins a transaction; see ``Transaction``.
    public func transaction() -> Transaction { Transaction(self) }
}
