// The system's clocks. Durations are measured with the monotonic clock; the wall clock is for logs, IDs and certificates.

import CLinux
import Glibc

package enum Clock {
    /// Nanoseconds since some fixed time. The value never decreases.
    package static func monotonic() -> UInt64 { read(CLOCK_MONOTONIC) }

    /// Nanoseconds since 1970 in UTC.
    package static func wall() -> UInt64 { read(CLOCK_REALTIME) }

    /// The CPU time of the calling thread, in nanoseconds.
    package static func threadCPUTime() -> UInt64 { read(CLOCK_THREAD_CPUTIME_ID) }

    private static func read(_ clock: clockid_t) -> UInt64 {
        var time = timespec()
        unsafe clock_gettime(clock, &time)
        return UInt64(time.tv_sec) * 1_000_000_000 + UInt64(time.tv_nsec)
    }
}
