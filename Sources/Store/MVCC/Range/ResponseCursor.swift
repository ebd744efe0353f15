// The remainder of a response (range, delete, transaction or lease) that is too large for one loop iteration. A gRPC message starts with
// its length, so the remainder is first measured, which needs only the index, and then read in chunks:
//
//     range(weightMax:) -> first pairs | measure ... measure | find, read ... find, read -> pairs, `more`, `count`
//
// The cursor holds no key-value pairs, so the response can be of any size. It does not see later writes.

import Primitives

package final class ResponseCursor {
    private enum Part {
        case text([UInt8])
        /// The pairs of a range, as protobuf fields with `tag`. A nil tag means a RangeResponse: `kvs`, followed by `more` and `count`.
        case range(RangeCursor, tag: UInt8?)
        case keys(KeyListCursor)
        /// Starts nested protobuf messages with these tags, up to the matching `end`. Their lengths are filled in after measuring.
        case begin([UInt8])
        case end
    }

    /// The number of keys that one `measure` call visits, which takes 0.1 to 0.2 ms.
    private static let measuredKeys = 4_000

    /// The number of response bytes not sent yet. Valid once `measure` has returned true.
    package private(set) var bytesLeft = 0
    private var parts: [Part] = []
    /// The part that is sent next.
    private var next = 0
    /// The size in bytes of each part that has been measured so far.
    private var sizes: [Int] = []
    /// A copy of the current range's cursor, which `measure` advances to compute the size while the original stays at the start.
    private var ahead: RangeCursor?

    init() {}

    init(pairs cursor: RangeCursor, field tag: UInt8) { parts = [.range(cursor, tag: tag)] }

    package init(_ cursor: RangeCursor) { parts = [.range(cursor, tag: nil)] }

    /// Creates a cursor that encodes each key as a protobuf field with `tag`. `keys` is split into short lists.
    package init(keys: [[[UInt8]]], field tag: UInt8) { parts = [.keys(KeyListCursor(keys, field: tag))] }

    /// Whether the response has nested messages. Their length prefixes require `measure` even if the caller does not need the total size.
    package var hasInnerLengths: Bool { parts.count > 1 }

    /// The lowest revision that compaction must keep for this response; nil if it needs none.
    package var revision: Int64? {
        parts.lazy.compactMap { if case .range(let cursor, _) = $0 { cursor.revision } else { nil } }.min()
    }

    package var isFinished: Bool { next == parts.count }

    // MARK: Building

    func add(_ inner: ResponseCursor) { parts += inner.parts }

    func add(_ text: [UInt8]) { if !text.isEmpty { parts.append(.text(text)) } }

    func begin(_ tags: [UInt8]) { parts.append(.begin(tags)) }

    func end() { parts.append(.end) }

    // MARK: Measuring

    /// Computes the encoded size of a few thousand more keys. Returns true once the size of the whole response is known.
    package func measure(_ store: KeyValueStore) throws(KeyValueError) -> Bool {
        while sizes.count < parts.count {
            if case .keys(let keys) = parts[sizes.count] {
                guard let size = keys.measure(budget: ResponseCursor.measuredKeys) else { return false }
                sizes.append(size)
                continue
            }
            guard case .range(var cursor, let tag) = parts[sizes.count] else {
                sizes.append(0)
                continue
            }
            var (ahead, bytes) = (ahead ?? cursor, 0)
            try ahead.measure(store, budget: ResponseCursor.measuredKeys, &bytes)
            bytesLeft += bytes
            self.ahead = ahead
            guard ahead.isFinished else { return false }
            self.ahead = nil
            cursor.adoptCounts(from: ahead)
            parts[sizes.count] = .range(cursor, tag: tag)
            sizes.append(bytesLeft + ResponseCursor.tail(ahead, tag).count)
            bytesLeft = 0
            // Yield after each range: a transaction may have a hundred of them.
            if sizes.count < parts.count { return false }
        }
        bytesLeft = writeLengths()
        return true
    }

    /// Replaces each `begin` part with its encoded tags and lengths. Returns the total size.
    private func writeLengths() -> Int {
        /// For each open message: the index of its `begin` part, and the size of its content so far.
        var open: [(begin: Int, size: Int)] = [(0, 0)]
        for i in parts.indices {
            switch parts[i] {
            case .text(let text): open[open.count - 1].size += text.count
            case .range, .keys: open[open.count - 1].size += sizes[i]
            case .begin: open.append((i, 0))
            case .end:
                guard let (begin, size) = open.popLast(), case .begin(let tags) = parts[begin] else { unreachable("messages are nested") }
                var head: [UInt8] = []
                // From the innermost message outwards, because an outer length includes the inner headers.
                for tag in tags.reversed() {
                    var outer = [tag]
                    ProtobufFieldWriter.varint(UInt64(size + head.count), &outer)
                    head = outer + head
                }
                parts[begin] = .text(head)
                parts[i] = .text([])
                open[open.count - 1].size += size + head.count
            }
        }
        invariant(open.count == 1, "messages are nested")
        return open[0].size
    }

    private static func tail(_ cursor: RangeCursor, _ tag: UInt8?) -> [UInt8] {
        guard tag == nil else { return [] }
        var tail: [UInt8] = []
        ProtobufFieldWriter.number(0x18, cursor.more ? 1 : 0, &tail)
        ProtobufFieldWriter.number(0x20, cursor.count, &tail)
        return tail
    }

    // MARK: Reading

    /// Locates the next chunk in the index. The caller must keep this cursor alive until the chunk has been read.
    package func find(_ store: KeyValueStore, weightMax: Int, keysMax: Int = .max) throws(KeyValueError) -> KeyValueReadBatch {
        let before = texts()
        guard next < parts.count, case .range(var cursor, let tag) = parts[next] else {
            var pairs = KeyValueReadBatch()
            pairs.addEncoded(before)
            if next < parts.count, case .keys(let keys) = parts[next] {
                pairs.addEncoded { keys.append(weightMax: weightMax, to: &$0) }
                if keys.isFinished { next += 1 }
            }
            return pairs
        }
        var pairs = try cursor.find(store, field: tag ?? KeyValueReadBatch.rangeTag, after: before, weightMax: weightMax, keysMax: keysMax)
        parts[next] = .range(cursor, tag: tag)
        if cursor.isFinished {
            next += 1
            pairs.addEncoded(ResponseCursor.tail(cursor, tag) + texts())
        }
        return pairs
    }

    private func texts() -> [UInt8] {
        var texts: [UInt8] = []
        while next < parts.count, case .text(let text) = parts[next] {
            texts += text
            next += 1
        }
        return texts
    }

    /// Records that `bytes` bytes of the response were sent.
    package func recordSent(_ bytes: Int) { bytesLeft -= bytes }
}
