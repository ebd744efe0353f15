// Puts a new permission where etcd puts it. A later grant replaces only the first permission with its key, so members that ordered equal
// keys differently would come to grant different things.
//
// etcd appends the permission and sorts with Go's pattern-defeating quicksort (Peters, 2021). Equal keys keep their order in short lists,
// and in long ones that are almost sorted. For the lengths between, this file makes the same moves, except for the final resort to heapsort
// after four or more lopsided splits.

import Primitives
import Protobuf

extension [Permission] {
    private static var reorderedCounts: Range<Int> { 13..<50 }

    mutating func insertInEtcdOrder(_ permission: Permission) {
        append(permission)
        if Self.reorderedCounts.contains(count) { quicksort(indices) } else { insertionSort(indices) }
    }

    private func isBefore(_ first: Int, _ second: Int) -> Bool { precedes(self[first].key, self[second].key) }

    private mutating func insertionSort(_ range: Range<Int>) {
        for var position in range {
            while position > range.lowerBound, isBefore(position, position - 1) {
                swapAt(position, position - 1)
                position -= 1
            }
        }
    }

    private mutating func quicksort(_ whole: Range<Int>) {
        var (range, wasBalanced, wasPartitioned) = (whole, true, true)
        while Self.reorderedCounts.contains(range.count) {
            if !wasBalanced { scatter(range) }
            if wasBalanced, wasPartitioned, !range.dropFirst().contains(where: { isBefore($0, $0 - 1) }) { return }
            let start = range.lowerBound
            swapAt(start, pivot(in: range))
            if start > 0, !isBefore(start - 1, start) {
                // The pivot is the least key in the range, so its equals are in place once they come first.
                range = partition(range, putsEqualsFirst: true).boundary..<range.upperBound
                continue
            }

            let split = partition(range, putsEqualsFirst: false)
            swapAt(start, split.boundary - 1)
            let (left, right) = (start..<split.boundary - 1, split.boundary..<range.upperBound)
            let (shorter, longer) = left.count <= right.count ? (left, right) : (right, left)
            // etcd counts the pivot as part of the right side.
            wasBalanced = Swift.min(left.count, right.count + 1) >= range.count / 8
            wasPartitioned = !split.hasMoved
            quicksort(shorter)
            range = longer
        }
        insertionSort(range)
    }

    /// The median of the three quartile positions; among equal keys, by position.
    private func pivot(in range: Range<Int>) -> Int {
        let samples = (1...3).map { range.lowerBound + range.count / 4 * $0 }
        return samples.sorted { isBefore($0, $1) || !isBefore($1, $0) && $0 < $1 }[1]
    }

    /// Hoare's partition around the first element, which stays in place. The right side starts at `boundary`.
    private mutating func partition(_ range: Range<Int>, putsEqualsFirst: Bool) -> (boundary: Int, hasMoved: Bool) {
        let pivot = range.lowerBound
        func goesLeft(_ position: Int) -> Bool { putsEqualsFirst ? !isBefore(pivot, position) : isBefore(position, pivot) }
        var (low, high, hasMoved) = (pivot + 1, range.upperBound - 1, false)
        while low <= high {
            if goesLeft(low) {
                low += 1
            } else if !goesLeft(high) {
                high -= 1
            } else {
                swapAt(low, high)
                hasMoved = true
            }
        }
        return (low, hasMoved)
    }

    /// Swaps three elements in the middle with others that Marsaglia's xorshift generator picks, seeded with the length.
    private mutating func scatter(_ range: Range<Int>) {
        var state = UInt64(range.count)
        let mask = UInt64.max >> state.leadingZeroBitCount
        for offset in -1...1 {
            state ^= state << 13
            state ^= state >> 7
            state ^= state << 17
            swapAt(range.lowerBound + range.count / 4 * 2 + offset, range.lowerBound + Int(state & mask) % range.count)
        }
    }
}
