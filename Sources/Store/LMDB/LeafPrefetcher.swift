// Prefetches the leaf pages that a long scan will reach. LMDB reuses pages in any order, so adjacent leaves are scattered over the file,
// and the scan would wait for the disk at each one. The branch pages list which leaves come next.

import CLMDB
import Glibc
import MVCC
import Primitives

final class LeafPrefetcher {
    /// The most leaf pages to prefetch ahead of the scan. 4,096 pages (16 MiB) are enough to keep a disk busy.
    private static let pagesAheadMax = 4_096
    private static let pagesPerPrefetch = 1_024

    private let finder: BatchedRecordLookup
    private var path: [(page: Int, next: Int)]
    /// The number of prefetched leaves that the scan has not reached yet.
    private var ahead = 0
    private var page: UInt = 0

    /// Starts prefetching after `key`, the scan's current position.
    init(_ finder: BatchedRecordLookup, _ key: RawSpan) {
        self.finder = finder
        path = key.byteCount >= 8 ? finder.path(to: key) : []
    }

    /// Called for each record that the scan reaches, with its address.
    func advance(to place: UInt) {
        let page = place / UInt(finder.pageBytes)
        if page == self.page { return }
        self.page = page
        ahead -= 1
        if ahead <= Self.pagesAheadMax - Self.pagesPerPrefetch { prefetch() }
    }

    private func prefetch() {
        var leaves: [Int] = []
        while leaves.count < Self.pagesPerPrefetch, let leaf = next() { leaves.append(leaf) }
        if leaves.isEmpty { return ahead = .max }
        ahead += leaves.count
        leaves.sort()
        var run = leaves[0]..<leaves[0]
        for leaf in leaves {
            if leaf != run.upperBound {
                prefetch(run)
                run = leaf..<leaf
            }
            run = run.lowerBound..<leaf + finder.pageBytes
        }
        prefetch(run)
    }

    private func prefetch(_ run: Range<Int>) {
        _ = unsafe madvise(UnsafeMutableRawPointer(mutating: finder.map + run.lowerBound), run.count, MADV_WILLNEED)
    }

    /// The offset of the next leaf page in the memory map; nil at the end of the table.
    func next() -> Int? {
        while let (page, next) = path.last {
            let child = finder.child(page, next)
            if child == 0 {
                path.removeLast()
                continue
            }
            path[path.count - 1].next += 1
            if path.count == finder.depth - 1 { return child }
            path.append((child, 0))
        }
        return nil
    }
}
