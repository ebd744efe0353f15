import Testing

@testable import Primitives

@Suite struct QueueTests {
    private final class Large {}

    @Test func `a queue that is never empty releases removed elements`() {
        var queue = Deque<Large>()
        weak var first: Large?
        weak var second: Large?
        do {
            let (one, two) = (Large(), Large())
            (first, second) = (one, two)
            queue.append(one)
            queue.append(two)
        }
        #expect(first != nil && queue[0] === first && queue[1] === second)
        queue.removeFirst()
        #expect(first == nil)
        #expect(second != nil && queue[0] === second && queue.count == 1)
    }

    @Test func `indexes count from the front, wherever the ring begins`() {
        var queue = Deque<Int>()
        for i in 0..<100 {
            queue.append(i)
            if i >= 10 { queue.removeFirst() }
            #expect((0..<queue.count).map { queue[$0] } == Array(max(0, i - 9)...i))
        }
    }

    @Test(arguments: 0..<3 as Range<UInt64>)
    func `a paged list and its copies behave like arrays`(seed: UInt64) {
        var random = SeededRandom(seed: seed)
        var (list, model) = (PagedList<Int>(), ArraySlice<Int>())
        for _ in 0..<60 {
            let (copy, copied) = (list, Array(model))
            // Often exactly to the end of a page.
            let count = random.chance(1, in: 2) ? PagedList<Int>.pageCount : Int.random(in: 0..<2_000, using: &random)
            switch Int.random(in: 0..<4, using: &random) {
            case 0: #expect((0..<count).allSatisfy { _ in list.popLast() == model.popLast() })
            case 1:
                let spent = list.takeFirst(min(count, model.count))
                model = model.dropFirst(count)
                #expect(spent.allSatisfy { $0.count == PagedList<Int>.pageCount })
                if model.popFirst() != nil { list.removeFirst() }
            default:
                for i in 0..<count {
                    list.append(i)
                    model.append(i)
                }
            }
            if let place = list.indices.randomElement(using: &random) { (list[place], model[model.startIndex + place]) = (-1, -1) }
            #expect(Array(list) == Array(model) && Array(copy) == copied, "seed \(seed)")
            #expect(list.pages.count <= list.count / PagedList<Int>.pageCount + 3, "seed \(seed)")
        }
    }
}
