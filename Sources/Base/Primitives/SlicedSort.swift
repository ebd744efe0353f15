// Sorts a list a part at a time, for who must do other things in between. Equals keep their order, and the result does not depend on
// how the work is divided: short runs are sorted first, then neighbours are merged until one run is left.

package struct SlicedSort<Element> {
    private static var runCount: Int { 64 }

    package private(set) var elements: [Element]
    /// What one round of merging has made so far.
    private var merged: [Element] = []
    /// The length of the runs that are in order; zero while the first ones are sorted.
    private var width = 0
    /// Where sorting or merging goes on, in the left and in the right run.
    private var (left, right) = (0, 0)

    package init(_ elements: [Element]) { self.elements = elements }

    /// Goes on for about as many elements. True when all are in order.
    package mutating func step(budget: Int, _ precedes: (Element, Element) -> Bool) -> Bool {
        var budget = budget
        while width < elements.count {
            if budget <= 0 { return false }
            if width == 0 { sortRun(precedes) } else { merge(precedes) }
            budget -= Self.runCount
        }
        return true
    }

    private mutating func sortRun(_ precedes: (Element, Element) -> Bool) {
        let end = min(left + Self.runCount, elements.count)
        elements[left..<end].sort(by: precedes)
        left = end
        if end == elements.count { beginRound(Self.runCount) }
    }

    private mutating func beginRound(_ width: Int) {
        self.width = width
        (left, right) = (0, min(width, elements.count))
        merged.removeAll(keepingCapacity: true)
        merged.reserveCapacity(width < elements.count ? elements.count : 0)
    }

    /// The next elements of two neighbours, or of the rest of them.
    private mutating func merge(_ precedes: (Element, Element) -> Bool) {
        let start = merged.count / (2 * width) * 2 * width
        let middle = min(start + width, elements.count), end = min(start + 2 * width, elements.count)
        let stop = min(merged.count + Self.runCount, end)
        while merged.count < stop {
            if left < middle, right >= end || !precedes(elements[right], elements[left]) {
                merged.append(elements[left])
                left += 1
            } else {
                merged.append(elements[right])
                right += 1
            }
        }
        guard stop == end else { return }
        if end < elements.count {
            (left, right) = (end, min(end + width, elements.count))
        } else {
            swap(&elements, &merged)
            beginRound(2 * width)
        }
    }
}
