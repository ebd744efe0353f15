// Binary search in a sorted collection.

extension RandomAccessCollection where Index == Int {
    /// The number of leading elements for which `condition` is true. After the first false it must stay false.
    @inlinable package func prefixCount(where condition: (Element) -> Bool) -> Int {
        var (low, high) = (startIndex, endIndex)
        while low < high {
            let middle = (low + high) / 2
            if condition(self[middle]) { low = middle + 1 } else { high = middle }
        }
        return low - startIndex
    }
}
