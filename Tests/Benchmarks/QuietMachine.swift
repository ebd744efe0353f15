// Waits until what was measured before is over. After large lists etcd collects its garbage for seconds, on all processors, and the disk
// is still busy with what was written or removed. A percentile that is taken meanwhile is that of the neighbour.
//
// A virtual machine has one more neighbour. Gigabytes that were freed are given back to its host, in a pass every two seconds for half a
// minute. If the host counts that work against the machine's share, it stops all processors for 33 ms at a time, but only while they are
// busy. So this is looked for with busy processors.

import Glibc
import Linux

enum QuietMachine {
    private static let lookMicroseconds: UInt32 = 500_000
    /// Of all processors together, in hundredths of a second for each look.
    private static let busyTicksMax = 4
    private static let quietLooks = 2
    private static let looksMax = 60

    /// Longer than the time between two of those passes.
    private static let busyNanoseconds: UInt64 = 2_500_000_000
    /// Less than one such stop of two processors.
    private static let stolenMillisecondsMax = 40
    private static let busyLooksMax = 16

    static func wait(_ report: Report) {
        sync()
        if !becomesIdle() { report.note("the machine did not become quiet before one of the measurements") }
        guard stolenMilliseconds > 0 else { return }
        let isLeftAlone = (0..<busyLooksMax).contains { _ in stolenWhileBusy() <= stolenMillisecondsMax }
        if !isLeftAlone { report.note("the machine's host kept stopping its processors before one of the measurements") }
    }

    private static func becomesIdle() -> Bool {
        var quiet = 0
        for _ in 0..<looksMax {
            let before = busyTicks
            usleep(lookMicroseconds)
            quiet = busyTicks - before <= busyTicksMax ? quiet + 1 : 0
            if quiet == quietLooks { return true }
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

    /// How long the host of a virtual machine has kept its processors from running, all together. Nobody in it can be quicker than that.
    static var stolenMilliseconds: Int { 10 * ticks[7] }

    /// Everything but idleness: also waits for the disk, and what the host took.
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
