import Testing

@testable import Replica

@Suite struct StallDetectorTests {
    private func disk(afterOperationsOf durations: [Int]) -> DiskStallDetector {
        var detector = DiskStallDetector(electionTicks: 10)
        for (done, ticks) in durations.enumerated() {
            for _ in 0..<ticks { detector.tick(completed: UInt64(done), isBusy: true) }
            detector.tick(completed: UInt64(done + 1), isBusy: true)
        }
        return detector
    }

    @Test(arguments: [([12], 12), ([4, 4, 4], 12), ([4, 4, 1], 0), ([2, 2, 2, 2, 2, 2], 0)])
    func `slow operations add up until a fast one`(durations: [Int], stalledTicks: Int) {
        #expect(disk(afterOperationsOf: durations).stalledTicks == stalledTicks)
    }

    @Test func `one fast operation does not make a disk look fast`() {
        #expect(disk(afterOperationsOf: [7, 0]).recentDelayTicks == 7)
        #expect(disk(afterOperationsOf: [7] + Array(repeating: 0, count: 40)).recentDelayTicks == 0)
    }

    @Test func `a hung operation counts before it ends`() {
        var detector = disk(afterOperationsOf: [0])
        for _ in 0..<10 { detector.tick(completed: 1, isBusy: true) }
        #expect(detector.stalledTicks == 10 && detector.delayTicks == 10)
    }

    @Test func `an idle disk forgets that it was slow`() {
        var detector = disk(afterOperationsOf: [12])
        for _ in 0...50 { detector.tick(completed: 1, isBusy: false) }
        #expect(detector.stalledTicks == 0 && detector.delayTicks == 0)
    }

    @Test(arguments: [(0, 0, 12), (100, 0, 22), (0, 5, 12), (0, 10, 32)])
    func `a large entry may take longer, and so may a queue that moves`(waitingBytes: Int, bytesPerTick: Int, stalledAt: Int) {
        var (detector, startTick) = (CommitStallDetector(electionTicks: 10, appendBytes: 100), 1)
        let found = (1...100).first { tick in
            detector.tick(
                .init(commitIndex: 1, lastIndex: 9, nextAppendBytes: waitingBytes, committedBytes: bytesPerTick * (tick - startTick)))
            if bytesPerTick * (tick - startTick) >= 100 { startTick = tick }
            return detector.isStalled
        }
        #expect(found == stalledAt)
    }
}
