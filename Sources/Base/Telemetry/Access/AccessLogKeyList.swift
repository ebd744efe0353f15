// The keys of one request, packed into bytes for the handover from the serving thread to the access-log thread. They are copied while the
// request is still available, and formatted later.
//
//     VERB(1) KEY-LENGTH(2) END-LENGTH(2) KEY END    for each; the end is empty for a single key, as in requests

import Primitives

package struct AccessLogKeyList: Sendable {
    package enum Operation: UInt8 {
        case get, put, delete, compare
        package var isRead: Bool { self == .get || self == .compare }
        var name: StaticString {
            switch self {
            case .get: "get"
            case .put: "put"
            case .delete: "delete"
            case .compare: "compare"
            }
        }
    }

    package static let bytesMax = 16 << 10
    private static let headBytes = 5

    package private(set) var bytes: Bytes = []
    /// The number of the request's keys that were omitted for lack of space.
    package var omittedKeys = 0

    package init() {}

    /// Removes all keys, but keeps the buffer's capacity for the next request.
    package mutating func removeAll() {
        bytes.removeAll(keepingCapacity: true)
        omittedKeys = 0
    }

    package var isEmpty: Bool { bytes.isEmpty && omittedKeys == 0 }

    package mutating func append(_ verb: Operation, _ key: RawSpan, _ end: RawSpan) {
        // Keep one byte more than is logged, so that the formatter can detect truncation.
        let keyCount = min(key.byteCount, AccessLogKeyEscaping.bytesMax + 1),
            endCount = min(end.byteCount, AccessLogKeyEscaping.bytesMax + 1)
        let count = Self.headBytes + keyCount + endCount
        guard bytes.count + count <= Self.bytesMax else {
            omittedKeys += 1
            return
        }
        bytes.append(addingCapacity: count) { output in
            output.append(verb.rawValue)
            output.append(UInt8(keyCount >> 8))
            output.append(UInt8(keyCount & 0xff))
            output.append(UInt8(endCount >> 8))
            output.append(UInt8(endCount & 0xff))
            output.append(key.extracting(first: keyCount))
            output.append(end.extracting(first: endCount))
        }
    }

    /// Iterates over a list that `append` built.
    static func forEach(in list: RawSpan, _ body: (Operation, _ key: RawSpan, _ end: RawSpan) -> Void) {
        var place = 0
        while place < list.byteCount {
            guard let verb = Operation(rawValue: list[byte: place]) else { unreachable("no verb \(list[byte: place])") }
            let keyCount = Int(list[byte: place + 1]) << 8 | Int(list[byte: place + 2])
            let endCount = Int(list[byte: place + 3]) << 8 | Int(list[byte: place + 4])
            let key = place + headBytes
            place = key + keyCount + endCount
            body(verb, list.extracting(key..<key + keyCount), list.extracting(key + keyCount..<place))
        }
    }
}
