// Looks up many records of a table at once. LMDB looks up one at a time, with several cache misses each: the tree page, its keys, the child
// page. Here sixteen searches descend the tree interleaved, so that the CPU prefetches the pages of the others while it searches one:
//
//     root      16 searches, prefetch 16 pages
//     branch    16 searches, one step of each at a time, prefetch 16 pages
//     leaf      16 searches, prefetch 16 values
//
// This is only an optimization. LMDB looks up whatever the finder misses, so the finder must be safe but need not be complete.
//
// This file reads LMDB's memory map directly. `LMDBPageReader` describes the pages, and `LMDBVersion` ensures that they have that layout.
// It is safe because the map does not move while a reader exists, pages visible to a reader do not change, and every number read from a
// page is bounds-checked against the page or the file before it becomes an address.

import CLMDB
import Glibc
import MVCC
import Primitives

@safe struct BatchedRecordLookup {
    /// The number of interleaved searches.
    static let batchMax = 16

    private static let headBytes = 16
    static let (branch, leaf): (UInt16, UInt16) = (1, 2)
    private static let valueOverflows: UInt16 = 1
    private static let treeBytes = 48
    private static let lineBytes = 64
    /// How many cache lines of each value are prefetched as soon as it is found; the CPU cannot prefetch sixteen whole values at once. Up
    /// to `linesMax` more follow while the previous value is read, and the hardware prefetcher handles the rest.
    private static let firstLines = 2
    private static let linesMax = 24
    /// The OS page size. The memory map's address is a multiple of it.
    static let systemPageBytes = sysconf(Int32(_SC_PAGESIZE))

    private struct SearchState {
        var page: Int
        /// The first eight bytes of the key, as an integer that sorts like the key.
        var prefix: UInt64
        var value = 0
        var valueBytes = -1
        /// The record's position among the nodes of its leaf page; negative until it is found.
        var place = -2
        /// The range of children that the interleaved binary search has narrowed down to.
        var low = 0
        var high = 0
    }

    @safe let map: UnsafeRawPointer
    let pageBytes: Int
    private let pageCount: Int
    private let root: Int
    let depth: Int

    /// Nil for an empty table.
    init?(_ txn: OpaquePointer, _ main: MDB_dbi, _ table: StoreTable, pageBytes: Int, pageCount: Int) {
        var record = unsafe MDB_val()
        let name = Bytes(table.bucketName.utf8)
        let code = unsafe withValue(name.rawSpan) { key in unsafe mdb_get(txn, main, &key, &record) }
        guard code == MDB_SUCCESS, let tree = unsafe record.mv_data, unsafe record.mv_size == BatchedRecordLookup.treeBytes else {
            return nil
        }
        // If LMDB's pages are larger than the OS's (a file from another machine), they are not aligned, and the code below cannot find a
        // page's start.
        guard pageBytes <= BatchedRecordLookup.systemPageBytes else { return nil }
        // Derive the map's base address: the table's record lies on some page, and each page starts with its own page number.
        let place = Int(bitPattern: tree) & (pageBytes - 1)
        let page = unsafe UnsafeRawPointer(tree) - place
        let number = unsafe page.load(as: Int.self)
        guard number >= 0, number < pageCount else { return nil }
        unsafe map = page - number * pageBytes
        depth = unsafe Int(tree.loadUnaligned(fromByteOffset: 6, as: UInt16.self))
        root = unsafe tree.loadUnaligned(fromByteOffset: 40, as: Int.self)
        self.pageBytes = pageBytes
        self.pageCount = pageCount
        guard root > 1, root < pageCount, depth > 0, depth < 32 else { return nil }
    }

    /// Looks up at most `batchMax` keys of equal length. `body` receives each key's position and its stored bytes, or nil if LMDB must look
    /// it up. Returns true if most of the records are adjacent.
    func find(_ keys: RawSpan, each keyBytes: Int, _ body: (Int, RawSpan?) -> Void) -> Bool {
        let count = keys.byteCount / keyBytes
        invariant(count <= BatchedRecordLookup.batchMax && keyBytes >= 8, "a batched lookup has at most 16 keys of at least 8 bytes")
        var searches = InlineArray<16, SearchState>(repeating: SearchState(page: root * pageBytes, prefix: 0))
        for i in 0..<count {
            searches[i].prefix = unsafe keys.unsafeLoadUnaligned(fromByteOffset: i &* keyBytes, as: UInt64.self).bigEndian
        }
        for level in 1..<depth {
            // The few pages of the two top levels stay in the processor's cache.
            if level > 2 {
                descendTogether(&searches, count, keys, keyBytes)
                continue
            }
            for i in 0..<count where searches[i].page > 0 {
                searches[i].page = child(searches[i], keys.extracting(i &* keyBytes..<i &* keyBytes &+ keyBytes))
                prefetch(searches[i].page)
            }
        }
        for i in 0..<count where searches[i].page > 0 { prefetchKeys(searches[i].page) }
        var neighbours = 0
        for i in 0..<count where searches[i].page > 0 {
            findRecord(&searches[i], keys.extracting(i &* keyBytes..<i &* keyBytes &+ keyBytes))
            if i > 0, searches[i].place == searches[i &- 1].place &+ 1 || searches[i].place == 0 { neighbours &+= 1 }
        }
        for i in 0..<count {
            if i &+ 1 < count { prefetchValue(searches[i &+ 1], lines: BatchedRecordLookup.firstLines..<BatchedRecordLookup.linesMax) }
            let found = searches[i]
            body(i, found.valueBytes < 0 ? nil : unsafe RawSpan(_unsafeStart: map + found.value, byteCount: found.valueBytes))
        }
        return neighbours > count / 2
    }

    /// Moves all searches down one tree level. Their binary searches are interleaved, so that one's cache miss overlaps the others' work.
    private func descendTogether(_ searches: inout InlineArray<16, SearchState>, _ count: Int, _ keys: RawSpan, _ keyBytes: Int) {
        for i in 0..<count {
            let page = searches[i].page
            (searches[i].low, searches[i].high) = (0, page > 0 ? self.count(page, BatchedRecordLookup.branch) : 0)
            for line in 1..<(BatchedRecordLookup.headBytes &+ 2 &* searches[i].high) / BatchedRecordLookup.lineBytes &+ 2 {
                prefetch(page &+ line &* BatchedRecordLookup.lineBytes)
            }
        }
        for i in 0..<count where searches[i].high > 1 { prefetchNode(searches[i].page, searches[i].high / 2) }
        var shouldContinue = true
        while shouldContinue {
            shouldContinue = false
            for i in 0..<count where searches[i].high &- searches[i].low > 1 {
                var search = searches[i]
                narrow(search.page, search.prefix, keys.extracting(i &* keyBytes..<i &* keyBytes &+ keyBytes), &search.low, &search.high)
                prefetchNode(search.page, (search.low &+ search.high) / 2)
                (searches[i], shouldContinue) = (search, true)
            }
        }
        for i in 0..<count where searches[i].page > 0 {
            searches[i].page = child(searches[i].page, searches[i].low)
            prefetch(searches[i].page)
        }
    }

    // MARK: Pages, by their offsets in the map; 0 for none

    private func number16(_ offset: Int) -> UInt16 { unsafe map.load(fromByteOffset: offset, as: UInt16.self) }

    private func prefetch(_ offset: Int) { unsafe covey_prefetch(map + offset) }

    private func page(_ number: Int) -> Int { number > 1 && number < pageCount ? number &* pageBytes : 0 }

    /// The number of nodes (records or children) on a page; 0 if the page is not of type `kind`.
    func count(_ page: Int, _ kind: UInt16) -> Int {
        let lower = Int(number16(page &+ 12))
        guard number16(page &+ 10) & 7 == kind, lower >= BatchedRecordLookup.headBytes, lower <= pageBytes else { return 0 }
        return (lower &- BatchedRecordLookup.headBytes) / 2
    }

    /// The offset of a node within its page; nil unless its header and its key lie inside the page.
    private func node(_ page: Int, _ i: Int) -> Int? {
        let offset = Int(number16(page &+ BatchedRecordLookup.headBytes &+ 2 &* i))
        guard offset >= BatchedRecordLookup.headBytes, offset & 1 == 0, offset &+ 8 <= pageBytes else { return nil }
        return offset &+ 8 &+ Int(number16(page &+ offset &+ 6)) <= pageBytes ? offset : nil
    }

    /// Compares the node's key with `key`: negative if the node's key sorts first, 0 if they are equal.
    private func compare(_ node: Int, _ prefix: UInt64, _ key: RawSpan) -> Int {
        let count = Int(number16(node &+ 6))
        if count >= 8 {
            let other = unsafe map.loadUnaligned(fromByteOffset: node &+ 8, as: UInt64.self).bigEndian
            if other != prefix { return other < prefix ? -1 : 1 }
        }
        return unsafe RawSpan(_unsafeStart: map + node + 8, byteCount: count).compare(key)
    }

    /// The child page that may contain the key.
    private func child(_ search: SearchState, _ key: RawSpan) -> Int { child(search.page, place(search.page, search.prefix, key)) }

    /// The index of the child that may contain the key.
    private func place(_ page: Int, _ prefix: UInt64, _ key: RawSpan) -> Int {
        var (low, high) = (0, count(page, BatchedRecordLookup.branch))
        while high &- low > 1 { narrow(page, prefix, key, &low, &high) }
        return low
    }

    /// One step of a binary search over the children. The first child has no key, and covers everything before the second child's key.
    @inline(__always)
    private func narrow(_ page: Int, _ prefix: UInt64, _ key: RawSpan, _ low: inout Int, _ high: inout Int) {
        let middle = (low &+ high) / 2
        // On a damaged page the search ends at an arbitrary child. If that lacks the key, LMDB looks it up.
        guard let node = node(page, middle) else { return high = low &+ 1 }
        if compare(page &+ node, prefix, key) <= 0 { low = middle } else { high = middle }
    }

    func child(_ page: Int, _ i: Int) -> Int {
        guard i < count(page, BatchedRecordLookup.branch), let node = node(page, i) else { return 0 }
        let words = (number16(page &+ node), number16(page &+ node &+ 2), number16(page &+ node &+ 4))
        return self.page(Int(words.0) | Int(words.1) << 16 | Int(words.2) << 32)
    }

    /// The branch pages on the path to the leaf for `key` (at least eight bytes), each with the index of its next child.
    func path(to key: RawSpan) -> [(page: Int, next: Int)] {
        let prefix = key.eightBytes(at: 0).bigEndian
        var (path, page) = ([(page: Int, next: Int)](), root * pageBytes)
        while path.count < depth - 1, page > 0 {
            let place = place(page, prefix, key)
            path.append((page, place + 1))
            page = child(page, place)
        }
        return path
    }

    /// Validates the layout of each page from the root to the leaf for `key`, which must have at least eight bytes.
    /// - Parameter checked: the last page validated at each level, which is not validated again.
    func isPathConsistent(to key: RawSpan, checked: inout [Int]) -> Bool {
        if checked.isEmpty { checked = [Int](repeating: 0, count: depth) }
        let prefix = key.eightBytes(at: 0).bigEndian
        var page = root * pageBytes
        for level in 0..<depth {
            if level > 0 { page = child(page, place(page, prefix, key)) }
            guard page > 0 else { return false }
            if checked[level] == page { continue }
            guard PageLayoutCheck.isConsistent(unsafe RawSpan(_unsafeStart: map + page, byteCount: pageBytes)) else { return false }
            checked[level] = page
        }
        return true
    }

    /// Prefetches up to four nodes of a leaf. A page holds few large records, and each starts on a different cache line.
    private func prefetchKeys(_ page: Int) {
        let count = count(page, BatchedRecordLookup.leaf)
        for i in 0..<min(count, 4) { prefetchNode(page, count <= 4 ? i : count / 4 &* i) }
    }

    /// Prefetches node `i` of a page; `i` must be less than the page's node count. The node's offset is not validated, because prefetching
    /// a wrong address is harmless.
    private func prefetchNode(_ page: Int, _ i: Int) { prefetch(page &+ Int(number16(page &+ BatchedRecordLookup.headBytes &+ 2 &* i))) }

    private func prefetchValue(_ search: SearchState, lines: Range<Int>) {
        for line in lines {
            if line &* BatchedRecordLookup.lineBytes > search.valueBytes { return }
            prefetch(search.value &+ line &* BatchedRecordLookup.lineBytes)
        }
    }

    private func findRecord(_ search: inout SearchState, _ key: RawSpan) {
        let page = search.page
        var (low, high) = (0, count(page, BatchedRecordLookup.leaf))
        while low < high {
            let middle = (low &+ high) / 2
            guard let node = node(page, middle) else { return }
            let order = compare(page &+ node, search.prefix, key)
            if order == 0 {
                search.place = middle
                return findValue(&search, node)
            }
            if order < 0 { low = middle &+ 1 } else { high = middle }
        }
    }

    private func findValue(_ search: inout SearchState, _ node: Int) {
        let place = search.page &+ node
        let count = Int(number16(place)) | Int(number16(place &+ 2)) << 16
        let value = node &+ 8 &+ Int(number16(place &+ 6))
        switch number16(place &+ 4) {
        case 0:
            guard value &+ count <= pageBytes else { return }
            search.value = search.page &+ value
        case BatchedRecordLookup.valueOverflows:
            guard value &+ 8 <= pageBytes else { return }
            let number = unsafe map.loadUnaligned(fromByteOffset: search.page &+ value, as: Int.self)
            let first = page(number)
            guard first > 0, (BatchedRecordLookup.headBytes &+ count) / pageBytes < pageCount &- number else { return }
            search.value = first &+ BatchedRecordLookup.headBytes
        default: return
        }
        search.valueBytes = count
        prefetchValue(search, lines: 0..<BatchedRecordLookup.firstLines)
    }
}
