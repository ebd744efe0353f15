// A server process under measurement: Covey, etcd or the echo server, with its data on the same disk. The kernel reports its CPU
// time and memory.

import Glibc
import Linux
import Primitives
import TestSupport

/// Aborts the run and kills all processes under test.
func fail(_ reason: String) -> Never {
    print("covey-bench: \(reason)")
    fflush(nil)
    MeasuredProcess.running.withLock { for pid in $0 { kill(pid, SIGKILL) } }
    exit(1)
}

/// A child process. Its standard input is a pipe from this process, so it can detect when this process exits.
final class MeasuredProcess {
    static let running = Mutex<[pid_t]>([])

    let pid: pid_t
    private let input: Int32
    private let output: Int32

    /// The output goes to a file, or can be read with `readLine`.
    init(_ program: String, _ arguments: [String], printingInto file: String? = nil) {
        var actions = unsafe posix_spawn_file_actions_t()
        unsafe posix_spawn_file_actions_init(&actions)
        defer { unsafe posix_spawn_file_actions_destroy(&actions) }
        var (toChild, fromChild) = ([Int32](repeating: 0, count: 2), [Int32](repeating: 0, count: 2))
        guard unsafe pipe(&toChild) == 0, unsafe pipe(&fromChild) == 0 else { fail("pipe: errno \(errno)") }
        for descriptor in [toChild[1], fromChild[0]] { _ = fcntl(descriptor, F_SETFD, FD_CLOEXEC) }
        unsafe posix_spawn_file_actions_adddup2(&actions, toChild[0], 0)
        if let file {
            unsafe posix_spawn_file_actions_addopen(&actions, 1, file, O_WRONLY | O_CREAT | O_TRUNC, 0o600)
        } else {
            unsafe posix_spawn_file_actions_adddup2(&actions, fromChild[1], 1)
        }
        unsafe posix_spawn_file_actions_addopen(&actions, 2, "/dev/null", O_WRONLY, 0)
        for descriptor in [toChild[0], fromChild[1]] { unsafe posix_spawn_file_actions_addclose(&actions, descriptor) }
        var argv = unsafe ([program] + arguments).map { unsafe strdup($0) } + [nil]
        defer { for i in unsafe argv.indices { unsafe free(argv[i]) } }
        var pid: pid_t = 0
        let result = unsafe posix_spawn(&pid, program, &actions, nil, &argv, environ)
        guard result == 0 else { fail("\(program) cannot start: errno \(result)") }
        close(toChild[0])
        close(fromChild[1])
        self.pid = pid
        let started = pid
        Self.running.withLock { $0.append(started) }
        input = toChild[1]
        output = fromChild[0]
    }

    /// Returns the next line that the process writes.
    func readLine() -> String {
        var bytes = [UInt8](repeating: 0, count: 256)
        let count = unsafe read(output, &bytes, bytes.count)
        return String(decoding: bytes.prefix(max(0, count)).prefix { $0 != 0x0a }, as: UTF8.self)
    }

    func stop(_ signal: Int32 = SIGTERM) {
        kill(pid, signal)
        close(input)
        close(output)
        var status: Int32 = 0
        while unsafe waitpid(pid, &status, 0) < 0 && errno == EINTR {}
        Self.running.withLock { $0.removeAll { $0 == pid } }
    }

    var hasEnded: Bool {
        var status: Int32 = 0
        return unsafe waitpid(pid, &status, WNOHANG) != 0
    }

    /// User and system time, in seconds, of all threads.
    var cpuSeconds: Double { Self.cpuSeconds(of: pid) }

    static func cpuSeconds(of pid: pid_t) -> Double {
        let fields = contents("/proc/\(pid)/stat").drop { $0 != ")" }.split(separator: " ")
        guard fields.count > 13, let user = Double(fields[12]), let system = Double(fields[13]) else { return 0 }
        return (user + system) / Double(sysconf(Int32(_SC_CLK_TCK)))
    }

    /// A field of /proc/PID/status, in MiB.
    func mebibytes(_ field: String) -> Double { (Self.field(field, in: "/proc/\(pid)/status") ?? 0) / 1024 }

    /// The number in the line "NAME: NUMBER" of a file in /proc.
    static func field(_ name: String, in path: String) -> Double? {
        let line = contents(path).split(separator: "\n").first { $0.hasPrefix(name + ":") }
        return line.flatMap { Double($0.split { $0 == " " || $0 == "\t" }[1]) }
    }
}

/// Reads up to 64 KiB of a file, typically in /proc.
func contents(_ path: String) -> String {
    let descriptor = unsafe open(path, O_RDONLY)
    guard descriptor >= 0 else { return "" }
    defer { close(descriptor) }
    var bytes = [UInt8](repeating: 0, count: 65536)
    let count = unsafe read(descriptor, &bytes, bytes.count)
    return String(decoding: bytes.prefix(max(0, count)), as: UTF8.self)
}

/// A member, alone or in a cluster.
final class MeasuredServer {
    let name: String
    let port: Int
    let directory: String
    private let program: String
    private let extra: [String]
    private let tlsPort: Int?
    private let member: String
    /// `--initial-cluster`; nil for a cluster of one.
    private let cluster: String?
    private var process: MeasuredProcess?

    /// Uses two consecutive ports, and a third for TLS if `tls` has the certificate flags.
    init(
        name: String, program: String, extra: [String], port: Int, directory: String, tls: [String]? = nil, member: String = "n1",
        cluster: String? = nil
    ) {
        self.member = member
        self.cluster = cluster
        self.name = name
        self.program = program
        self.extra = extra + (tls ?? [])
        self.port = port
        self.directory = directory
        tlsPort = tls == nil ? nil : port + 2
    }

    /// Starts the process. Returns the seconds until it has served a linearizable read.
    @discardableResult
    func start() -> Double {
        let begin = monotonic()
        launch()
        awaitResponse(since: begin)
        return Double(monotonic() - begin) / 1e9
    }

    func launch() {
        let (client, peer) = ("http://127.0.0.1:\(port)", "http://127.0.0.1:\(port + 1)")
        let listen = tlsPort.map { "\(client),https://127.0.0.1:\($0)" } ?? client
        if UnaryLoad.isResponding(port: port) { fail("port \(port) is in use; --port chooses others") }
        let process = MeasuredProcess(
            program,
            extra + [
                "--name", member, "--data-dir", directory, "--listen-client-urls", listen, "--advertise-client-urls", client,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", cluster ?? "\(member)=\(peer)",
                "--quota-backend-bytes", "34359738368",
            ])
        self.process = process
    }

    func awaitResponse(since begin: UInt64) {
        guard let process else { return }
        while !UnaryLoad.isResponding(port: port) {
            if process.hasEnded { fail("\(name) ended instead of serving port \(port)") }
            if monotonic() - begin > 600_000_000_000 { fail("\(name) does not respond") }
            usleep(1_000)
        }
        if process.hasEnded { fail("\(name) ended; port \(port + 1) may be in use, --port chooses others") }
    }

    func stop(_ signal: Int32 = SIGTERM) {
        process?.stop(signal)
        process = nil
    }

    func removeData() { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }

    /// Restarts with an empty data directory. Earlier cases wrote as much as they could, which would penalize the faster server.
    func startEmpty() {
        stop()
        removeData()
        start()
    }

    /// The cumulative histogram of the member's loop iteration times, in seconds. Empty for etcd.
    var iterationHistogram: [(bound: Double, count: Int)] {
        let page = Subprocess.run("/usr/bin/curl", ["-sS", "--noproxy", "*", "http://127.0.0.1:\(port)/metrics"])
        if page.status != 0 { fail("\(name) has no metrics: \(page.output)") }
        return page.output.split(separator: "\n").filter { $0.hasPrefix("covey_loop_iteration_duration_seconds_bucket") }.map { line in
            (Double(line.split(separator: "\"")[1]) ?? .infinity, line.split(separator: " ").last.flatMap { Int($0) } ?? 0)
        }
    }

    var pid: pid_t? { process?.pid }
    var cpuSeconds: Double { process?.cpuSeconds ?? 0 }
    func mebibytes(_ field: String) -> Double { process?.mebibytes(field) ?? 0 }
}
