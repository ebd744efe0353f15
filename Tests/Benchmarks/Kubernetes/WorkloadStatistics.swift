import Linux

/// Durations in buckets that are at most 2 % wide. Sorting millions of `Latencies` for a progress line would stall the load.
struct DurationHistogram {
    private var buckets = [Int](repeating: 0, count: 64 * 64)
    private var longest: UInt64 = 0
    private(set) var count = 0

    mutating func add(_ nanoseconds: UInt64) {
        buckets[Self.bucket(nanoseconds)] += 1
        longest = max(longest, nanoseconds)
        count += 1
    }

    mutating func add(_ other: DurationHistogram) {
        for i in buckets.indices { buckets[i] += other.buckets[i] }
        longest = max(longest, other.longest)
        count += other.count
    }

    func count(aboveMilliseconds limit: Double) -> Int { buckets[Self.bucket(UInt64(limit * 1e6))...].reduce(0, +) }

    /// The percentile, rounded up to the end of its bucket. NaN without samples.
    func milliseconds(_ share: Double) -> Double {
        var remaining = max(1, Int((Double(count) * share).rounded(.up)))
        for i in buckets.indices {
            remaining -= buckets[i]
            let shift = max(0, i / 64 - 1)
            if remaining <= 0 { return Double(min(longest, UInt64(i - 64 * shift + 1) << shift)) / 1e6 }
        }
        return .nan
    }

    var summary: String { "p50 \(fixed(milliseconds(0.5), 1)), p99 \(fixed(milliseconds(0.99), 1)), max \(fixed(milliseconds(1), 1)) ms" }

    private static func bucket(_ nanoseconds: UInt64) -> Int {
        let shift = max(0, 57 - nanoseconds.leadingZeroBitCount)
        return 64 * shift + Int(nanoseconds >> shift)
    }
}

/// What the API servers observed during a period.
struct WorkloadStatistics {
    /// From the scheduled time to the response, for successful writes.
    var writes = DurationHistogram()
    var leaseWrites = DurationHistogram()
    /// From a write's response to its event at each API server. Zero if the event arrived first.
    var watchLag = DurationHistogram()
    /// From the scheduled time until the load generator got to the write.
    var generatorDelay = DurationHistogram()
    var valueBytes = 0
    /// Writes that the server answered with an error.
    var refused = 0
    /// Writes whose connection broke.
    var disconnected = 0
    var failedLeaseWrites = 0
    var conflicts = 0
    var canceledWatches = 0
    var eventsOutOfOrder = 0
    var compactions = 0
    var failedCompactions = 0

    var failed: Int { refused + disconnected }

    mutating func add(_ other: WorkloadStatistics) {
        for histogram in [\Self.writes, \.leaseWrites, \.watchLag, \.generatorDelay] {
            self[keyPath: histogram].add(other[keyPath: histogram])
        }
        let counters: [WritableKeyPath<Self, Int>] = [
            \.valueBytes, \.refused, \.disconnected, \.failedLeaseWrites, \.conflicts, \.canceledWatches, \.eventsOutOfOrder, \.compactions,
            \.failedCompactions,
        ]
        for counter in counters { self[keyPath: counter] += other[keyPath: counter] }
    }
}

/// The bytes that the whole machine has written to its disks. A process's own count is higher where the kernel charges it for a whole large
/// folio when it changes one page.
func machineDiskBytes() -> Double {
    let line = CurrentProcess.text("/proc/vmstat").split(separator: "\n").first { $0.hasPrefix("pgpgout ") }
    return line.flatMap { Double($0.dropFirst("pgpgout ".count)) }.map { $0 * 1024 } ?? .nan
}

/// The resources that processes have used since this value was created. A process that exits keeps its last sample.
struct ProcessUsage {
    private typealias Sample = (cpuSeconds: Double, diskBytes: Double)

    private var last: [Int32: Sample] = [:]
    /// These are NaN if there is no process to measure.
    private(set) var cpuSeconds: Double
    private(set) var diskBytes: Double
    /// Of the largest process.
    private(set) var anonymousMebibytes = Double.nan
    private(set) var peakAnonymousMebibytes = Double.nan

    init(pids: [Int32]) {
        (cpuSeconds, diskBytes) = pids.isEmpty ? (.nan, .nan) : (0, 0)
        for pid in pids {
            guard let sample = Self.sample(pid) else { fail("cannot read /proc/\(pid)/io") }
            last[pid] = sample
        }
    }

    var processes: Int { last.count }

    mutating func update() {
        for (pid, before) in last {
            guard let now = Self.sample(pid) else { continue }
            cpuSeconds += now.cpuSeconds - before.cpuSeconds
            diskBytes += now.diskBytes - before.diskBytes
            last[pid] = now
        }
        anonymousMebibytes = (last.keys.compactMap { MeasuredProcess.field("RssAnon", in: "/proc/\($0)/status") }.max() ?? .nan) / 1024
        peakAnonymousMebibytes = .maximum(peakAnonymousMebibytes, anonymousMebibytes)
    }

    private static func sample(_ pid: Int32) -> Sample? {
        let cpuSeconds = MeasuredProcess.cpuSeconds(of: pid)
        return MeasuredProcess.field("write_bytes", in: "/proc/\(pid)/io").map { (cpuSeconds, $0) }
    }
}
