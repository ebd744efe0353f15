// How many keys are left of lists that clients read page by page. Each page tells the number of all keys from its first one on. At a past
// revision that takes a look at every one of them, page after page: the one before knows it already.

struct KnownCounts {
    private struct Entry {
        var revision: Int64
        var first: [UInt8]
        var end: [UInt8]
        var count: Int64
    }

    /// Lists under way at the same time. Who comes after more of them has its keys counted.
    private static let most = 256
    /// Fewer are counted as quickly.
    private static let worthIt: Int64 = 1_000
    /// Keys may be as long as a request, and are kept here until others take their place.
    private static let bytesMost = 4_096

    private var entries: [Entry] = []
    private var oldest = 0

    /// `last`: after this key the next page begins.
    mutating func note(_ revision: Int64, after last: RawSpan, _ end: RawSpan, _ count: Int64) {
        guard count >= Self.worthIt, last.byteCount + end.byteCount <= Self.bytesMost else { return }
        let entry = Entry(revision: revision, first: [UInt8](last) + [0], end: [UInt8](end), count: count)
        if entries.count < Self.most { return entries.append(entry) }
        entries[oldest] = entry
        oldest = (oldest + 1) % Self.most
    }

    func find(_ revision: Int64, _ first: RawSpan, _ end: RawSpan) -> Int64? {
        entries.first { $0.revision == revision && $0.first.rawSpan.elementsEqual(first) && $0.end.rawSpan.elementsEqual(end) }?.count
    }
}
