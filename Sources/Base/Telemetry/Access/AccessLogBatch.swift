// A batch of access records, passed from the serving thread to the access-log thread. The serving thread only copies numbers and bytes, a
// few hundred instructions per request, and hands over a full batch at once.

import Primitives

/// The methods that the access log records.
package enum AccessLogMethod: UInt8, CaseIterable, Sendable {
    case range, put, deleteRange, txn, read, rangeStream, snapshot, watch, leaseRevoke, leaseExpired

    var name: StaticString {
        switch self {
        case .range: "Range"
        case .put: "Put"
        case .deleteRange: "DeleteRange"
        case .txn: "Txn"
        case .read: "Read"
        case .rangeStream: "RangeStream"
        case .snapshot: "Snapshot"
        case .watch: "Watch"
        case .leaseRevoke: "LeaseRevoke"
        case .leaseExpired: "LeaseExpired"
        }
    }
}

/// The fixed-size fields of one access record.
package struct AccessLogRecord: Sendable {
    package var method: AccessLogMethod
    /// The time of the response, in nanoseconds since 1970.
    package var time: UInt64 = 0
    package var nanoseconds: UInt64 = 0
    /// The store's revision at the time of the response; zero if the request failed. If `isChange` is set, this request created the
    /// revision.
    package var revision: Int64 = 0
    package var isChange = false
    /// The size of the request for a write, or of the response for a read.
    package var byteCount = 0
    /// An index into the batch's list of callers.
    package var caller = 0
    /// The number of the request's keys that were omitted for lack of space.
    var omittedKeys = 0

    package init(_ method: AccessLogMethod) { self.method = method }
}

package struct AccessLogBatch: Sendable {
    package static let bytesMax = 64 << 10
    private static let headBytes = 48
    private static let textBytesMax = AccessLogFormatter.nameBytesMax + 1

    private var bytes: Bytes = []
    package private(set) var count = 0
    /// The time of the last response in the batch.
    private(set) var time: UInt64 = 0
    /// The formatted name and address of each caller, stored once per batch.
    private var callers: [Bytes] = []

    /// The number of refused requests since the previous batch that were counted but not logged.
    private(set) var omittedRefusals = 0

    package init() {}

    package mutating func note(omittedRefusals count: Int, at time: UInt64) {
        omittedRefusals = count
        if isEmpty { self.time = time }
    }

    package var isEmpty: Bool { count == 0 }

    /// The approximate memory use in bytes.
    var weight: Int { Self.bytesMax + callers.reduce(0) { $0 + 64 + $1.count } }

    /// Adds a caller and returns its index in this batch.
    package mutating func add(caller: Bytes) -> Int {
        callers.append(caller)
        return callers.count - 1
    }

    /// Appends a record; returns false if the batch is full. `failure` is the error returned to the client, or empty on success.
    package mutating func append(_ record: AccessLogRecord, keys: AccessLogKeyList, user: Bytes = [], failure: Bytes = []) -> Bool {
        guard bytes.count + Self.headBytes + keys.bytes.count + 2 * Self.textBytesMax <= Self.bytesMax else { return false }
        append(record, keys.bytes.rawSpan, leftOut: keys.omittedKeys, user.rawSpan, failure.rawSpan)
        return true
    }

    private mutating func append(_ record: AccessLogRecord, _ keys: RawSpan, leftOut: Int, _ user: RawSpan, _ failure: RawSpan) {
        if count == 0 { bytes.reserveCapacity(Self.bytesMax) }
        count += 1
        time = record.time
        let userCount = min(user.byteCount, Self.textBytesMax), failureCount = min(failure.byteCount, Self.textBytesMax)
        bytes.append(addingCapacity: Self.headBytes + keys.byteCount + userCount + failureCount) { output in
            let lengths = UInt64(keys.byteCount) << 48 | UInt64(userCount) << 32 | UInt64(failureCount) << 16
            output.append(bigEndian: lengths | UInt64(record.method.rawValue) << 8 | (record.isChange ? 1 : 0))
            output.append(bigEndian: record.time)
            output.append(bigEndian: record.nanoseconds)
            output.append(bigEndian: UInt64(record.revision))
            output.append(bigEndian: UInt64(record.byteCount))
            output.append(bigEndian: UInt64(record.caller) << 32 | UInt64(leftOut))
            output.append(keys)
            if userCount > 0 { output.append(user.extracting(first: userCount)) }
            if failureCount > 0 { output.append(failure.extracting(first: failureCount)) }
        }
    }

    /// Visits each record with its keys, its formatted caller, its user and its error.
    func forEach(_ body: (AccessLogRecord, _ keys: RawSpan, _ caller: Bytes, _ user: RawSpan, _ failure: RawSpan) -> Void) {
        let all = bytes.rawSpan
        var place = 0
        while place < all.byteCount {
            func word(_ number: Int) -> UInt64 { UInt64(bigEndian: all.eightBytes(at: place + 8 * number)) }
            let head = word(0)
            guard let method = AccessLogMethod(rawValue: UInt8(truncatingIfNeeded: head >> 8)) else { unreachable("no method in \(head)") }
            var record = AccessLogRecord(method)
            record.isChange = head & 1 != 0
            record.time = word(1)
            record.nanoseconds = word(2)
            record.revision = Int64(word(3))
            record.byteCount = Int(word(4))
            let last = word(5)
            record.omittedKeys = Int(last & 0xffff_ffff)
            let caller = callers[Int(last >> 32)]
            let keys = place + Self.headBytes, user = keys + Int(head >> 48), failure = user + Int(head >> 32 & 0xffff)
            place = failure + Int(head >> 16 & 0xffff)
            body(record, all.extracting(keys..<user), caller, all.extracting(user..<failure), all.extracting(failure..<place))
        }
    }
}
