// A list of fixed-size pages, for millions of elements. An array copies all its elements when it grows or is modified while shared, which
// would block the event loop for tens of milliseconds. Here both cases copy at most one page. The type is inlinable because unspecialised
// code would look up metadata at each step.
//
//     pages   | . . . 0 1 | 2 3 4 5 6 | 7 8        all but the last are full; the first may begin with elements that were dropped

@usableFromInline
package struct PagedList<Element>: RandomAccessCollection, MutableCollection {
    @inlinable static var pageCount: Int { 1_024 }

    @usableFromInline var pages: [[Element]] = []
    /// The number of elements removed from the front of the first page. They stay in memory until the whole page is dropped.
    @usableFromInline var head = 0
    @usableFromInline var filled = 0

    @inlinable package init() {}

    @inlinable package var startIndex: Int { 0 }
    @inlinable package var endIndex: Int { filled }

    @inlinable package subscript(_ i: Int) -> Element {
        get { pages[(head + i) / Self.pageCount][(head + i) % Self.pageCount] }
        _modify { yield &pages[(head + i) / Self.pageCount][(head + i) % Self.pageCount] }
    }

    @inlinable package mutating func append(_ element: Element) {
        let page = (head + filled) / Self.pageCount
        if page == pages.count { addPage() }
        pages[page].append(element)
        filled += 1
    }

    @inlinable mutating func addPage() {
        pages.append([])
        // The first page grows on demand, because most lists are short.
        if pages.count > 1 { pages[pages.count - 1].reserveCapacity(Self.pageCount) }
    }

    @inlinable package mutating func popLast() -> Element? {
        guard filled > 0 else { return nil }
        filled -= 1
        let page = (head + filled) / Self.pageCount
        // One empty page is kept, so that a list whose size oscillates around a page boundary does not reallocate.
        if pages.count > page + 1 { pages.removeLast(pages.count - page - 1) }
        return pages[page].removeLast()
    }

    @inlinable package mutating func removeFirst() { _ = takeFirst(1) }

    /// Removes `count` elements. Returns the pages that became unused, so that the caller can free them on another thread.
    @inlinable package mutating func takeFirst(_ count: Int) -> [[Element]] {
        invariant(count <= filled, "\(count) elements are taken from \(filled)")
        (head, filled) = (head + count, filled - count)
        guard head >= Self.pageCount else { return [] }
        let spent = Array(pages.prefix(head / Self.pageCount))
        pages.removeFirst(spent.count)
        head %= Self.pageCount
        return spent
    }
}

extension PagedList: Sendable where Element: Sendable {}
