import Primitives
import Testing

@testable import API

@Suite struct FairQueueTests {
    private func origin(_ host: String, _ connection: Int32) -> FairQueue<String>.Origin { .init(host: host, connection: connection) }

    @Test func `hosts and their connections are served round-robin`() {
        var queue = FairQueue<String>(countMax: 100)
        for number in 1...4 { #expect(queue.append("a1.\(number)", from: origin("a", 1)) == nil) }
        _ = queue.append("a2.1", from: origin("a", 2))
        for number in 1...2 { _ = queue.append("b9.\(number)", from: origin("b", 9)) }
        var taken: [String] = []
        while let next = queue.removeFirst() { taken.append(next) }
        #expect(taken == ["a1.1", "b9.1", "a2.1", "b9.2", "a1.2", "a1.3", "a1.4"])
        #expect(queue.count == 0)
    }

    @Test func `overflow evicts the newest element of the busiest host`() {
        var queue = FairQueue<String>(countMax: 4)
        for number in 1...4 { #expect(queue.append("a\(number)", from: origin("a", 1)) == nil) }
        #expect(queue.append("b1", from: origin("b", 2)) == "a4")
        #expect(queue.append("a5", from: origin("a", 1)) == "a5")
        #expect(queue.append("a6", from: origin("a", 3)) == "a3")
        #expect(queue.count == 4)
        #expect((0..<5).map { _ in queue.removeFirst() } == ["a1", "b1", "a6", "a2", nil])
    }
}
