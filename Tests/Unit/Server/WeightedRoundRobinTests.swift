import Testing

@testable import Proxies

@Suite struct WeightedRoundRobinTests {
    private func order(_ targets: [(Int, Int)]) -> WeightedRoundRobin {
        WeightedRoundRobin(targets.enumerated().map { .init(name: "m\($0):1", priority: $1.0, weight: $1.1) })
    }

    private func picks(_ order: inout WeightedRoundRobin, _ count: Int) -> [Int?] { (0..<count).map { _ in order.next(without: []) } }

    @Test func `equal targets are chosen round-robin`() {
        var it = order([(0, 0), (0, 0), (0, 0)])
        let taken = picks(&it, 6)
        #expect(taken == [0, 1, 2, 0, 1, 2])
    }

    @Test func `priority selects the targets and weight their share`() {
        var it = order([(1, 3), (1, 1), (2, 100)])
        let taken = picks(&it, 8)
        #expect(taken.filter { $0 == 0 }.count == 6)
        #expect(taken.filter { $0 == 1 }.count == 2)
        let last = it.next(without: [0, 1])
        #expect(last == 2)
    }

    @Test func `a target that is down is tried only when all are down`() {
        var it = order([(0, 0), (0, 0)])
        let changes = [it.markDown(0), it.markDown(0)]
        #expect(changes == [true, false])
        let others = picks(&it, 3)
        #expect(others == [1, 1, 1])
        let isChange = it.markDown(1)
        let only = it.next(without: [1])
        it.markUp(0)
        let better = it.next(without: [])
        let none = it.next(without: [0, 1])
        #expect(isChange && only == 0 && better == 0 && none == nil)
    }
}
