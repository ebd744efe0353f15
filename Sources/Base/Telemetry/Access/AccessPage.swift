// Calls on their way from the thread that answers clients to the one that writes the access log. The first one only copies numbers and
// bytes into a page, some hundred instructions for a call; a full page changes hands as a whole.

import Primitives

/// The methods that the access log tells of.
package enum AccessedMethod: UInt8, CaseIterable, Sendable {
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

/// What is told of one call, but for its texts.
package struct AccessRecord: Sendable {
    package var method: AccessedMethod
    /// Nanoseconds since 1970, when it was answered.
    package var time: UInt64 = 0
    package var nanoseconds: UInt64 = 0
    /// The store's when it was answered; zero when it failed. With `isChange` it is the revision this call has made.
    package var revision: Int64 = 0
    package var isChange = false
    /// Of the request for a change, of the answer for a read.
    package var byteCount = 0
    /// Which of the page's callers asked.
    package var caller = 0
    /// Keys that did not fit.
    var leftOut = 0

    package init(_ method: AccessedMethod) { self.method = method }
}

package struct AccessPage: Sendable {
    package static let bytesMax = 64 << 10
    private static let headBytes = 48
    private static let textBytesMax = AccessLines.nameBytesMax + 1

    private var bytes: Bytes = []
    package private(set) var count = 0
    /// When the last call was answered.
    private(set) var time: UInt64 = 0
    /// Names and addresses, as lines have them. Each stands here once, however much it asks for.
    private var callers: [Bytes] = []

    /// Refused calls since the previous page that were only counted.
    private(set) var omittedRefusals = 0

    package init() {}

    package mutating func note(omittedRefusals count: Int, at time: UInt64) {
        omittedRefusals = count
        if isEmpty { self.time = time }
    }

    package var isEmpty: Bool { count == 0 }

    /// The memory it takes.
    var weight: Int { Self.bytesMax + callers.reduce(0) { $0 + 64 + $1.count } }

    /// The number that stands for the caller on this page.
    package mutating func add(caller: Bytes) -> Int {
        callers.append(caller)
        return callers.count - 1
    }

    /// `failure`: what the client was told; empty when it got what it wanted. False without room for it.
    package mutating func append(_ record: AccessRecord, keys: AccessKeys, user: Bytes = [], failure: Bytes = []) -> Bool {
        guard bytes.count + Self.headBytes + keys.bytes.count + 2 * Self.textBytesMax <= Self.bytesMax else { return false }
        append(record, keys.bytes.rawSpan, leftOut: keys.leftOut, user.rawSpan, failure.rawSpan)
        return true
    }

    private mutating func append(_ record: AccessRecord, _ keys: RawSpan, leftOut: Int, _ user: RawSpan, _ failure: RawSpan) {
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

    /// Each record with its keys, its caller as lines have it, its user, and what it was told.
    func forEach(_ body: (AccessRecord, _ keys: RawSpan, _ caller: Bytes, _ user: RawSpan, _ failure: RawSpan) -> Void) {
        let all = bytes.rawSpan
        var place = 0
        while place < all.byteCount {
            func word(_ number: Int) -> UInt64 { UInt64(bigEndian: all.eightBytes(at: place + 8 * number)) }
            let head = word(0)
            guard let method = AccessedMethod(rawValue: UInt8(truncatingIfNeeded: head >> 8)) else { unreachable("no method in \(head)") }
            var record = AccessRecord(method)
            record.isChange = head & 1 != 0
            record.time = word(1)
            record.nanoseconds = word(2)
            record.revision = Int64(word(3))
            record.byteCount = Int(word(4))
            let last = word(5)
            record.leftOut = Int(last & 0xffff_ffff)
            let caller = callers[Int(last >> 32)]
            let keys = place + Self.headBytes, user = keys + Int(head >> 48), failure = user + Int(head >> 32 & 0xffff)
            place = failure + Int(head >> 16 & 0xffff)
            body(record, all.extracting(keys..<user), caller, all.extracting(user..<failure), all.extracting(failure..<place))
        }
    }
}
