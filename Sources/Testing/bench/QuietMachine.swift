// Waits until what was measured before is over. After large lists etcd collects its garbage for seconds, on all processors, and the disk
// is still busy with what was written or removed. A percentile that is taken meanwhile is that of the neighbour.

import Glibc

enum QuietMachine {
    private static let lookMicroseconds: UInt32 = 500_000
    /// Of all processors together, in hundredths of a second for each look.
    private static let busyTicksMax = 4
    private static let quietLooks = 2
    private static let looksMax = 60

    static func wait(_ report: Report) {
        sync()
        var quiet = 0
        for _ in 0..<looksMax {
            let before = busyTicks
            usleep(lookMicroseconds)
            quiet = busyTicks - before <= busyTicksMax ? quiet + 1 : 0
            if quiet == quietLooks { return }
        }
        report.note("the machine did not become quiet before one of the measurements")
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
