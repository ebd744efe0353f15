// Caches how many keys remain in paginated lists. Each page reports the count of all keys from its first key on. At a past revision,
// computing that count means visiting every key again for each page, but the previous page already knows it.

struct RangeCountCache {
    private struct Entry {
        var revision: Int64
        var first: [UInt8]
        var end: [UInt8]
        var count: Int64
    }

    /// The most paginated lists tracked at once. The oldest is evicted, and its next page has to count its keys again.
    private static let entriesMax = 256
    /// Counts below this are not cached, because they are cheap to recompute.
    private static let countMin: Int64 = 1_000
    /// The most bytes of keys in one cache entry. Keys can be as large as a request, and stay in memory until evicted.
    private static let keyBytesMax = 4_096

    private var entries: [Entry] = []
    private var oldest = 0

    /// Caches `count`, the number of keys after `last` (the last key of this page) and before `end`, for the next page's request.
    mutating func insert(_ revision: Int64, after last: RawSpan, _ end: RawSpan, _ count: Int64) {
        guard count >= Self.countMin, last.byteCount + end.byteCount <= Self.keyBytesMax else { return }
        let entry = Entry(revision: revision, first: [UInt8](last) + [0], end: [UInt8](end), count: count)
        if entries.count < Self.entriesMax { return entries.append(entry) }
        entries[oldest] = entry
        oldest = (oldest + 1) % Self.entriesMax
    }

    func find(_ revision: Int64, _ first: RawSpan, _ end: RawSpan) -> Int64? {
        entries.first { $0.revision == revision && $0.first.rawSpan.elementsEqual(first) && $0.end.rawSpan.elementsEqual(end) }?.count
    }
}
