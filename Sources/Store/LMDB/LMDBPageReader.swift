// Reads LMDB's file page by page and validates everything in it. LMDB itself trusts its pages: one flipped bit can crash the process or
// send it to the wrong page. This reader finds such a page and reports what is wrong with it. The layout (see `LMDBVersion`):
//
//     page      number u64, pad u16, flags u16, lower u16, upper u16, { offset of a node u16 }...      nodes grow from the end
//     overflow  number u64, pad u16, flags u16, pages u32, the value
//     node      size or child, low u16, high u16; flags u16; key bytes u16; key; value, or the number of its first overflow page
//     tree      pad u32, flags u16, depth u16, branch, leaf and overflow pages u64, entries u64, root u64
//     meta      (pages 0 and 1, after the header) magic u32, version u32, address u64, map u64, 2 trees, last page u64, transaction u64
//
// It can bypass the page cache, to verify what is really on the disk.

import CLinux
import Glibc
import Linux
import MVCC
import Primitives

struct PageDamage: Error, CustomStringConvertible {
    var page: Int
    var what: String
    var description: String { "page \(page) \(what)" }
}

final class LMDBPageReader {
    struct TreeRoot {
        var root: UInt64
        var depth: Int
        var entries: UInt64
        /// LMDB's flags for the order of keys, duplicates and a fixed map address.
        var flags: UInt16
        /// LMDB stores this root for an empty tree.
        var isEmpty: Bool { root == .max }
    }

    /// One of the two meta pages, which point to the roots of all trees.
    struct MetaPage {
        var transaction: Int
        var lastPage: Int
        var free: TreeRoot
        var tables: TreeRoot
    }

    static let headBytes = 16
    static let (branch, leaf, overflow): (UInt16, UInt16, UInt16) = (1, 2, 4)
    static let (valueOverflows, valueIsTree): (UInt16, UInt16) = (1, 2)
    private static let (meta, integerKeys): (UInt16, UInt16) = (8, 8)
    private static let treeBytes = 48

    private let path: String
    private let descriptor: Int32
    private var bypassesCache: Bool
    private var windows: [ReadBuffer] = []
    private var nextWindow = 0
    private var fileBytes = 0
    private(set) var pageBytes = 4096
    /// Called for each tree page that is read. It returns false to flag a page that is in the free list or was already visited.
    var visit: (_ page: Int, _ count: Int) -> Bool = { _, _ in true }

    init(_ path: String, bypassingCache: Bool) throws(StoreError) {
        self.path = path
        descriptor = try onFiles { () throws(SystemError) in try FileSystem.openDescriptor(path, O_RDONLY) }
        // If direct I/O is unavailable, as on tmpfs, reads go through the page cache.
        bypassesCache = bypassingCache && covey_bypass_cache(descriptor, 1) == 0
        dropBuffers()
    }

    deinit { close(descriptor) }

    /// Whether `other` is a descriptor of the same file.
    func isSameFile(as other: Int32) throws(StoreError) -> Bool {
        var (own, others) = (stat(), stat())
        guard unsafe fstat(descriptor, &own) == 0, unsafe fstat(other, &others) == 0 else {
            throw .failed(call: "stat", path: path, code: errno)
        }
        return own.st_dev == others.st_dev && own.st_ino == others.st_ino
    }

    // MARK: Bytes

    /// A buffered part of the file, aligned for direct I/O.
    @safe private final class ReadBuffer {
        static let byteCount = 64 << 10
        @safe let memory = UnsafeMutableRawBufferPointer.allocate(byteCount: byteCount, alignment: 4096)
        var start = -1
        var filled = 0

        deinit { unsafe memory.deallocate() }
    }
    private static let windowsMax = 32

    /// Drops the buffered pages, so that later reads see the current file.
    func dropBuffers() {
        for window in windows { window.start = -1 }
        var status = stat()
        fileBytes = unsafe fstat(descriptor, &status) == 0 ? Int(status.st_size) : 0
    }

    private func window(at offset: Int, page: Int) throws(PageDamage) -> ReadBuffer {
        let start = offset / ReadBuffer.byteCount * ReadBuffer.byteCount
        if let known = windows.first(where: { $0.start == start }) { return known }
        if windows.count < LMDBPageReader.windowsMax { windows.append(ReadBuffer()) }
        let window = windows[nextWindow % windows.count]
        nextWindow = (nextWindow + 1) % LMDBPageReader.windowsMax
        window.start = -1
        window.filled = 0
        while window.filled < ReadBuffer.byteCount {
            let count = unsafe pread(
                descriptor, window.memory.baseAddress! + window.filled, ReadBuffer.byteCount - window.filled, off_t(start + window.filled))
            if count < 0 {
                if errno == EINTR { continue }
                if errno == EINVAL, bypassesCache {
                    // The device needs larger blocks for direct I/O, so fall back to the page cache.
                    bypassesCache = covey_bypass_cache(descriptor, 0) != 0
                    continue
                }
                throw PageDamage(page: page, what: "cannot be read: \(unsafe String(cString: strerror(errno)))")
            }
            window.filled += count
            // Direct I/O can only continue at a block boundary.
            if count == 0 || window.filled % 4096 != 0 { break }
        }
        window.start = start
        return window
    }

    private func read(_ page: Int, _ count: Int) throws(PageDamage) -> Bytes {
        var bytes: Bytes = []
        bytes.reserveCapacity(count)
        var offset = page * pageBytes
        while bytes.count < count {
            let window = try window(at: offset, page: page)
            let first = offset - window.start
            let length = min(count - bytes.count, window.filled - first)
            guard length > 0 else { throw PageDamage(page: page, what: "is in use, but the file is truncated at \(fileBytes) bytes") }
            unsafe bytes.append(contentsOf: UnsafeRawBufferPointer(rebasing: window.memory[first..<first + length]))
            offset += length
        }
        return bytes
    }

    // MARK: Meta pages

    /// The meta page of a transaction, or the newest one. Nil if that meta page has been overwritten.
    func metaPage(of transaction: Int? = nil) throws(PageDamage) -> MetaPage? {
        // Both meta pages must be valid, because LMDB refuses the file otherwise.
        let both = [try readMetaPage(0), try readMetaPage(1)]
        guard let transaction else { return both.max { $0.transaction < $1.transaction } }
        return both[transaction & 1].transaction == transaction ? both[transaction & 1] : nil
    }

    /// The newest meta page, after checking that the file contains every page that is in use.
    ///
    /// A valid file may end before the last page that the meta page names: LMDB never writes a page that one transaction both allocates and
    /// frees. Such pages are in the free list, which distinguishes them from pages lost to truncation.
    func newestCompleteMetaPage() throws(PageDamage) -> MetaPage {
        guard let mark = try metaPage(), mark.lastPage > 0, mark.lastPage < 1 << 40, mark.free.flags == LMDBPageReader.integerKeys,
            mark.tables.flags == 0
        else {
            throw PageDamage(page: 0, what: "has invalid root pointers")
        }
        let firstMissing = fileBytes / pageBytes
        if firstMissing > mark.lastPage { return mark }
        let free = Set(try freePages(mark).lazy.filter { $0 >= firstMissing })
        if let used = (firstMissing...mark.lastPage).first(where: { !free.contains($0) }) {
            throw PageDamage(page: used, what: "is in use, but the file is truncated at \(fileBytes) bytes")
        }
        return mark
    }

    /// The page numbers in LMDB's free list, in no particular order.
    func freePages(_ mark: MetaPage) throws(PageDamage) -> [Int] {
        var pages: [Int] = []
        var isWellFormed = true
        try walk(mark.free, numbers: true) { _, list, _ in
            let count = list.byteCount >= 8 ? Int(truncatingIfNeeded: list.number(0, UInt64.self)) : -1
            isWellFormed = count >= 0 && count < list.byteCount / 8
            guard isWellFormed else { return false }
            for i in 0..<count { pages.append(Int(truncatingIfNeeded: list.number(8 * (i + 1), UInt64.self))) }
            return true
        }
        guard isWellFormed else { throw PageDamage(page: 0, what: "has a bad list of free pages") }
        return pages
    }

    private func readMetaPage(_ page: Int) throws(PageDamage) -> MetaPage {
        let bytes = try read(page, 4096)
        let head = LMDBPageReader.headBytes
        let size = Int(number32(bytes, head + 24))
        guard number16(bytes, 10) & LMDBPageReader.meta != 0, number32(bytes, head) == 0xBEEF_C0DE,
            size >= 512, size <= 65536, size & (size - 1) == 0
        else { throw PageDamage(page: page, what: "is not a valid meta page") }
        let format = number32(bytes, head + 4)
        guard format == LMDBVersion.dataFormat else {
            throw PageDamage(page: page, what: "has LMDB data format \(format), but only format \(LMDBVersion.dataFormat) is supported")
        }
        pageBytes = size
        let trees = head + 24
        return MetaPage(
            transaction: Int(truncatingIfNeeded: number64(bytes, trees + 2 * LMDBPageReader.treeBytes + 8)),
            lastPage: Int(truncatingIfNeeded: number64(bytes, trees + 2 * LMDBPageReader.treeBytes)), free: tree(bytes, trees),
            tables: tree(bytes, trees + LMDBPageReader.treeBytes))
    }

    private func tree(_ bytes: Bytes, _ offset: Int) -> TreeRoot {
        TreeRoot(
            root: number64(bytes, offset + 40), depth: Int(number16(bytes, offset + 6)), entries: number64(bytes, offset + 32),
            flags: number16(bytes, offset + 4) & 0x7f)
    }

    /// Reads the root of each table's B+tree, by table name.
    func tables(_ mark: MetaPage) throws(PageDamage) -> [String: TreeRoot] {
        var found: [String: TreeRoot] = [:]
        try walk(mark.tables) { name, value, isTree in
            if isTree, value.byteCount == LMDBPageReader.treeBytes {
                found[String(decoding: Bytes(name), as: UTF8.self)] = tree(Bytes(value), 0)
            }
            return true
        }
        return found
    }

    // MARK: Trees

    typealias Visitor = (_ key: RawSpan, _ value: RawSpan, _ isTree: Bool) -> Bool

    /// Calls `body` for each record whose key is not before `from`, in order, until it returns false. A walk over the whole tree
    /// also checks the number of records.
    /// - Parameter numbers: whether the keys are 8-byte integers in numeric order, as in LMDB's free list.
    func walk(_ tree: TreeRoot, from: Bytes = [], numbers: Bool = false, _ body: Visitor) throws(PageDamage) {
        guard tree.flags == (numbers ? LMDBPageReader.integerKeys : 0) else {
            throw PageDamage(page: 0, what: "points to a B+tree with invalid flags")
        }
        var count: UInt64 = 0
        if !tree.isEmpty {
            guard tree.depth > 0, tree.depth <= 32 else {
                throw PageDamage(page: 0, what: "points to a B+tree with an invalid depth of \(tree.depth)")
            }
            var last: Bytes?
            let isAtEnd = try walk(tree.root, tree.depth, from, numbers, &last) { key, value, isTree in
                count += 1
                return body(key, value, isTree)
            }
            guard isAtEnd, from.isEmpty else { return }
        }
        guard count == tree.entries else {
            throw PageDamage(page: 0, what: "points to a B+tree that should have \(tree.entries) records, but has \(count)")
        }
    }

    private func walk(
        _ root: UInt64, _ depth: Int, _ from: Bytes, _ numbers: Bool, _ last: inout Bytes?, _ body: Visitor
    ) throws(PageDamage) -> Bool {
        guard root < 1 << 40 else { throw PageDamage(page: 0, what: "points to a B+tree that refers to the invalid page \(root)") }
        let page = Int(root)
        guard visit(page, 1) else { throw PageDamage(page: page, what: "is used twice, or is marked as free") }
        let bytes = try read(page, pageBytes)
        let kind = number16(bytes, 10)
        guard number64(bytes, 0) == root, kind == (depth == 1 ? LMDBPageReader.leaf : LMDBPageReader.branch) else {
            throw PageDamage(page: page, what: "has an invalid header")
        }
        // From here on every node is known to lie within the page.
        guard PageLayoutCheck.isConsistent(bytes.rawSpan) else { throw PageDamage(page: page, what: "has a corrupt record list") }
        let count = (Int(number16(bytes, 12)) - LMDBPageReader.headBytes) / 2
        /// The previous key, if it is on this page.
        var previous = 0..<0
        for i in 0..<count {
            let node = Int(number16(bytes, LMDBPageReader.headBytes + 2 * i))
            let place = keyOfNode(bytes, i)
            let key = bytes.rawSpan.extracting(place)
            let size = UInt64(number16(bytes, node)) | UInt64(number16(bytes, node + 2)) << 16
            if depth > 1 {
                // Skip this child if `from` is at or after the next child's key, because all of this child's keys are smaller.
                if !from.isEmpty, i + 1 < count, !isBefore(from.rawSpan, bytes.rawSpan.extracting(keyOfNode(bytes, i + 1)), numbers) {
                    continue
                }
                // LMDB stores no key for the first child of a branch page, so there is nothing to check for it.
                if i > 0, let last, !isBefore(last.rawSpan, key, numbers) {
                    throw PageDamage(page: page, what: "has keys that are out of order")
                }
                let child = size | UInt64(number16(bytes, node + 4)) << 32
                guard try walk(child, depth - 1, from, numbers, &last, body) else { return false }
                continue
            }
            let isInOrder =
                i > 0 ? isBefore(bytes.rawSpan.extracting(previous), key, numbers) : last.map { isBefore($0.rawSpan, key, numbers) } ?? true
            guard isInOrder else { throw PageDamage(page: page, what: "has keys that are out of order") }
            previous = place
            if i == count - 1 { last = Bytes(key) }
            if !from.isEmpty, isBefore(key, from.rawSpan, numbers) { continue }
            let end = place.upperBound
            let flags = number16(bytes, node + 4)
            let isTree = flags & LMDBPageReader.valueIsTree != 0
            if flags & LMDBPageReader.valueOverflows != 0 {
                let value = try longValue(number64(bytes, end), Int(size))
                guard body(key, value.rawSpan.extracting(LMDBPageReader.headBytes..<value.count), isTree) else { return false }
            } else {
                guard body(key, bytes.rawSpan.extracting(end..<end + Int(size)), isTree) else { return false }
            }
        }
        return true
    }

    /// The byte range of node `i`'s key within the page.
    private func keyOfNode(_ bytes: Bytes, _ i: Int) -> Range<Int> {
        let node = Int(number16(bytes, LMDBPageReader.headBytes + 2 * i))
        return node + 8..<node + 8 + Int(number16(bytes, node + 6))
    }

    /// Reads a value from its overflow pages. The result includes the page header.
    private func longValue(_ first: UInt64, _ size: Int) throws(PageDamage) -> Bytes {
        guard first > 1, first < 1 << 40 else {
            throw PageDamage(page: 0, what: "points to a B+tree that refers to the invalid page \(first)")
        }
        let page = Int(first)
        let head = try read(page, LMDBPageReader.headBytes)
        let count = (LMDBPageReader.headBytes - 1 + size) / pageBytes + 1
        // Check that the file is long enough before allocating memory for the value.
        guard number64(head, 0) == first, number16(head, 10) == LMDBPageReader.overflow,
            Int(number32(head, 12)) >= count, (page + count) * pageBytes <= fileBytes
        else { throw PageDamage(page: page, what: "has an invalid header") }
        guard visit(page, Int(number32(head, 12))) else { throw PageDamage(page: page, what: "is used twice, or is marked as free") }
        return try read(page, LMDBPageReader.headBytes + size)
    }

    /// Whether key `a` sorts before key `b`, as integers if `numbers` is set.
    private func isBefore(_ a: RawSpan, _ b: RawSpan, _ numbers: Bool) -> Bool {
        if numbers, a.byteCount == 8, b.byteCount == 8 { return a.number(0, UInt64.self) < b.number(0, UInt64.self) }
        return a.compare(b) < 0
    }

    // MARK: Numbers

    private func number16(_ bytes: Bytes, _ offset: Int) -> UInt16 {
        bytes.rawSpan.number(offset, UInt16.self)
    }
    private func number32(_ bytes: Bytes, _ offset: Int) -> UInt32 {
        bytes.rawSpan.number(offset, UInt32.self)
    }
    private func number64(_ bytes: Bytes, _ offset: Int) -> UInt64 {
        bytes.rawSpan.number(offset, UInt64.self)
    }
}

extension RawSpan {
    /// Reads a little-endian integer at `offset`. Traps if it is out of bounds.
    @inline(__always)
    func number<Number: FixedWidthInteger & BitwiseCopyable>(_ offset: Int, _: Number.Type) -> Number {
        invariant(offset >= 0 && offset + MemoryLayout<Number>.size <= byteCount, "offset \(offset) is in a page")
        return unsafe Number(littleEndian: unsafeLoadUnaligned(fromByteOffset: offset, as: Number.self))
    }
}
