// Measures how long a disk takes to sync a log entry. It has its own thread and a time limit, so a disk that hangs does not stop the agent.

import AgentProtocol
import Glibc
import IO
import Linux
import Primitives

package final class DiskSpeedTest: Sendable {
    package struct Outcome: Sendable {
        /// The 99th percentile in nanoseconds; 0 if the test has failed.
        var syncTime: UInt64 = 0
        var check: AgentPB.Check

        static func readOnly(_ directory: String) -> Outcome { unwritable("\(directory) is mounted read-only") }

        fileprivate static func unwritable(_ evidence: String) -> Outcome {
            Outcome(check: AgentPB.Check(name: "disk.writable", verdict: .fail, evidence: evidence))
        }
    }

    /// A slow disk gets fewer syncs, so that a test and one that it has waited for end within the time limit.
    private static let measuringNanoseconds: UInt64 = 5_000_000_000
    private static let timeLimit = Duration.seconds(20)

    private let environment: HostEnvironment
    /// All tests use the same file name.
    private let file = Mutex(())
    /// When the test that has the file began.
    private let began = Mutex<UInt64?>(nil)

    package init(_ environment: HostEnvironment) { self.environment = environment }

    package func run(in directory: String) async -> Outcome {
        let hanging = Outcome.unwritable("a write to \(directory) hangs: the disk is dead, or its file system is frozen")
        // Further threads would only pile up behind the one that hangs.
        if let since = began.withLock({ $0 }), environment.runtime.monotonic - since > Self.timeLimit.nanoseconds { return hanging }
        return await environment.runtime.offload(for: Self.timeLimit) { [self] in file.withLock { _ in measure(directory) } } ?? hanging
    }

    /// Writes a hundred records. Elections depend on the slowest of them.
    private func measure(_ directory: String) -> Outcome {
        let disk = environment.disk
        let start = environment.runtime.monotonic
        began.withLock { $0 = start }
        defer { began.withLock { $0 = nil } }
        let path = "\(directory)/.covey-disk-check"
        var times: [UInt64] = []
        do throws(SystemError) {
            // The directory's owner might want root to write to another file, so an existing link is replaced and never followed.
            try disk.write([], to: path, mode: 0o600)
            defer { bestEffort { try disk.remove(path) } }
            let record = [UInt8](repeating: 0x5a, count: 2300)
            repeat {
                let before = environment.runtime.monotonic
                try disk.apply(.append(path, record))
                try disk.apply(.sync(path))
                times.append(environment.runtime.monotonic - before)
            } while times.count < 100 && environment.runtime.monotonic - start < Self.measuringNanoseconds
        } catch { return error.code == EROFS ? .readOnly(directory) : .unwritable("\(error)") }

        times.sort()
        let p99 = times[min(98, times.count - 1)]
        let evidence = "p99 \(p99 / 1_000_000).\(p99 / 100_000 % 10) ms, worst \(times[times.count - 1] / 1_000_000) ms in \(directory)"
        let verdict: AgentPB.Check.Verdict = p99 > 25_000_000 ? .fail : p99 > 10_000_000 ? .warn : .pass
        let remedy = verdict == .pass ? "" : "fsync p99 should be at most 10 ms: use a faster or dedicated disk"
        return Outcome(syncTime: p99, check: AgentPB.Check(name: "disk.fdatasync", verdict: verdict, evidence: evidence, remedy: remedy))
    }
}
