// Detects records that are missing from an LMDB page, which record checksums cannot do: one flipped bit in the page's `lower` field hides
// its last records. LMDB packs nodes at the end of a page, so the listed nodes must exactly fill the space from `upper` on.
// `LMDBPageReader` describes the format.

import Primitives

enum PageLayoutCheck {
    /// Whether a branch or leaf page lists exactly the nodes that it contains. The bytes may be arbitrary.
    static func isConsistent(_ page: RawSpan) -> Bool {
        func number(_ offset: Int) -> Int { Int(page.number(offset, UInt16.self)) }
        let (kind, lower, upper) = (number(10), number(12), number(14))
        let isLeaf = kind == Int(LMDBPageReader.leaf)
        guard isLeaf || kind == Int(LMDBPageReader.branch), lower > LMDBPageReader.headBytes, lower % 2 == 0, lower <= upper,
            upper <= page.byteCount
        else { return false }
        var (slot, total) = (LMDBPageReader.headBytes, 0)
        while slot < lower {
            let node = number(slot)
            guard node >= upper, node + 8 <= page.byteCount else { return false }
            var size = 8 + number(node + 6)
            if isLeaf {
                let flags = number(node + 4)
                guard flags <= Int(LMDBPageReader.valueIsTree) else { return false }
                size += flags == Int(LMDBPageReader.valueOverflows) ? 8 : number(node) | number(node + 2) << 16
            }
            guard node + size <= page.byteCount else { return false }
            total += size + size % 2
            slot += 2
        }
        return total == page.byteCount - upper
    }
}
