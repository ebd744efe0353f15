// Measures the cost to a member of continuous backup. As on a real host, a separate process encrypts the changes and writes them to a
// directory.

import Backup
import BackupModel
import CoveyClient
import Crypto
import Glibc
import Linux
import Primitives
import Protobuf

enum BackupOverheadBench {
    /// `covey-bench send-changes PORT DIRECTORY`: runs until it is killed, and periodically prints the last revision that is backed up.
    static func run(_ arguments: [String]) {
        guard arguments.count == 2 else { fail("send-changes: expected a port and a directory") }
        let (endpoint, directory) = ("127.0.0.1:\(arguments[0])", arguments[1])
        Task {
            do {
                let client = try Client(ClientConfiguration(endpoints: [endpoint]))
                guard let header = try await client.kv.range(RangeRequest(key: [0], rangeEnd: [0], limit: 1, countOnly: true)).header else {
                    fail("send-changes: no header")
                }
                let timeline = BackupTimeline(cluster: "bench", id: header.clusterId)
                let key = try PrivateKey.generate()
                let template = CertificateTemplate(
                    commonName: "agent:bench", organizations: [], usages: [], isCA: true, now: 0, validitySeconds: 1)
                let credentials = try BackupCredentials(
                    agent: try Certificate.selfSigned(template, key), agentKey: key, trust: BackupTrust(cas: []))
                let settings = ChangeRecorder.Settings(
                    .init(timeline, host: "bench", coveyVersion: ""), recipients: [AgeIdentity.generate().recipient], credentials,
                    everySeconds: 1, endpoint: endpoint)
                let target = BackupTargetThread(TargetSettings(name: "bench", place: .directory(directory)))
                let start = RecoveryPoint(revision: header.revision, moment: BackupTimestamp(seconds: 0))
                let recorder = ChangeRecorder(client, target, settings, ClusterRevisionClock(), after: start)
                Task { await recorder.run() }
                while true {
                    if let problem = recorder.progress.uploadFailure ?? recorder.progress.readFailure { fail("send-changes: \(problem)") }
                    print(recorder.progress.point.revision)
                    fflush(nil)
                    try await Task.sleep(nanoseconds: 100_000_000)
                }
            } catch { fail("send-changes: \(error)") }
        }
        while true { pause() }
    }

    /// The results of puts with and without a backup sender, measured alternately, and the sender's CPU time.
    struct Result {
        var plain = LoadResult()
        var sent = LoadResult()
        var sender = 0.0

        /// The percentage of put throughput lost to the backup.
        var loss: Double { 100 * (1 - sent.rate / plain.rate) }
        var senderPer100k: Double { sent.count == 0 ? 0 : sender * 100_000 / Double(sent.count) }
    }

    /// Runs the load with a backup sender beside it. Returns when the last change is backed up.
    static func measure(_ server: MeasuredServer, into directory: String, _ load: () -> LoadResult) -> (outcome: LoadResult, sender: Double)
    {
        guard unsafe mkdir(directory, 0o700) == 0 || errno == EEXIST else { fail("mkdir \(directory): errno \(errno)") }
        // Under contention the real unit gets a hundredth of a member's CPU time (CPUWeight). Without cgroups, SCHED_IDLE comes closest.
        let words = ["-i", "0", CommandLine.arguments[0], "send-changes", "\(server.port)", directory]
        let sender = MeasuredProcess("/usr/bin/chrt", words)
        // The first line of output shows that the sender is running.
        guard let begin = Int64(sender.readLine()) else { fail("the sender of changes ended") }
        let outcome = load()
        let started = monotonic()
        while (Int64(sender.readLine()) ?? 0) < begin + Int64(outcome.count) {
            if monotonic() - started > 60_000_000_000 { fail("changes are still not backed up a minute after the last put") }
        }
        let used = sender.cpuSeconds
        sender.stop()
        return (outcome, used)
    }
}
