// Caches recently decoded request heads. A client usually sends the same header block with every call. While the connection's HPACK table
// is unchanged, the same bytes decode to the same fields and need neither decoding nor validation.

import Primitives

struct RequestHeadCache {
    private struct Entry {
        /// The HPACK table's generation when the block was decoded. The entry is valid only while that is unchanged.
        var generation: UInt64 = .max
        var block: [UInt8] = []
        var fields = HeaderFieldList()
        var parsedHead = ParsedRequestHead()

        func isFor(_ other: RawSpan) -> Bool { block.rawSpan.elementsEqual(other) }
    }

    /// The cache size: about the number of distinct methods that one connection typically calls.
    private static let entriesMax = 4
    private static let blockBytesMax = 512
    private static let fieldBytesMax = HeaderFieldList.largeBytes

    private var entries: [Entry] = []
    private var oldest = 0

    /// Copies the cached result for `block` into `fields` and `places`. Returns false on a cache miss.
    @inline(__always)
    func find(_ block: RawSpan, _ generation: UInt64, _ fields: inout HeaderFieldList, _ places: inout ParsedRequestHead) -> Bool {
        for i in 0..<entries.count where entries[i].generation == generation && entries[i].isFor(block) {
            fields.assign(entries[i].fields)
            places = entries[i].parsedHead
            return true
        }
        return false
    }

    /// Caches a valid request head. Decoding its block must not have changed the HPACK table.
    mutating func insert(_ block: RawSpan, _ generation: UInt64, _ fields: HeaderFieldList, _ places: ParsedRequestHead) {
        guard block.byteCount <= RequestHeadCache.blockBytesMax, fields.bytes.count <= RequestHeadCache.fieldBytesMax else { return }
        let at: Int
        if let useless = entries.firstIndex(where: { $0.generation != generation }) {
            at = useless
        } else if entries.count < RequestHeadCache.entriesMax {
            at = entries.count
            entries.append(Entry())
        } else {
            at = oldest
            oldest = (oldest + 1) % RequestHeadCache.entriesMax
        }
        entries[at].generation = generation
        entries[at].block.removeAll(keepingCapacity: true)
        entries[at].block.append(block)
        entries[at].fields.assign(fields)
        entries[at].parsedHead = places
    }
}
