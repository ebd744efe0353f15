// Extracts the keys that the access log records from a request. The request has not been validated yet, so recursion is bounded by the
// server's nesting limit for transactions.

import Primitives
import Protobuf
import Telemetry

struct AccessedKeys {
    let filter: AccessLog.Filter
    private(set) var list = AccessLogKeyList()
    /// The number of keys that match the filter, including those truncated from the line.
    private(set) var count = 0

    init(_ wanted: AccessLog.Filter) { self.filter = wanted }

    /// Resets the list for the next request.
    mutating func removeAll() {
        list.removeAll()
        count = 0
    }

    /// Adds a key or range if it matches the filter. As in requests, `end` is empty for a single key.
    mutating func add(_ verb: AccessLogKeyList.Operation, _ key: RawSpan, _ end: RawSpan) {
        guard verb.isRead ? filter.reads : filter.writes, filter.overlaps(key, end) else { return }
        list.append(verb, key, end)
        count += 1
    }

    /// Adds the range that covers all keys.
    mutating func addEverything(_ verb: AccessLogKeyList.Operation) {
        let zero: Bytes = [0]
        add(verb, zero.rawSpan, zero.rawSpan)
    }

    // A malformed request contributes no keys. Its handler rejects it.

    mutating func range(_ message: RawSpan) {
        guard let request = try? RangeRequestView(decoding: message) else { return }
        add(.get, request.key, request.rangeEnd)
    }

    mutating func put(_ message: RawSpan) {
        guard let request = try? PutRequestView(decoding: message) else { return }
        add(.put, request.key, message.extracting(first: 0))
    }

    mutating func deleteRange(_ message: RawSpan) {
        guard let request = try? DeleteRangeRequestView(decoding: message) else { return }
        add(.delete, request.key, request.rangeEnd)
    }

    /// Adds the keys of both branches, because the branch taken is only known at apply time. Compares come last, so that they do not
    /// displace operations when a line is full.
    mutating func txn(_ message: RawSpan) {
        if !walk(message, .operations, depth: 1), let normalized = try? TxnRequest(decoding: message).encoded() {
            // An operation has duplicate protobuf fields. The server merges them, but a view sees only the last, so use the re-encoded
            // form.
            removeAll()
            walk(normalized.rawSpan, .operations, depth: 1)
            if filter.reads { walk(normalized.rawSpan, .compares, depth: 1) }
        } else if filter.reads {
            walk(message, .compares, depth: 1)
        }
    }

    private enum TxnSection { case operations, compares }

    /// Adds the keys of a transaction. Returns false if an operation has duplicate or extra fields, so that keys may have been missed.
    @discardableResult
    private mutating func walk(_ txn: RawSpan, _ pass: TxnSection, depth: Int) -> Bool {
        guard let request = try? TxnRequestView(decoding: txn) else { return true }
        guard depth <= WireReader.nestedTxnMax else {
            let omitted = pass == .operations ? request.success.count + request.failure.count : request.compare.count
            list.omittedKeys += omitted
            count += omitted
            return true
        }
        if pass == .compares {
            var compares = request.compare.makeIterator()
            while let bytes = compares.next() {
                if let compare = try? CompareView(decoding: bytes) { add(.compare, compare.key, compare.rangeEnd) }
            }
        }
        let isSuccessExact = walk(request.success, pass, depth: depth)
        return walk(request.failure, pass, depth: depth) && isSuccessExact
    }

    private mutating func walk(_ operations: borrowing RepeatedPayloads, _ pass: TxnSection, depth: Int) -> Bool {
        var isExact = true
        var all = operations.makeIterator()
        while let bytes = all.next() {
            guard let operation = try? RequestOpView(decoding: bytes) else { break }
            if operation.encodedSize != bytes.byteCount { isExact = false }
            switch (operation.requestField, pass) {
            case (1, .operations): range(operation.requestRange)
            case (2, .operations): put(operation.requestPut)
            case (3, .operations): deleteRange(operation.requestDeleteRange)
            case (4, _): if !walk(operation.requestTxn, pass, depth: depth + 1) { isExact = false }
            default: break
            }
        }
        return isExact
    }
}
