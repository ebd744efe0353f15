// The two HPACK tables (RFC 7541, 2.3): the static table, and each connection's dynamic table. Both store records in the format of
// `FieldList`, so that reading a field from a table is one copy.

import Primitives

enum StaticHeaders {
    /// The number of entries in the static table, which has the indices 1 to 61.
    static let count = fields.count

    static let records = makeRecords()
    /// The byte range in `records` of the field with index `i + 1`.
    static let places = makePlaces()

    private static func makeRecords() -> [UInt8] {
        var list = FieldList()
        for (name, value) in fields { list.append(Array(name.utf8).rawSpan, Array(value.utf8).rawSpan) }
        return list.bytes
    }

    private static func makePlaces() -> [Range<Int>] {
        var end = 0
        return fields.map { name, value in
            let start = end
            end += FieldList.headerBytes + name.utf8.count + value.utf8.count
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
package struct HeaderTable {
    package static let overhead = 32

    /// The maximum table size that the peer may set.
    package let limit: Int
    package private(set) var bytesMax: Int
    package private(set) var size = 0
    /// Incremented whenever an index may refer to a different field.
    package private(set) var generation: UInt64 = 0

    /// The entries, oldest first. Bytes before the first entry's offset belong to evicted entries.
    private var records: [UInt8] = []
    private var places: [Range<Int>] = []
    private var first = 0

    package init(limit: Int = 4096) {
        self.limit = limit
        bytesMax = limit
    }

    package var count: Int { places.count - first }

    /// The entry at this position, counted from the newest, which is 0.
    subscript(_ age: Int) -> RawSpan {
        @_lifetime(borrow self)
        get { records.rawSpan.extracting(places[places.count - 1 - age]) }
    }

    /// Adds an entry, evicting old ones as needed. `record` must not point into this table's storage, which may be moved.
    mutating func insert(_ record: RawSpan) {
        generation += 1
        let need = record.byteCount - FieldList.headerBytes + HeaderTable.overhead
        shrink(to: bytesMax - need)
        // A field larger than the table empties it, which is not an error.
        guard need <= bytesMax else { return }
        if records.count + record.byteCount > 2 * limit || places.count == 2 * limit / HeaderTable.overhead { moveToFront() }
        places.append(records.count..<records.count + record.byteCount)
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
        while size > bytes && first < places.count {
            size -= places[first].count - FieldList.headerBytes + HeaderTable.overhead
            first += 1
        }
        if first == places.count {
            first = 0
            places.removeAll(keepingCapacity: true)
            records.removeAll(keepingCapacity: true)
        }
    }

    private mutating func moveToFront() {
        guard first > 0 else { return }
        let start = places[first].lowerBound
        records.removeSubrange(..<start)
        places.removeSubrange(..<first)
        first = 0
        for i in places.indices { places[i] = places[i].lowerBound - start..<places[i].upperBound - start }
    }
}
