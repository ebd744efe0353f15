import AgentProtocol
import Protobuf
import Testing

@testable import Operations
@testable import Rules

/// Commands say why they wait, and do not wait for what can no longer happen.
@Suite struct WaitingTests {
    private func seconds(_ count: UInt64) -> UInt64 { 1_000_000_000 * (100 + count) }

    @Test func `the reason is printed after three seconds, when it changes, and every half minute`() {
        var waiting = WaitReporter(since: seconds(0))
        #expect(waiting.line("a", at: seconds(1)) == nil)
        #expect(waiting.line("a", at: seconds(3)) == "waiting (3 s): a")
        #expect(waiting.line("b", at: seconds(4)) == nil, "a reason that keeps changing is rate-limited")
        #expect(waiting.line("b", at: seconds(13)) == "waiting (13 s): b")
        #expect(waiting.line("b", at: seconds(30)) == nil)
        #expect(waiting.line("b", at: seconds(43)) == "waiting (43 s): b")
    }

    @Test func `waiting ends when the server is crash-looping`() {
        var starting = StartupMonitor()
        func unit(_ restarts: UInt32, _ active: String = "activating") -> AgentPB.UnitState {
            AgentPB.UnitState(active: active, restarts: restarts, lastError: "no space left")
        }
        #expect(starting.failureReason(unit(7)) == nil, "that was before")
        #expect(starting.failureReason(unit(0)) == nil, "it was started by hand")
        #expect(starting.failureReason(unit(2)) == nil)
        #expect(starting.failureReason(unit(3)) == "its server exited 3 times since it was started; last log message: no space left")
        var stopped = StartupMonitor()
        let reasons = (0..<6).map { _ in stopped.failureReason(unit(0, "failed")) }
        #expect(reasons.prefix(4).allSatisfy { $0 == nil } && reasons[4]?.hasPrefix("its server is failed") == true, "\(reasons)")
    }

    @Test func `restarts during a gap between two observations are not taken for recent ones`() {
        var watch = CrashLoopDetector()
        watch.record(0, at: 1000)
        watch.record(5, at: 1000 + 19 * 60)
        #expect(!watch.isCrashLooping)
    }

    @Test func `only recent restarts are counted`() {
        var watch = CrashLoopDetector()
        watch.record(40, at: 1000)
        #expect(!watch.isCrashLooping, "nobody knows when those were")
        for (restarts, time) in [(41, 1005), (42, 1010)] { watch.record(UInt32(restarts), at: Int64(time)) }
        #expect(!watch.isCrashLooping)
        watch.record(43, at: 1015)
        #expect(watch.isCrashLooping && watch.count == 3)
        watch.record(43, at: 1046)
        #expect(!watch.isCrashLooping && watch.count == 3, "it has run for half a minute")
        watch.record(43, at: 1130)
        #expect(!watch.isCrashLooping, "two of them are too long ago")
        watch.record(0, at: 1131)
        #expect(watch.count == 0, "started by hand")
    }

    @Test func `clock offsets exclude the round-trip time`() {
        let slow = HostClockReading(offset: 900_000_000, uncertainty: 600_000_000)
        #expect(slow.difference(from: 0) == 300_000_000 && slow.difference(from: 2_000_000_000) == -500_000_000)
        #expect(slow.difference(from: 500_000_000) == 0)
    }
}
