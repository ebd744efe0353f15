// The memory for answers that are sorted as a whole (`RangeSearch`). They are the only ranges whose memory grows with their length, so
// without a bound a thousand requests of twenty bytes would take all that the machine has.
//
// The oldest search may be of any size, so that every range can be answered. All others share `pairsMax`, and one that would need more is
// refused. To let it wait would not do: the ranges of one transaction would wait for each other.

final class SortingRoom {
    /// So many take no more memory than a piece of any other answer, and are not counted.
    static let freePairs = 2_000
    /// 48 MB, and up to 160 while they are sorted.
    var pairsMax = 2_000_000

    /// The oldest first. There are about `pairsMax / freePairs` at most.
    private var taken: [(search: ObjectIdentifier, pairs: Int)] = []

    /// Notes how many pairs a search has now. False when it should not collect more.
    func note(_ pairs: Int, of search: ObjectIdentifier) -> Bool {
        guard pairs > Self.freePairs else { return true }
        if let place = taken.firstIndex(where: { $0.search == search }) {
            taken[place].pairs = pairs
        } else {
            taken.append((search, pairs))
        }
        return taken[0].search == search || taken.dropFirst().reduce(0) { $0 + $1.pairs } <= pairsMax
    }

    func release(_ search: ObjectIdentifier) { taken.removeAll { $0.search == search } }
}
