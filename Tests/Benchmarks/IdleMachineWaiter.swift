// Waits until the after-effects of the previous measurement are over. After large lists etcd collects garbage for seconds on all CPUs, and
// the disk is still busy with earlier writes and deletions. Percentiles measured meanwhile would reflect that load.
//
// A virtual machine has another source of noise. Freed memory is returned to the hypervisor, in a pass every two seconds for half a minute.
// If the hypervisor charges that work to the machine's CPU quota, it stops all CPUs for 33 ms at a time, but only while they are busy. So
// steal time is checked with all CPUs spinning.

import Glibc
import Linux

enum IdleMachineWaiter {
    private static let pollMicroseconds: UInt32 = 500_000
    /// The busy time of all CPUs per poll that still counts as idle, in hundredths of a second.
    private static let busyTicksMax = 4
    private static let idlePolls = 2
    private static let pollsMax = 60

    /// Longer than the interval between two passes that return memory to the hypervisor.
    private static let busyNanoseconds: UInt64 = 2_500_000_000
    /// Less than one 33 ms stop of two CPUs.
    private static let stolenMillisecondsMax = 40
    private static let busyPollsMax = 16

    static func wait(_ report: BenchReport) {
        sync()
        if !becomesIdle() { report.note("the machine did not become quiet before one of the measurements") }
        guard stolenMilliseconds > 0 else { return }
        let isLeftAlone = (0..<busyPollsMax).contains { _ in stolenWhileBusy() <= stolenMillisecondsMax }
        if !isLeftAlone { report.note("CPU steal time stayed high before one of the measurements") }
    }

    private static func becomesIdle() -> Bool {
        var quiet = 0
        for _ in 0..<pollsMax {
            let before = busyTicks
            usleep(pollMicroseconds)
            quiet = busyTicks - before <= busyTicksMax ? quiet + 1 : 0
            if quiet == idlePolls { return true }
        }
        return false
    }

    private static func stolenWhileBusy() -> Int {
        let (before, end) = (stolenMilliseconds, Linux.Clock.monotonic() + busyNanoseconds)
        let threads = (0..<sysconf(Int32(_SC_NPROCESSORS_ONLN))).map { _ in
            BackgroundThread(name: "busy") { while Linux.Clock.monotonic() < end {} }
        }
        for thread in threads { thread.join() }
        return stolenMilliseconds - before
    }

    /// The total steal time: how long the hypervisor has kept this machine's CPUs from running. It delays every process.
    static var stolenMilliseconds: Int { 10 * ticks[7] }

    /// All CPU time except idle, including I/O wait and steal time.
    private static var busyTicks: Int {
        let ticks = ticks
        return ticks.reduce(0, +) - ticks[3]
    }

    private static var ticks: [Int] {
        let ticks = contents("/proc/stat").prefix { $0 != "\n" }.split(separator: " ").compactMap { Int($0) }
        guard ticks.count >= 8 else { fail("/proc/stat has no times") }
        return Array(ticks.prefix(8))
    }
}
