// Reads a bbolt image in file order with the memory of one page, so that a snapshot can be used while it arrives. This works only
// for images whose writer recorded where each bucket's pages are (`BoltBucketPageRange`), because a page does not name its bucket.
// `BoltImageWriter` records it.
//
// A reader with the whole file would validate it by walking the trees. This one checks instead that no page is missing, that each bucket's
// keys ascend and lie in its page range, and that each bucket has as many pairs as the writer counted.

import Primitives

/// The page range of one bucket in a bbolt image, and its number of pairs. Small buckets are stored inline in the root and have no range.
package struct BoltBucketPageRange: Equatable, Sendable {
    package var bucket: String
    package var pages: Range<UInt64>
    package var pairs: UInt64

    package init(bucket: String, pages: Range<UInt64>, pairs: UInt64) {
        self.bucket = bucket
        self.pages = pages
        self.pairs = pairs
    }

    /// Formats each bucket's half-open page range and number of pairs: `key=2-900:87381,meta=...`. Empty if there are no trees.
    package static func text(_ trees: [BoltBucketPageRange]) -> String {
        trees.map { "\($0.bucket)=\($0.pages.lowerBound)-\($0.pages.upperBound):\($0.pairs)" }.joined(separator: ",")
    }

    /// Parses the output of `text`; nil if it is malformed or the page ranges do not ascend.
    package static func parse(_ text: String) -> [BoltBucketPageRange]? {
        var trees: [BoltBucketPageRange] = []
        for part in text.isEmpty ? [] : text.split(separator: ",", omittingEmptySubsequences: false) {
            let sides = part.split(separator: "=", omittingEmptySubsequences: false)
            guard sides.count == 2, !sides[0].isEmpty, trees.count < 64 else { return nil }
            let numbers = sides[1].split(omittingEmptySubsequences: false) { $0 == "-" || $0 == ":" }.map { UInt64($0) }
            guard numbers.count == 3, let first = numbers[0], let end = numbers[1], let pairs = numbers[2],
                first >= trees.last?.pages.upperBound ?? 2, end > first
            else { return nil }
            trees.append(BoltBucketPageRange(bucket: String(sides[0]), pages: first..<end, pairs: pairs))
        }
        return trees
    }
}

package struct BoltStreamReader {
    package typealias PairVisitor = (_ bucket: String, _ key: RawSpan, _ value: RawSpan) throws(BoltDamage) -> Void

    /// The size limit for a page with its overflow pages. One pair must fit, and no server accepts a pair this large.
    private static let pageBytesMax = 512 << 20

    private let trees: [BoltBucketPageRange]
    private var meta: BoltMeta?
    /// Received bytes that do not form a complete page yet.
    private var pending: Bytes = []
    private var nextPage: UInt64 = 0
    private var tree = 0
    private var pairs: UInt64 = 0
    private var order = BoltKeyOrderCheck()
    /// The names of the buckets found in the root so far, in order.
    package private(set) var buckets: [String] = []

    package init(_ trees: [BoltBucketPageRange]) { self.trees = trees }

    /// Takes the next bytes of the file, in chunks of any size.
    package mutating func feed(_ bytes: RawSpan, _ visit: PairVisitor) throws(BoltDamage) {
        pending.append(bytes)
        var at = 0
        while let count = try pageBytes(at) {
            try processPage(Bytes(pending[at..<(at + count)]), visit)
            at += count
        }
        if at > 0 { pending.removeFirst(at) }
    }

    /// Must be called at the end of the file.
    package mutating func finish() throws(BoltDamage) {
        guard pending.isEmpty, let meta, nextPage == meta.highWater else {
            throw BoltDamage(page: nextPage, "the file ends here, but should have \(meta.map { "\($0.highWater)" } ?? "2") pages")
        }
        try closeTrees()
        for tree in trees where !buckets.contains(tree.bucket) {
            throw BoltDamage("bucket \"\(tree.bucket)\" is missing from the root bucket")
        }
    }

    /// The size of the page at offset `at` in `pending`, including its overflow pages; nil until all of it has arrived.
    private mutating func pageBytes(_ at: Int) throws(BoltDamage) -> Int? {
        let rest = pending.count - at
        guard rest >= BoltFormat.headerBytes + BoltFormat.metaBytes else { return nil }
        guard let meta else {
            guard let first = BoltMeta(Bytes(pending[at..<(at + BoltFormat.headerBytes + BoltFormat.metaBytes)])) else {
                throw BoltDamage(page: 0, "it is not a meta page")
            }
            meta = first
            return try pageBytes(at)
        }
        let overflow = UInt64(pending.rawSpan.littleEndian32(at: at + 12))
        guard nextPage < meta.highWater, overflow < meta.highWater - nextPage else {
            throw BoltDamage(page: nextPage, "it extends past the end of the file")
        }
        let count = (Int(overflow) + 1) * meta.pageBytes
        guard count <= BoltStreamReader.pageBytesMax else { throw BoltDamage(page: nextPage, "it is too large (\(count) bytes)") }
        return rest >= count ? count : nil
    }

    private mutating func processPage(_ bytes: Bytes, _ visit: PairVisitor) throws(BoltDamage) {
        let page = try BoltPage(bytes, id: nextPage)
        nextPage += UInt64(page.overflow) + 1
        guard page.id >= 2 else { return }
        guard page.isLeaf || page.isBranch else {
            throw BoltDamage(page: page.id, "expected a branch or leaf page, but its flags are \(page.flags)")
        }
        while tree < trees.count, page.id >= trees[tree].pages.upperBound { try closeTree() }
        let isInTree = tree < trees.count && trees[tree].pages.contains(page.id)
        if isInTree && nextPage > trees[tree].pages.upperBound {
            throw BoltDamage(page: page.id, "it extends past the end of its bucket's page range")
        }
        // Branch pages are skipped: they only point to leaves, and the leaves arrive in key order anyway.
        guard page.isLeaf else { return }
        for i in 0..<page.count {
            let (isBucket, key, value) = try page.leafElement(i)
            guard isBucket != isInTree else {
                throw BoltDamage(page: page.id, isBucket ? "unexpected nested bucket" : "the root bucket has a record that is not a bucket")
            }
            if isInTree {
                try pair(page, key, value, trees[tree].bucket, visit)
            } else {
                try bucket(page, key, value, visit)
            }
        }
    }

    private mutating func pair(
        _ page: BoltPage, _ key: Range<Int>, _ value: Range<Int>, _ bucket: String, _ visit: PairVisitor
    ) throws(BoltDamage) {
        let span = page.bytes.rawSpan
        try order.advance(to: span.extracting(key), page: page.id)
        pairs += 1
        try visit(bucket, span.extracting(key), span.extracting(value))
    }

    /// Handles one bucket record of the root. Visits the pairs of an inline bucket; for any other, checks that its pages have arrived.
    private mutating func bucket(
        _ page: BoltPage, _ key: Range<Int>, _ value: Range<Int>, _ visit: PairVisitor
    ) throws(BoltDamage) {
        try closeTrees()
        let name = String(decoding: page.bytes[key], as: UTF8.self)
        buckets.append(name)
        let record = try BoltBucket(Bytes(page.bytes[value]), in: page.id)
        guard let inline = record.inline else {
            guard let tree = trees.first(where: { $0.bucket == name }), tree.pages.contains(record.root) else {
                throw BoltDamage(page: page.id, "bucket \(name) is outside the page ranges that the sender declared")
            }
            return
        }
        let inner = try BoltPage(inline, id: 0)
        guard inner.isLeaf else { throw BoltDamage(page: page.id, "bucket \(name) is not a leaf page") }
        order = BoltKeyOrderCheck()
        for i in 0..<inner.count {
            let (isBucket, key, value) = try inner.leafElement(i)
            guard !isBucket else { throw BoltDamage(page: page.id, "unexpected nested bucket") }
            try pair(inner, key, value, name, visit)
        }
    }

    private mutating func closeTrees() throws(BoltDamage) { while tree < trees.count { try closeTree() } }

    private mutating func closeTree() throws(BoltDamage) {
        let closed = trees[tree]
        guard nextPage >= closed.pages.upperBound, pairs == closed.pairs else {
            throw BoltDamage("bucket \(closed.bucket) has \(pairs) pairs, but the sender declared \(closed.pairs)")
        }
        tree += 1
        pairs = 0
        order = BoltKeyOrderCheck()
    }
}
