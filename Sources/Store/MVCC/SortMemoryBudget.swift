// The memory budget for ranges that must be sorted as a whole (`SortedRangeSearch`). They are the only ranges whose memory grows with their
// length, so without a limit a thousand 20-byte requests could exhaust the machine's memory.
//
// The oldest search may be of any size, so that every range can eventually be served. All others share `pairsMax`, and one that needs more
// is refused. Waiting is not an option: the ranges of one transaction would deadlock.

final class SortMemoryBudget {
    /// A search of up to this many pairs is not counted: it needs no more memory than a chunk of any other response.
    static let freePairs = 2_000
    /// The most pairs that all searches except the oldest may hold together: 48 MB, and up to 160 MB while sorting.
    var pairsMax = 2_000_000

    /// The searches charged to the budget, oldest first. There are at most about `pairsMax / freePairs`.
    private var taken: [(search: ObjectIdentifier, pairs: Int)] = []

    /// Records the current number of pairs of a search. Returns false if the search is over budget.
    func charge(_ pairs: Int, of search: ObjectIdentifier) -> Bool {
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
