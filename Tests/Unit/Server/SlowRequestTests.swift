import Testing

@testable import Replica

@Suite struct SlowRequestTests {
    @Test func `slow request logs are rate-limited and count suppressed lines`() {
        var limit = SlowRequestLogLimiter()
        let second: UInt64 = 1_000_000_000
        let admitted = (0..<1_000).map { limit.admit(at: 7 * second + UInt64($0)) }
        #expect(admitted.prefix(SlowRequestLogLimiter.perSecond).allSatisfy { $0 == 0 })
        #expect(admitted.dropFirst(SlowRequestLogLimiter.perSecond).allSatisfy { $0 == nil })
        #expect(limit.admit(at: 9 * second) == 1_000 - SlowRequestLogLimiter.perSecond)
        #expect(limit.admit(at: 9 * second) == 0)
    }
}
