// Writes a bbolt file in one pass and in file order, holding one page per tree level. A snapshot can therefore be streamed while it
// is made.
//
// The meta pages at the start of the file contain the root page and the page count, so two passes over the same pairs are needed. The first
// (`BoltLayoutPlanner`) only counts pages; the second writes them, and checks that it produces the same layout.
//
//   var plan = BoltLayoutPlanner()                                  var writer = BoltImageWriter(plan.finished())
//   plan.open(bucket)                                      writer.open(bucket)
//   plan.add(keyBytes, valueBytes) ...                     writer.add(key, value) ... take writer.output now and then
//
// A tree is built bottom-up: a full page is written at once and its first key is passed to the parent level, whose pages are written after
// their children. A branch never has a single child, because bbolt panics when it has to merge below one.

import Primitives

/// The page layout of a bbolt file, computed by `BoltLayoutPlanner` before the file is written.
package struct BoltLayout: Equatable, Sendable {
    package var pages: UInt64
    package var root: UInt64
    package var pageBytes: Int
    /// Where the pages of each bucket are, for `BoltStreamReader`.
    package var trees: [BoltBucketPageRange]

    package var imageBytes: Int { Int(pages) * pageBytes }
}

package struct BoltLayoutPlanner: Sendable {
    private var builder: BoltTreeBuilder

    package init(pageBytes: Int = 4096) { builder = BoltTreeBuilder(pageBytes: pageBytes, writes: false) }

    /// Buckets must be opened in the order of their names.
    package mutating func open(_ bucket: String) { builder.open(bucket) }

    package mutating func add(keyBytes: Int, valueBytes: Int) {
        builder.add(keyBytes: keyBytes, valueBytes: valueBytes)
    }

    package mutating func finish() -> BoltLayout { builder.finish() }
}

package struct BoltImageWriter: Sendable {
    private var builder: BoltTreeBuilder
    private let layout: BoltLayout

    /// Output that is ready to send. The caller should drain it regularly.
    package var output: Bytes {
        get { builder.output }
        _modify { yield &builder.output }
    }

    package init(_ layout: BoltLayout, transaction: UInt64 = 2) {
        self.layout = layout
        builder = BoltTreeBuilder(pageBytes: layout.pageBytes, writes: true)
        for id in 0..<UInt64(2) {
            let meta = BoltMeta(
                pageBytes: layout.pageBytes, root: layout.root, freelist: BoltFormat.noFreelist, highWater: layout.pages,
                transaction: transaction - id)
            builder.output += meta.encoded(asPage: id)
        }
    }

    package mutating func open(_ bucket: String) { builder.open(bucket) }

    /// Keys must be in ascending order within a bucket.
    package mutating func add(_ key: RawSpan, _ value: RawSpan) { builder.add(key, value) }

    package mutating func finish() {
        let found = builder.finish()
        invariant(found == layout, "the second pass came to \(found), the first to \(layout)")
    }
}

/// One page under construction. The counting pass stores only the sizes of keys and values.
private struct BoltPageBuilder: Sendable {
    struct Element: Sendable {
        var keyBytes: Int
        var valueBytes: Int
        var child: UInt64
    }

    var elements: [Element] = []
    var data: Bytes = []
    /// The encoded size of the page so far, including its header and element headers.
    var bytes = BoltFormat.headerBytes

    func size(with keyBytes: Int, _ valueBytes: Int) -> Int { bytes + BoltFormat.elementBytes + keyBytes + valueBytes }

    mutating func append(_ element: Element) {
        elements.append(element)
        bytes += BoltFormat.elementBytes + element.keyBytes + element.valueBytes
    }

    mutating func removeAll() {
        elements.removeAll(keepingCapacity: true)
        data.removeAll(keepingCapacity: true)
        bytes = BoltFormat.headerBytes
    }

    var firstKey: Bytes { data.isEmpty ? [] : Bytes(data[..<elements[0].keyBytes]) }

    /// Moves the last element to the beginning of `next`.
    mutating func moveLast(to next: inout BoltPageBuilder) {
        let element = elements.removeLast()
        let size = element.keyBytes + element.valueBytes
        bytes -= BoltFormat.elementBytes + size
        next.elements.insert(element, at: 0)
        next.bytes += BoltFormat.elementBytes + size
        if !data.isEmpty {
            next.data.insert(contentsOf: data[(data.count - size)...], at: 0)
            data.removeLast(size)
        }
    }

    func encoded(id: UInt64, flags: UInt16, elementFlags: UInt32, overflow: Int, to output: inout Bytes) {
        BoltFormat.appendHeader(id: id, flags: flags, count: elements.count, overflow: overflow, to: &output)
        var position = BoltFormat.elementBytes * elements.count
        for element in elements {
            if flags == BoltFormat.leaf {
                output.appendLittleEndian(elementFlags)
                output.appendLittleEndian(UInt32(position))
                output.appendLittleEndian(UInt32(element.keyBytes))
                output.appendLittleEndian(UInt32(element.valueBytes))
            } else {
                output.appendLittleEndian(UInt32(position))
                output.appendLittleEndian(UInt32(element.keyBytes))
                output.appendLittleEndian(element.child)
            }
            position += element.keyBytes + element.valueBytes - BoltFormat.elementBytes
        }
        output += data
    }
}

private struct BoltTreeBuilder: Sendable {
    /// One level of the B+tree under construction. A full page is held back until the next page has two children, because it may have to
    /// give one of its own to that page.
    struct TreeLevel: Sendable {
        var held: BoltPageBuilder?
        var draft = BoltPageBuilder()
    }

    let pageBytes: Int
    let writes: Bool
    var output: Bytes = []
    private var nextPage: UInt64 = 2
    private var levels: [TreeLevel] = [TreeLevel()]
    /// The bbolt flags for the leaf elements being written: 0 for key-value pairs, `bucketFlag` for the bucket records in the root.
    private var elementFlags: UInt32 = 0
    private var openBucket: Bytes?
    private var treeStart: UInt64 = 0
    private var pairs: UInt64 = 0
    private var trees: [BoltBucketPageRange] = []
    private var buckets: [(name: Bytes, recordBytes: Int, record: Bytes)] = []

    init(pageBytes: Int, writes: Bool) {
        self.pageBytes = pageBytes
        self.writes = writes
    }

    mutating func open(_ bucket: String) {
        closeBucket()
        openBucket = Bytes(bucket.utf8)
        treeStart = nextPage
        pairs = 0
    }

    mutating func add(keyBytes: Int, valueBytes: Int) {
        startLeafIfFull(keyBytes, valueBytes)
        levels[0].draft.append(.init(keyBytes: keyBytes, valueBytes: valueBytes, child: 0))
        pairs += 1
    }

    mutating func add(_ key: RawSpan, _ value: RawSpan) {
        add(keyBytes: key.byteCount, valueBytes: value.byteCount)
        levels[0].draft.data.append(key)
        levels[0].draft.data.append(value)
    }

    mutating func finish() -> BoltLayout {
        closeBucket()
        elementFlags = BoltFormat.bucketFlag
        for bucket in buckets {
            add(keyBytes: bucket.name.count, valueBytes: bucket.recordBytes)
            if writes {
                levels[0].draft.data += bucket.name
                levels[0].draft.data += bucket.record
            }
        }
        let root = finishTree()
        return BoltLayout(pages: nextPage, root: root, pageBytes: pageBytes, trees: trees)
    }

    private mutating func closeBucket() {
        guard let name = openBucket else { return }
        openBucket = nil
        invariant(buckets.last.map { $0.name.lexicographicallyPrecedes(name) } ?? true, "buckets in order")
        let draft = levels[0].draft
        var record: Bytes = []
        if levels.count == 1, draft.bytes <= pageBytes / 4 {
            record.appendLittleEndian(UInt64(0))
            record.appendLittleEndian(UInt64(0))
            draft.encoded(id: 0, flags: BoltFormat.leaf, elementFlags: 0, overflow: 0, to: &record)
            buckets.append((name, BoltFormat.bucketHeaderBytes + draft.bytes, record))
            levels[0].draft.removeAll()
        } else {
            record.appendLittleEndian(finishTree())
            record.appendLittleEndian(UInt64(0))
            buckets.append((name, BoltFormat.bucketHeaderBytes, record))
            trees.append(BoltBucketPageRange(bucket: String(decoding: name, as: UTF8.self), pages: treeStart..<nextPage, pairs: pairs))
        }
    }

    private mutating func startLeafIfFull(_ keyBytes: Int, _ valueBytes: Int) {
        guard !levels[0].draft.elements.isEmpty, levels[0].draft.size(with: keyBytes, valueBytes) > pageBytes else {
            return
        }
        emitLeaf()
    }

    private mutating func emitLeaf() {
        let draft = levels[0].draft
        let id = emit(draft, BoltFormat.leaf)
        let first = draft.firstKey
        let firstBytes = draft.elements.first?.keyBytes ?? 0
        levels[0].draft.removeAll()
        addChild(1, first, firstBytes, id)
    }

    private mutating func addChild(_ level: Int, _ key: Bytes, _ keyBytes: Int, _ child: UInt64) {
        if levels.count == level { levels.append(TreeLevel()) }
        let draft = levels[level].draft
        if draft.elements.count >= 2, draft.size(with: keyBytes, 0) > pageBytes {
            // The current page is full, so the page held back before it can be written now.
            if let held = levels[level].held { emitBranch(level, held) }
            levels[level].held = draft
            levels[level].draft = BoltPageBuilder()
        }
        levels[level].draft.append(.init(keyBytes: keyBytes, valueBytes: 0, child: child))
        levels[level].draft.data += key
    }

    private mutating func emitBranch(_ level: Int, _ draft: BoltPageBuilder) {
        let id = emit(draft, BoltFormat.branch)
        addChild(level + 1, draft.firstKey, draft.elements[0].keyBytes, id)
    }

    /// Writes the rest of the tree and returns the number of its root page.
    private mutating func finishTree() -> UInt64 {
        defer { levels = [TreeLevel()] }
        if levels.count == 1 { return emit(levels[0].draft, BoltFormat.leaf) }
        if !levels[0].draft.elements.isEmpty { emitLeaf() }
        var level = 1
        while true {
            if var held = levels[level].held {
                levels[level].held = nil
                if levels[level].draft.elements.count < 2 {
                    if held.elements.count > 2 {
                        held.moveLast(to: &levels[level].draft)
                    } else {
                        held.moveAll(from: &levels[level].draft)
                    }
                }
                emitBranch(level, held)
                if !levels[level].draft.elements.isEmpty { emitBranch(level, levels[level].draft) }
                level += 1
                continue
            }
            // No page was held back at this level, so it is the top one. Its only page is the root, unless that has just one child.
            let draft = levels[level].draft
            invariant(level + 1 == levels.count, "level \(level) of \(levels.count) has one page")
            if draft.elements.count == 1 { return draft.elements[0].child }
            return emit(draft, BoltFormat.branch)
        }
    }

    private mutating func emit(_ draft: BoltPageBuilder, _ flags: UInt16) -> UInt64 {
        let id = nextPage
        let pages = max(1, (draft.bytes + pageBytes - 1) / pageBytes)
        nextPage += UInt64(pages)
        if writes {
            let start = output.count
            draft.encoded(id: id, flags: flags, elementFlags: elementFlags, overflow: pages - 1, to: &output)
            output += Bytes(repeating: 0, count: pages * pageBytes - (output.count - start))
        }
        return id
    }
}

extension BoltPageBuilder {
    mutating func moveAll(from next: inout BoltPageBuilder) {
        for element in next.elements { append(element) }
        data += next.data
        next.removeAll()
    }
}
