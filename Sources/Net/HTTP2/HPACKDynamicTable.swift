// The two HPACK tables (RFC 7541, 2.3): the static table, and each connection's dynamic table. Both store records in the format of
// `HeaderFieldList`, so that reading a field from a table is one copy.

import Primitives

enum HPACKStaticTable {
    /// The number of entries in the static table, which has the indices 1 to 61.
    static let count = fields.count

    static let records = makeRecords()
    /// The byte range in `records` of the field with index `i + 1`.
    static let ranges = makePlaces()

    private static func makeRecords() -> [UInt8] {
        var list = HeaderFieldList()
        for (name, value) in fields { list.append(Array(name.utf8).rawSpan, Array(value.utf8).rawSpan) }
        return list.bytes
    }

    private static func makePlaces() -> [Range<Int>] {
        var end = 0
        return fields.map { name, value in
            let start = end
            end += HeaderFieldList.headerBytes + name.utf8.count + value.utf8.count
            return start..<end
        }
    }

    private static let fields: [(String, String)] = [
        (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"), (":path", "/index.html"),
        (":scheme", "http"), (":scheme", "https"), (":status", "200"), (":status", "204"), (":status", "206"),
        (":status", "304"), (":status", "400"), (":status", "404"), (":status", "500"), ("accept-charset", ""),
        ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""), ("accept", ""),
        ("access-control-allow-origin", ""), ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""),
        ("content-disposition", ""), ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
        ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""), ("date", ""),
        ("etag", ""), ("expect", ""), ("expires", ""), ("from", ""), ("host", ""), ("if-match", ""),
        ("if-modified-since", ""), ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""),
        ("last-modified", ""), ("link", ""), ("location", ""), ("max-forwards", ""), ("proxy-authenticate", ""),
        ("proxy-authorization", ""), ("range", ""), ("referer", ""), ("refresh", ""), ("retry-after", ""),
        ("server", ""), ("set-cookie", ""), ("strict-transport-security", ""), ("transfer-encoding", ""),
        ("user-agent", ""), ("vary", ""), ("via", ""), ("www-authenticate", ""),
    ]
}

/// The HPACK dynamic table, indexed from the newest entry. Its size is limited by `bytesMax` and counted as in the standard: name and value
/// plus 32 bytes per field.
package struct HPACKDynamicTable {
    package static let overhead = 32

    /// The maximum table size that the peer may set.
    package let limit: Int
    package private(set) var bytesMax: Int
    package private(set) var size = 0
    /// Incremented whenever an index may refer to a different field.
    package private(set) var generation: UInt64 = 0

    /// The entries, oldest first. Bytes before the first entry's offset belong to evicted entries.
    private var records: [UInt8] = []
    private var ranges: [Range<Int>] = []
    private var first = 0

    package init(limit: Int = 4096) {
        self.limit = limit
        bytesMax = limit
    }

    package var count: Int { ranges.count - first }

    /// The entry at this position, counted from the newest, which is 0.
    subscript(_ age: Int) -> RawSpan {
        @_lifetime(borrow self)
        get { records.rawSpan.extracting(ranges[ranges.count - 1 - age]) }
    }

    /// Adds an entry, evicting old ones as needed. `record` must not point into this table's storage, which may be moved.
    mutating func insert(_ record: RawSpan) {
        generation += 1
        let need = record.byteCount - HeaderFieldList.headerBytes + HPACKDynamicTable.overhead
        shrink(to: bytesMax - need)
        // A field larger than the table empties it, which is not an error.
        guard need <= bytesMax else { return }
        if records.count + record.byteCount > 2 * limit || ranges.count == 2 * limit / HPACKDynamicTable.overhead { moveToFront() }
        ranges.append(records.count..<records.count + record.byteCount)
        records.append(record)
        size += need
    }

    /// Returns false if the requested size exceeds the limit.
    mutating func resize(_ bytes: Int) -> Bool {
        guard bytes <= limit else { return false }
        generation += 1
        bytesMax = bytes
        shrink(to: bytes)
        return true
    }

    private mutating func shrink(to bytes: Int) {
        while size > bytes && first < ranges.count {
            size -= ranges[first].count - HeaderFieldList.headerBytes + HPACKDynamicTable.overhead
            first += 1
        }
        if first == ranges.count {
            first = 0
            ranges.removeAll(keepingCapacity: true)
            records.removeAll(keepingCapacity: true)
        }
    }

    private mutating func moveToFront() {
        guard first > 0 else { return }
        let start = ranges[first].lowerBound
        records.removeSubrange(..<start)
        ranges.removeSubrange(..<first)
        first = 0
        for i in ranges.indices { ranges[i] = ranges[i].lowerBound - start..<ranges[i].upperBound - start }
    }
}
