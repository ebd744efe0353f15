// Evaluates the compares of a transaction on the store as of one revision. A compare of a range holds when it holds for every key.

import Primitives
import Protobuf

struct CompareEvaluator {
    private let store: KeyValueStore
    private let main: Int64

    /// `main`: the revision to compare at; .max for the current state.
    init(_ store: KeyValueStore, at main: Int64) {
        self.store = store
        self.main = main
    }

    /// The outcome of the transaction's compares, followed by that of each nested transaction on the chosen path, in execution order.
    func path(_ request: RawSpan) -> [Bool] {
        var path: [Bool] = []
        choose(request, &path)
        return path
    }

    private func choose(_ request: RawSpan, _ path: inout [Bool]) {
        let txn = ValidatedTxnDecoder.txn(request)
        var succeeded = true
        var compares = txn.compare.makeIterator()
        while succeeded, let bytes = compares.next() { succeeded = holds(ValidatedTxnDecoder.compare(bytes)) }
        path.append(succeeded)
        var operations = succeeded ? txn.success.makeIterator() : txn.failure.makeIterator()
        while let bytes = operations.next() {
            let operation = ValidatedTxnDecoder.operation(bytes)
            if operation.requestField == 4 { choose(operation.requestTxn, &path) }
        }
    }

    func holds(_ compare: borrowing CompareView) -> Bool {
        if compare.rangeEnd.isEmpty {
            guard let version = store.index.version(of: compare.key, at: main) else { return holdsForMissingKey(compare) }
            return holds(compare, version)
        }
        var scan = store.index.scan(from: compare.key, to: compare.rangeEnd, isOpen: KeyIndex.isOpenEnd(compare.rangeEnd))
        var isEmpty = true
        while case let ref = main == .max ? store.index.nextAlive(&scan) : store.index.next(&scan), ref != 0 {
            guard let version = store.index.entries.version(ref, at: main), !version.isTombstone else { continue }
            isEmpty = false
            if !holds(compare, version) { return false }
        }
        return isEmpty ? holdsForMissingKey(compare) : true
    }

    /// Evaluates a compare for a key that does not exist: its revisions, version and lease are 0, and any compare of its value fails.
    func holdsForMissingKey(_ compare: borrowing CompareView) -> Bool {
        compare.target != .value && Self.result(compare, Self.order(0, Self.given(compare)))
    }

    func holds(_ compare: borrowing CompareView, _ version: KeyVersion) -> Bool {
        var order = 0
        switch compare.target {
        case .version: order = Self.order(store.records.complete(version).version, Self.given(compare))
        case .create: order = Self.order(store.records.complete(version).createRevision, Self.given(compare))
        case .mod: order = Self.order(version.revision.main, Self.given(compare))
        case .lease: order = Self.order(store.records.parts(version.revision).lease, Self.given(compare))
        case .value:
            let (given, isGiven) = (compare.value, compare.targetUnionField == 7)
            store.records.withValue(version.revision) { order = isGiven ? $0.compare(given) : $0.byteCount }
        default: break
        }
        return Self.result(compare, order)
    }

    /// The compare's numeric operand. It is 0 if the request sets a different field than its target names.
    private static func given(_ compare: borrowing CompareView) -> Int64 {
        switch (compare.target, compare.targetUnionField) {
        case (.version, 4): compare.version
        case (.create, 5): compare.createRevision
        case (.mod, 6): compare.modRevision
        case (.lease, 8): compare.lease
        default: 0
        }
    }

    private static func order(_ a: Int64, _ b: Int64) -> Int { a < b ? -1 : (a > b ? 1 : 0) }

    private static func result(_ compare: borrowing CompareView, _ order: Int) -> Bool {
        switch compare.result {
        case .equal: order == 0
        case .greater: order > 0
        case .less: order < 0
        case .notEqual: order != 0
        default: true
        }
    }
}
