import Testing

@testable import Primitives

@Suite struct IncrementalSortTests {
    @Test(arguments: [0, 1, 511, 512, 513, 1_024, 5_000, 20_011])
    func `a list that is sorted in slices is the same as one sorted at once, and equals keep their order`(_ count: Int) {
        var random = SystemRandomNumberGenerator()
        let list = (0..<count).map { (rank: Int.random(in: 0..<(count / 3 + 1), using: &random), place: $0) }
        let expected = list.sorted { ($0.rank, $0.place) < ($1.rank, $1.place) }
        for budget in [1, 700, Int.max] {
            var sorting = IncrementalSort(list)
            var steps = 1
            while !sorting.step(budget: budget, { $0.rank < $1.rank }) { steps += 1 }
            #expect(sorting.elements.elementsEqual(expected) { $0 == $1 })
            if budget == 1 && count > 1_024 { #expect(steps > count / 512, "it was sliced") }
        }
    }
}
