// The events of one transaction, or of one pass through the history. Each is read and encoded once, with its previous value if any watcher
// wants that. A watcher that wants all of them gets these very bytes; other selections are copied from them.

import Primitives

struct WatchEventBatch {
    /// A watcher, and the position in the batch of an event that it wants.
    typealias Hit = (watcher: WatchHub.Number, change: Int32)

    /// The number of different selections that watchers can share. They are searched linearly.
    private static let selectionsMax = 16

    private var encoder = WatchEventEncoder()
    /// Each event's revision, and the position of its fields other than `prev_kv`, which comes last.
    private var events: [(main: Int64, fields: Range<Int>)] = []
    private var hasPrevious = false
    private var selections: [(hits: ArraySlice<Hit>, withPrevious: Bool, block: WatchEventBlock)] = []

    var count: Int { events.count }

    func revision(of hit: Hit) -> Int64 { events[Int(hit.change)].main }

    /// Adds an event, and returns the cost of its previous value (see `WatchHub.weight`).
    mutating func append(isDelete: Bool, main: Int64, stored: RawSpan, previous: KeyVersion?, from records: RecordStore) -> Int {
        let fields = encoder.append(isDelete: isDelete, main: main, stored: stored, previous: previous, from: records)
        events.append((main, fields))
        guard previous != nil else { return 0 }
        hasPrevious = true
        return 256 + WatchHub.weight(encoder.bytes.count - fields.upperBound)
    }

    /// The events of one watcher, whose `hits` are in order.
    mutating func block(_ hits: ArraySlice<Hit>, withPrevious wantsPrevious: Bool) -> WatchEventBlock {
        let withPrevious = wantsPrevious && hasPrevious
        for known in selections
        where known.withPrevious == withPrevious && known.hits.elementsEqual(hits, by: { $0.change == $1.change }) {
            return known.block
        }
        let block = hits.count == count && withPrevious == hasPrevious ? encoder.block() : copy(hits, withPrevious: withPrevious)
        if selections.count == Self.selectionsMax { selections.removeLast() }
        selections.append((hits, withPrevious, block))
        return block
    }

    private func copy(_ hits: ArraySlice<Hit>, withPrevious: Bool) -> WatchEventBlock {
        func fields(_ hit: Hit) -> Range<Int> {
            let fields = events[Int(hit.change)].fields
            return withPrevious ? fields.lowerBound..<encoder.ends[Int(hit.change)] : fields
        }
        var bytes: [UInt8] = []
        bytes.reserveCapacity(hits.reduce(16) { $0 + ProtobufFieldWriter.bytesCount(fields($1).count) })
        let ends = hits.map { hit in
            ProtobufFieldWriter.bytes(0x5a, fields(hit), of: encoder.bytes, &bytes)
            return bytes.count
        }
        return WatchEventBlock(bytes: bytes, ends: ends)
    }
}
