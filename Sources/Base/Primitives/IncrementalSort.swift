// A stable merge sort that runs in slices, so that the caller can do other work in between. Short runs are sorted first, then adjacent runs
// are merged until one is left. The result does not depend on the slice size.

package struct IncrementalSort<Element> {
    private static var runCount: Int { 64 }

    package private(set) var elements: [Element]
    /// The output of the current merge pass so far.
    private var merged: [Element] = []
    /// The length of the sorted runs; zero while the initial runs are being sorted.
    private var width = 0
    /// The current positions in the left and the right run.
    private var (left, right) = (0, 0)

    package init(_ elements: [Element]) { self.elements = elements }

    /// Processes about `budget` elements. Returns true when the sort is complete.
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

    /// Merges the next `runCount` elements of two adjacent runs, or fewer at the end of the runs.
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
