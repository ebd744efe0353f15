// Process metrics from the kernel. They are read at scrape time on the thread that also serves clients, so long files are searched as
// bytes: splitting them into characters takes ten times as long.

import Glibc
import Linux

package enum ProcessMetrics {
    package static func declare(in registry: MetricsRegistry) {
        registry.read("process_cpu_seconds_total", "Total user and system CPU time spent in seconds", type: "counter") {
            one(cpuSeconds())
        }
        registry.read("process_open_fds", "Number of open file descriptors") { one(openDescriptors().map(Double.init)) }
        registry.read("process_max_fds", "Maximum number of open file descriptors") { one(limit(RLIMIT_NOFILE)) }
        registry.read("process_virtual_memory_bytes", "Virtual memory size in bytes") { one(bytes(.virtual)) }
        registry.read("process_resident_memory_bytes", "Resident memory size in bytes") { one(bytes(.resident)) }
        registry.read("process_virtual_memory_max_bytes", "Maximum amount of virtual memory available in bytes") {
            one(limit(RLIMIT_AS))
        }
        registry.read("process_start_time_seconds", "Start time of the process since unix epoch in seconds") {
            one(startTime)
        }
        for (name, what, field) in [("receive", "received", "InOctets"), ("transmit", "sent", "OutOctets")] {
            registry.read(
                "process_network_\(name)_bytes_total", "Bytes \(what) over IP in this network namespace", type: "counter"
            ) { one(networkCount(field)) }
        }
        registry.read("os_fd_used", "Count of used file descriptors") { one(openDescriptors().map(Double.init)) }
        registry.read("os_fd_limit", "The file descriptor limit") { one(limit(RLIMIT_NOFILE)) }
        registry.read("go_threads", "Number of OS threads of the process") { one(threads()) }
        registry.read(replacedLibraries, "Loaded libraries that were replaced on disk after this process started") {
            one(Double(countReplaced(CurrentProcess.text("/proc/self/maps"))))
        }
    }

    /// The name of the metric that counts replaced libraries. The agent reads it, because an upgraded library takes effect only after a
    /// restart.
    package static let replacedLibraries = "covey_replaced_libraries"

    /// The number of mapped executables and libraries that were deleted, typically by a package upgrade.
    package static func countReplaced(_ maps: String) -> Int {
        var names: Set<Substring> = []
        for bytes in maps.utf8.split(separator: 0x0a) where bytes.last == UInt8(ascii: ")") {
            let line = Substring(bytes)
            guard line.hasSuffix(" (deleted)"), let path = line.firstIndex(of: "/"),
                line.split(separator: " ", maxSplits: 2).dropFirst().first?.contains("x") == true
            else { continue }
            names.insert(line[path...])
        }
        return names.count
    }

    private static func one(_ value: Double?) -> [MetricsRegistry.Sample] { value.map { [.init($0)] } ?? [] }

    private static func bytes(_ memory: CurrentProcess.MemoryKind) -> Double? { CurrentProcess.bytes(memory).map(Double.init) }

    private static func cpuSeconds() -> Double? {
        // The constant RUSAGE_SELF, which is 0, is imported with the wrong type.
        var usage = rusage()
        guard unsafe getrusage(Int32(0), &usage) == 0 else { return nil }
        func seconds(_ time: timeval) -> Double { Double(time.tv_sec) + Double(time.tv_usec) / 1e6 }
        return seconds(usage.ru_utime) + seconds(usage.ru_stime)
    }

    package static func openDescriptors() -> Int? {
        let names = bestEffort { try FileSystem.names(in: "/proc/self/fd") } ?? []
        // Do not count the descriptor that was opened to list the directory.
        return names.isEmpty ? nil : names.count - 1
    }

    private static func limit(_ resource: __rlimit_resource) -> Double? {
        var limits = rlimit()
        guard unsafe getrlimit(Int32(resource.rawValue), &limits) == 0 else { return nil }
        return limits.rlim_cur == rlim_t.max ? 0x1p64 : Double(limits.rlim_cur)
    }

    /// Reads a network counter from /proc, where each line of counter names is followed by a line of their values.
    private static func networkCount(_ name: String) -> Double? {
        let all = CurrentProcess.text("/proc/self/net/netstat").utf8.split(separator: 0x0a)
        let lines = all.filter { $0.starts(with: "IpExt:".utf8) }.map { Substring($0) }
        guard lines.count == 2, let place = lines[0].split(separator: " ").firstIndex(of: name[...]) else { return nil }
        let numbers = lines[1].split(separator: " ")
        return numbers.count > place ? Double(numbers[place]) : nil
    }

    /// Reads a numeric field of /proc/self/stat. Fields are counted after the command name, which may contain spaces and parentheses.
    private static func stat(_ field: Int) -> Double? {
        let text = CurrentProcess.text("/proc/self/stat")
        guard let end = text.lastIndex(of: ")") else { return nil }
        let words = text[text.index(after: end)...].split(separator: " ")
        return words.count > field ? Double(words[field]) : nil
    }

    private static func threads() -> Double? { stat(17) }

    private static let startTime: Double? = {
        let boot = CurrentProcess.text("/proc/stat").split(separator: "\n").first { $0.hasPrefix("btime ") }
        guard let boot, let since = Double(boot.dropFirst(6)), let ticks = stat(19) else { return nil }
        return since + ticks / Double(sysconf(Int32(_SC_CLK_TCK)))
    }()
}
