// One run of the workload against one cluster. The load is open loop: writes start on schedule, whether or not earlier ones have ended.

import Glibc
import Primitives
import Protobuf

struct WorkloadResult {
    static let writeMillisecondsMax = 50.0
    static let watchLagMillisecondsMax = 1000.0

    let nodes: Int
    var servers: ProcessUsage
    var generator = ProcessUsage(pids: [getpid()])
    var statistics = WorkloadStatistics()
    var seconds = 0.0
    var deviceBytes = 0.0
    var stolenMilliseconds = 0
    var unanswered = 0
    var missingEvents = 0
    var wasAborted = false

    var p99: Double { statistics.writes.milliseconds(0.99) }
    var cpuMicrosecondsPerWrite: Double { servers.cpuSeconds * 1e6 / Double(statistics.writes.count) }
    var diskBytesPerValueByte: Double { deviceBytes / Double(servers.processes * statistics.valueBytes) }
    private var chargedBytesPerValueByte: Double { servers.diskBytes / Double(servers.processes * statistics.valueBytes) }
    var isSustained: Bool { problems.isEmpty }

    /// Whether the generator used a whole core, or was so late that it used up half of the latency limit and of the measured latency.
    var isLimitedByGenerator: Bool {
        generator.cpuSeconds > 0.9 * seconds || statistics.generatorDelay.milliseconds(0.99) > max(Self.writeMillisecondsMax, p99) / 2
    }

    private var problems: [String] {
        let checks: [(failed: Bool, text: String)] = [
            (wasAborted, "aborted"), (!(p99 < Self.writeMillisecondsMax), "slow writes"),
            (statistics.failed + unanswered > 0, "failed writes"), (statistics.failedCompactions > 0, "failed compactions"),
            (statistics.watchLag.milliseconds(0.99) > Self.watchLagMillisecondsMax, "slow watches"),
            (missingEvents + statistics.canceledWatches + statistics.eventsOutOfOrder > 0, "incomplete watches"),
        ]
        return checks.filter(\.failed).map(\.text)
    }

    var summary: String {
        """
          result       \(isSustained ? "sustained" : "NOT sustained: " + problems.joined(separator: ", "))
          load         \(fixed(seconds, 1)) s, \(fixed(Double(statistics.writes.count) / seconds, 0)) writes/s, \
        \(fixed(Double(statistics.valueBytes) / seconds / 1e6, 1)) MB/s, \(statistics.compactions) compactions
          writes       \(statistics.writes.summary); \(statistics.refused) refused, \(statistics.disconnected) disconnected, \
        \(unanswered) unanswered, \(statistics.conflicts) conflicts retried
          node leases  \(statistics.leaseWrites.summary); \(statistics.failedLeaseWrites) failed
          watch lag    \(statistics.watchLag.summary); \(statistics.watchLag.count) events, \(missingEvents) missing, \
        \(statistics.eventsOutOfOrder) out of order, \(statistics.canceledWatches) watches canceled
          all members  \(fixed(servers.cpuSeconds / seconds, 2)) cores, \(fixed(cpuMicrosecondsPerWrite, 1)) us per write
          per member   \(fixed(servers.peakAnonymousMebibytes, 0)) MiB peak anonymous memory, \
        \(fixed(diskBytesPerValueByte, 2)) disk bytes per value byte (\(fixed(chargedBytesPerValueByte, 2)) charged to the process)
          generator    \(fixed(generator.cpuSeconds / seconds, 2)) cores, late by \(statistics.generatorDelay.summary); \
        \(stolenMilliseconds) ms steal time\(isLimitedByGenerator ? "; THE GENERATOR WAS A LIMIT (short of CPU)" : "")
        """
    }
}

struct WorkloadRun {
    /// The generator works once per tick, because waking up for every response would multiply its CPU time. A latency includes up to
    /// two ticks.
    private static let tickNanoseconds: UInt64 = 1_000_000
    private static let preloadWritesInFlight = 512

    private let options: KubernetesOptions
    private let model: WorkloadModel
    private let apiServers: APIServers
    private let extraPods: Int

    init(options: KubernetesOptions, corpus: ObjectCorpus, nodes: Int, endpoints: [StorageEndpoint]) {
        self.options = options
        model = WorkloadModel(nodes: nodes, podsPerNode: options.podsPerNode, runID: options.isAttached ? .random(in: 0 ... .max) : 1 << 32)
        apiServers = APIServers(endpoints: endpoints, tls: options.tls, corpus: corpus, slots: model.slots)
        extraPods = Int(options.fillGigabytes * 1e9) / corpus.meanSize(of: .pods)
    }

    var status: StatusResponse? { apiServers.call(.status, StatusRequest()) }

    /// Writes the initial objects that do not exist yet, and the extra pods, as fast as the cluster accepts them.
    func preload() {
        let (begin, count) = (monotonic(), model.initialObjects + extraPods)
        var lastProgress = begin
        func wait(outstandingMax: Int) {
            if apiServers.exchange(until: { apiServers.outstanding <= outstandingMax }) { return }
            fail("the preload is stuck after \(apiServers.statistics.writes.count) writes and \(apiServers.statistics.failed) failures")
        }
        func report(objects: Int) {
            lastProgress = monotonic()
            printNow(
                "  preload      \(objects) of \(count) objects, \(apiServers.statistics.valueBytes / 1_000_000) MB of new values in "
                    + "\(fixed(Double(lastProgress - begin) / 1e9, 1)) s, \(apiServers.statistics.failed) failures retried")
        }
        for number in 0..<count {
            var write = number < model.initialObjects ? model.initialObject(number) : model.extraPod(number)
            if options.isAttached && number < model.initialObjects { write.action = .createIfMissing }
            write.due = monotonic()
            apiServers.submit(write)
            wait(outstandingMax: Self.preloadWritesInFlight)
            if let interval = options.progressSeconds, monotonic() - lastProgress > interval * 1_000_000_000 { report(objects: number) }
        }
        wait(outstandingMax: 0)
        report(objects: count)
    }

    /// With `abortsEarly`, the run ends as soon as it can no longer count as sustained.
    func measure(pids: [Int32], abortsEarly: Bool) -> WorkloadResult {
        waitUntilIdle(pids: pids)
        let plannedWrites = Int(model.rate * Double(options.seconds))
        apiServers.startWatches(expectedWrites: plannedWrites + 100)
        apiServers.statistics = WorkloadStatistics()
        printNow("  offering     \(fixed(model.rate, 0)) writes/s for \(options.seconds) s")
        var result = WorkloadResult(nodes: model.nodes, servers: ProcessUsage(pids: pids))
        var progress = (statistics: WorkloadStatistics(), start: result)
        var submitted = KubernetesResource.allCases.map { _ in 0 }
        var compactionRevision = apiServers.revision
        let (begin, stolen, written) = (monotonic(), IdleMachineWaiter.stolenMilliseconds, machineDiskBytes())
        func collect() {
            result.statistics.add(apiServers.statistics)
            progress.statistics.add(apiServers.statistics)
            apiServers.statistics = WorkloadStatistics()
            result.servers.update()
            result.deviceBytes = machineDiskBytes() - written
            result.generator.update()
            result.seconds = Double(monotonic() - begin) / 1e9
            (result.unanswered, result.missingEvents) = (apiServers.outstanding, apiServers.missingEvents)
        }
        let interruption = InterruptionDetector()
        for second in 1...options.seconds {
            offer(from: begin, until: begin + UInt64(second) * 1_000_000_000, submitted: &submitted)
            collect()
            if let interval = options.progressSeconds, second % interval == 0 {
                printProgress(progress.statistics, from: progress.start, to: result)
                progress = (WorkloadStatistics(), result)
            }
            result.wasAborted = abortsEarly && isHopeless(result, plannedWrites: plannedWrites)
            if interruption.isInterrupted && abortsEarly { fail("interrupted") }
            if result.wasAborted || interruption.isInterrupted || second == options.seconds { break }
            if options.compactionSeconds > 0 && second % options.compactionSeconds == 0 {
                apiServers.compact(to: compactionRevision)
                compactionRevision = apiServers.revision
            }
        }
        // What is left after the timeout is reported as unanswered or missing.
        _ = apiServers.exchange(until: { apiServers.outstanding == 0 && apiServers.missingEvents == 0 })
        collect()
        result.stolenMilliseconds = IdleMachineWaiter.stolenMilliseconds - stolen
        return result
    }

    /// Waits for up to half a minute, so that work which is left from the preload is not charged to the load.
    private func waitUntilIdle(pids: [Int32]) {
        for _ in 0..<30 where !pids.isEmpty {
            var usage = ProcessUsage(pids: pids)
            sleep(1)
            usage.update()
            if usage.cpuSeconds < 0.1 && usage.diskBytes < 1e6 { return }
        }
    }

    private func offer(from begin: UInt64, until end: UInt64, submitted: inout [Int]) {
        while true {
            let now = monotonic()
            for resource in KubernetesResource.allCases {
                let interval = 1e9 / model.rate(of: resource)
                while case let due = begin + UInt64(Double(submitted[resource.rawValue]) * interval), due < min(now, end) {
                    var write = model.write(submitted[resource.rawValue], of: resource)
                    write.due = due
                    apiServers.submit(write)
                    apiServers.statistics.generatorDelay.add(now - due)
                    submitted[resource.rawValue] += 1
                }
            }
            let hasMore = apiServers.exchange(waitMilliseconds: 0)
            if now >= end { return }
            let elapsed = monotonic() - now
            if !hasMore && elapsed < Self.tickNanoseconds { usleep(UInt32((Self.tickNanoseconds - elapsed) / 1000)) }
        }
    }

    private func isHopeless(_ result: WorkloadResult, plannedWrites: Int) -> Bool {
        let statistics = result.statistics
        let overdue = max(0, result.unanswered - Int(model.rate * WorkloadResult.writeMillisecondsMax / 1000))
        let slowWrites = statistics.writes.count(aboveMilliseconds: WorkloadResult.writeMillisecondsMax) + overdue
        let slowEvents = statistics.watchLag.count(aboveMilliseconds: WorkloadResult.watchLagMillisecondsMax)
        return statistics.failed + statistics.canceledWatches > 0 || max(slowWrites, slowEvents / APIServers.count) > plannedWrites / 100
    }

    private func printProgress(_ statistics: WorkloadStatistics, from start: WorkloadResult, to end: WorkloadResult) {
        func rate(_ total: (WorkloadResult) -> Double) -> Double { (total(end) - total(start)) / (end.seconds - start.seconds) }
        func p99(_ histogram: DurationHistogram) -> String { fixed(histogram.milliseconds(0.99), 1) }
        printNow(
            """
              \(fixed(end.seconds, 0)) s: \(fixed(rate { Double($0.statistics.writes.count) }, 0))/s, \(statistics.writes.summary); \
            p99 of leases \(p99(statistics.leaseWrites)), watches \(p99(statistics.watchLag)), \
            generator \(p99(statistics.generatorDelay)); \
            \(statistics.failed) failed, \(end.unanswered) open; cores \(fixed(rate(\.servers.cpuSeconds), 2)) + \
            \(fixed(rate(\.generator.cpuSeconds), 2)), \(fixed(end.servers.anonymousMebibytes, 0)) MiB, \
            disk \(fixed(rate(\.servers.diskBytes) / 1e6, 0)) MB/s\(statistics.compactions > 0 ? ", compaction" : "")
            """)
    }
}

/// While it exists, SIGINT and SIGTERM are recorded instead of ending the process. The unsafe calls only borrow its signal set.
private final class InterruptionDetector {
    private var signals = sigset_t()
    private var hasSignal = false

    init() {
        for signal in [SIGINT, SIGTERM] { unsafe sigaddset(&signals, signal) }
        unsafe sigprocmask(SIG_BLOCK, &signals, nil)
    }

    deinit { unsafe sigprocmask(SIG_UNBLOCK, &signals, nil) }

    var isInterrupted: Bool {
        var timeout = timespec()
        if unsafe sigtimedwait(&signals, nil, &timeout) > 0 { hasSignal = true }
        return hasSignal
    }
}

/// Prints a line without buffering, even into a file or a pipe.
func printNow(_ line: String) {
    print(line)
    fflush(nil)
}
