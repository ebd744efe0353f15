// When a leader with a slow disk transfers leadership, and to which member.

import Inventory
import TestSupport
import Testing

@testable import Rules

@Suite struct SlowLeaderTests {
    private static let millisecond: UInt64 = 1_000_000
    private static let second: UInt64 = 1_000_000_000

    /// The leader takes 80 ms against a limit of 25 ms; the followers take 3 ms and 9 ms.
    private static func observation(at: UInt64, _ change: (inout SlowLeaderDetector.Observation) -> Void = { _ in })
        -> SlowLeaderDetector.Observation
    {
        var sample = SlowLeaderDetector.Observation(
            at: at, syncTime: 80 * millisecond, syncTimeMost: 25 * millisecond,
            others: [
                .init(name: "kv2", id: 2, lag: 0, syncTime: 9 * millisecond), .init(name: "kv3", id: 3, lag: 0, syncTime: 3 * millisecond),
            ])
        change(&sample)
        return sample
    }

    /// Polls ten seconds apart, and returns the transfer target by poll number.
    private static func moves(_ polls: Int, _ change: (Int, inout SlowLeaderDetector.Observation) -> Void = { _, _ in }) -> [Int: String] {
        var rule = SlowLeaderDetector()
        var moves: [Int: String] = [:]
        for poll in 0..<polls {
            let seen = observation(at: UInt64(poll * 10) * second) { change(poll, &$0) }
            moves[poll] = rule.transferTarget(seen)?.name
        }
        return moves
    }

    @Test func `leadership moves to the fastest voter after four slow polls, at most every ten minutes`() {
        #expect(Self.moves(60) == [3: "kv3"])
        #expect(Self.moves(64) == [3: "kv3", 63: "kv3"], "it leads again, and is as slow")
        #expect(Self.moves(5) { poll, sample in if poll == 1 { sample.syncTime = 25 * Self.millisecond } } == [:])
        #expect(Self.moves(6) { poll, sample in if poll == 1 { sample.syncTime = nil } } == [5: "kv3"])
    }

    struct Case: Sendable, CustomTestStringConvertible {
        var testDescription: String
        var moves: [Int: String]
        var change: @Sendable (inout SlowLeaderDetector.Observation) -> Void

        init(_ name: String, _ moves: [Int: String], _ change: @escaping @Sendable (inout SlowLeaderDetector.Observation) -> Void) {
            testDescription = name
            self.moves = moves
            self.change = change
        }
    }

    static let cases: [Case] = [
        Case("a follower does nothing", [:]) { $0.leads = false },
        Case("no transfer if disabled, paused or in an operation", [:]) { $0.mayMove = false },
        Case("one that lags is passed over", [3: "kv2"]) { $0.others[1].lag = 251 },
        Case("one whose disk is not known is passed over", [3: "kv2"]) { $0.others[1].syncTime = nil },
        Case("one that is slow as well is passed over", [3: "kv2"]) { $0.others[1].syncTime = 26 * millisecond },
        Case("a little better is not enough", [:]) {
            $0.syncTime = 26 * millisecond
            $0.others = [.init(name: "kv2", id: 2, lag: 0, syncTime: 14 * millisecond)]
        },
        Case("no other voter is healthy", [:]) { $0.others = [] },
        Case("ties are broken by name", [3: "kv2"]) { $0.others[0].syncTime = 3 * millisecond },
    ]

    @Test(arguments: cases) func `the choice of the new leader`(_ example: Case) {
        #expect(Self.moves(6) { _, sample in example.change(&sample) } == example.moves)
    }
}
