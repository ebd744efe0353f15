import Testing

@testable import Replica

@Suite struct IterationTimesTests {
    @Test func `iterations are counted in histogram buckets`() {
        var iterations = LoopIterationTimes()
        for took: UInt64 in [0, 1_000_000, 1_000_001, 2_000_000, 10_000_000, 10_000_001, 60_000_000_000] { _ = iterations.end(took) }
        #expect(iterations.counts == [2, 2, 0, 1, 1] + [UInt64](repeating: 0, count: 8) + [1])
        #expect(iterations.longest == 60_000_000_000)
    }

    @Test func `the slow parts of an iteration are reported, longest first`() {
        var iterations = LoopIterationTimes()
        iterations.note("short", 1_000)
        iterations.note("long", 20_000_000)
        iterations.note("longer", 30_000_000)
        #expect(iterations.end(60_000_000).map(\.what) == ["longer", "long"])
        #expect(iterations.end(60_000_000).isEmpty)
    }

    @Test func `of many parts the longest are kept`() {
        var iterations = LoopIterationTimes()
        for took: UInt64 in 3...30 { iterations.note("\(took)", took * 1_000_000) }
        #expect(iterations.end(500_000_000).map(\.what) == (23...30).reversed().map { "\($0)" })
    }

    @Test func `iterations over ten milliseconds are logged with a rate limit`() {
        var long = SlowIterationLogLimiter()
        let (millisecond, second): (UInt64, UInt64) = (1_000_000, 1_000_000_000)
        let iterations: [(took: UInt64, at: UInt64)] = [
            (10, 100), (11, 100), (12, 101), (20, 102), (23, 103), (11, 104), (11, 114), (1_500, 115),
        ]
        #expect(iterations.map { long.note($0.took * millisecond, now: $0.at * second) } == [nil, 0, nil, nil, 2, nil, 1, 0])
    }
}
