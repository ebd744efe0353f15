// A token bucket that limits a peer's stream resets (the "rapid reset" attack). Opening and resetting a stream costs the peer a few bytes
// but costs the server a whole request. Resets that the server sends because of the peer's errors count as well.

import Glibc

struct FrameRateLimiter {
    private let burst: UInt64
    private let perSecond: UInt64
    private var left: UInt64
    private var second: UInt64 = 0

    init(burst: UInt64, perSecond: UInt64) {
        (self.burst, self.perSecond) = (burst, perSecond)
        left = burst
    }

    /// Takes one token. Returns false if the bucket is empty.
    mutating func tryConsume() -> Bool { tryConsume(now: FrameRateLimiter.now()) }

    mutating func tryConsume(now: UInt64) -> Bool {
        if now > second {
            let (more, overflow) = (now - second).multipliedReportingOverflow(by: perSecond)
            left = overflow || more > burst - left ? burst : left + more
            second = now
        }
        guard left > 0 else { return false }
        left -= 1
        return true
    }

    private static func now() -> UInt64 {
        var time = timespec()
        _ = unsafe clock_gettime(CLOCK_MONOTONIC_COARSE, &time)
        return UInt64(time.tv_sec)
    }
}
