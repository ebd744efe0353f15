// Locates a chunk of a response and reads it in one call. The server does the reading on other threads.

@testable import MVCC

extension KeyValueStore {
    func read(_ cursor: inout RangeCursor, keysMax: Int = .max, weightMax: Int, into bytes: inout [UInt8]) throws(KeyValueError) {
        try cursor.find(self, field: KeyValueReadBatch.rangeTag, after: [], weightMax: weightMax, keysMax: keysMax).read(
            records.view, into: &bytes)
    }
}

extension ResponseCursor {
    /// True when it was the last chunk.
    func next(_ store: KeyValueStore, weightMax: Int, into bytes: inout [UInt8]) throws(KeyValueError) -> Bool {
        let start = bytes.count
        try find(store, weightMax: weightMax).read(store.records.view, into: &bytes)
        recordSent(bytes.count - start)
        return isFinished
    }
}

extension KeyValueStore {
    /// Executes a transaction, suspending it wherever it can be.
    func txn(
        _ request: RawSpan, ranges: TxnRangePolicy = TxnRangePolicy(), leaseExists: (Int64) -> Bool, into body: inout [UInt8]
    ) throws(KeyValueError) -> TxnOutcome {
        beginWrite()
        defer { endWrite() }
        var executor = try TxnExecutor(request, self, ranges: ranges, compares: nil, leaseExists: leaseExists)
        while true {
            var budget = KeyBudget(1)
            if let outcome = executor.step(request, self, budget: &budget, into: &body) { return outcome }
        }
    }
}
