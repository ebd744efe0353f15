// The speed of a disk, computed from a member's metrics.

import Primitives
import TestSupport
import Testing

@testable import Rules

@Suite struct FsyncLatencyMonitorTests {
    private static let second: UInt64 = 1_000_000_000

    /// Counts of syncs of 1 ms or less, 2 to 1 ms, 32 to 16 ms, and longer.
    private func page(_ counts: [UInt64]) -> String {
        let bounds = ["0.001", "0.002", "0.016", "0.032", "+Inf"]
        var text = "# TYPE etcd_disk_wal_fsync_duration_seconds histogram\n"
        var sum: UInt64 = 0
        for (bound, count) in zip(bounds, counts) {
            sum += count
            text += "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"\(bound)\"} \(sum)\n"
        }
        return text + "etcd_disk_wal_fsync_duration_seconds_sum 1.5\netcd_disk_wal_fsync_duration_seconds_count \(sum)\n"
    }

    @Test func `the p99 covers the syncs between two samples`() throws {
        var times = FsyncLatencyMonitor()
        times.record(page([1000, 0, 0, 500, 0]), at: Self.second)
        #expect(times.slowest(at: Self.second) == nil, "one sample is not enough")
        times.record(page([1190, 0, 0, 510, 0]), at: 11 * Self.second)
        // 190 of 200 in 1 ms, 10 in 16 to 32 ms: the 198th is four fifths of the way.
        let slowest = try #require(times.slowest(at: 12 * Self.second))
        #expect(slowest > 28_700_000 && slowest < 28_900_000, "\(slowest)")
    }

    @Test func `a fast disk has a low p99`() throws {
        var times = FsyncLatencyMonitor()
        times.record(page([0, 0, 0, 0, 0]), at: 0)
        times.record(page([1000, 0, 0, 0, 0]), at: 10 * Self.second)
        #expect(try #require(times.slowest(at: 10 * Self.second)) <= 1_000_000)
    }

    @Test func `latencies above the last bucket report its bound`() throws {
        var times = FsyncLatencyMonitor()
        times.record(page([0, 0, 0, 0, 0]), at: 0)
        times.record(page([0, 0, 0, 0, 200]), at: 10 * Self.second)
        #expect(times.slowest(at: 10 * Self.second) == 32_000_000)
    }

    @Test func `a restart is detected even if the total count has grown`() {
        var times = FsyncLatencyMonitor()
        times.record(page([50, 0, 0, 0, 0]), at: 0)
        times.record(page([10, 0, 0, 60, 0]), at: 10 * Self.second)
        #expect(times.slowest(at: 10 * Self.second) == nil)
        times.record(page([10, 0, 0, 260, 0]), at: 20 * Self.second)
        #expect(times.slowest(at: 20 * Self.second) ?? 0 > 16_000_000)
        times.record("no page of metrics", at: 30 * Self.second)
        times.record(Self.short, at: 40 * Self.second)
        #expect(times.slowest(at: 40 * Self.second) == nil)
    }

    private static let short = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1000\n"

    @Test func `too few syncs give no result`() {
        var times = FsyncLatencyMonitor()
        times.record(page([0, 0, 0, 0, 0]), at: 0)
        times.record(page([99, 0, 0, 0, 0]), at: 10 * Self.second)
        #expect(times.slowest(at: 10 * Self.second) == nil)
        times.record(page([100, 0, 0, 0, 0]), at: 20 * Self.second)
        #expect(times.slowest(at: 20 * Self.second) != nil)
    }

    @Test func `few but slow syncs give a lower bound of the median`() throws {
        func reported(_ counts: [UInt64], seconds: UInt64) -> UInt64? {
            var times = FsyncLatencyMonitor()
            times.record(page([500, 0, 0, 0, 0]), at: 0)
            times.record(page([500 + counts[0]] + counts.dropFirst()), at: seconds * Self.second)
            return times.slowest(at: seconds * Self.second)
        }
        // 90 of 32 ms and longer in ten seconds: at least 2.88 s of them.
        #expect(reported([0, 0, 0, 0, 90], seconds: 10) == 32_000_000)
        #expect(reported([0, 0, 0, 0, 90], seconds: 20) == nil, "they may have been a seventh of it")
        #expect(reported([0, 0, 0, 40, 50], seconds: 5) == 32_000_000)
        #expect(reported([0, 0, 0, 50, 40], seconds: 5) == 16_000_000)
        #expect(reported([0, 0, 0, 0, 0], seconds: 5) == nil)
    }

    @Test func `slow syncs expire after a minute`() throws {
        var times = FsyncLatencyMonitor()
        times.record(page([0, 0, 0, 0, 0]), at: 0)
        for poll in 1...20 {
            times.record(page([UInt64(poll) * 200, 0, 0, 100, 0]), at: UInt64(poll) * 5 * Self.second)
            let slowest = try #require(times.slowest(at: UInt64(poll) * 5 * Self.second))
            #expect((slowest > 16_000_000) == (poll <= 14), "after \(poll * 5) s: \(slowest)")
        }
    }

    @Test func `a restart discards earlier samples`() {
        var times = FsyncLatencyMonitor()
        times.record(page([5000, 0, 0, 0, 0]), at: 0)
        times.record(page([10, 0, 0, 0, 0]), at: 10 * Self.second)
        #expect(times.slowest(at: 10 * Self.second) == nil)
        times.record(page([10, 0, 0, 200, 0]), at: 20 * Self.second)
        #expect(times.slowest(at: 20 * Self.second) ?? 0 > 16_000_000)
    }

    @Test(arguments: ["nan", "1e300", "-5", "0", "+Inf", "", "x"]) func `malformed metrics are harmless`(bound: String) {
        var times = FsyncLatencyMonitor()
        for (poll, count) in ["0", "1000", "1e300", "-3", "nan", "7"].enumerated() {
            let lines = [bound, bound, "+Inf"].map { "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"\($0)\"} \(count)" }
            times.record(lines.joined(separator: "\n"), at: UInt64(poll) * Self.second)
            #expect(times.slowest(at: UInt64(poll) * Self.second) ?? 0 <= 3_000_000_000 * Self.second)
        }
    }

    @Test func `the result expires when a member stops reporting`() {
        var times = FsyncLatencyMonitor()
        times.record(page([0, 0, 0, 0, 0]), at: 0)
        times.record(page([200, 0, 0, 0, 0]), at: 10 * Self.second)
        times.record("404 page not found\n", at: 20 * Self.second)
        #expect(times.slowest(at: 79 * Self.second) != nil)
        #expect(times.slowest(at: 80 * Self.second) == nil)
    }
}
