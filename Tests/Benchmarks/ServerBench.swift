// Compares the whole server with a real etcd. Both run at the same time, and each case alternates between them, so that other load on the
// machine affects both. Throughput is that of the best round; CPU time is the server process's own, over all rounds; percentiles cover all
// rounds. On a shared machine, trust the CPU time.

import Glibc
import Linux
import Primitives
import TestSupport

struct BenchOptions {
    var rounds = 3
    var seconds = 2.0
    var keys = 1_000_000
    var keysInLargeStore = 10_000_000
    /// Below the kernel's ephemeral port range.
    var port = 23_100
    var covey = ExternalTools.root + "/.build/release/covey"
    var etcd = ExternalTools.etcd35.map { $0 + "/etcd" }
    /// Only generate load, against a server that is already running.
    var attached = false
    var calls: Int?
    var cases: [String] = []

    static let usage = """
        usage: covey-bench [--rounds N] [--seconds N] [--keys N] [--port N] [--covey BINARY] [--etcd BINARY] [CASE...]
               covey-bench --attach PORT [--calls N] ... CASE: only the load, for a server under a profiler
               covey-bench mvcc [KEYS] | state [ENTRIES] | storage [DIRECTORY] | kubernetes [--help]
        A case is one of: \(BenchCase.allCases.map(\.rawValue).joined(separator: " "))
        or a prefix of several ("put", "range"); none means all but \(BenchCase.largeStore.rawValue), which takes a quarter of
        an hour. Ports N to N + 33 must be free.
        """

    init?(_ arguments: [String]) {
        var rest = arguments[...]
        func number<Value: LosslessStringConvertible>(_ value: inout Value) -> Bool {
            guard let text = rest.popFirst(), let parsed = Value(text) else { return false }
            value = parsed
            return true
        }
        while let argument = rest.popFirst() {
            switch argument {
            case "--rounds": guard number(&rounds), rounds > 0 else { return nil }
            case "--seconds": guard number(&seconds), seconds > 0 else { return nil }
            case "--keys":
                guard number(&keys), keys > 0 else { return nil }
                keysInLargeStore = keys
            case "--port": guard number(&port) else { return nil }
            case "--attach":
                guard number(&port) else { return nil }
                attached = true
            case "--calls":
                var count = 0
                guard number(&count) else { return nil }
                calls = count
            case "--covey": guard number(&covey) else { return nil }
            case "--etcd":
                guard let program = rest.popFirst() else { return nil }
                etcd = program
            default:
                guard BenchCase.allCases.contains(where: { $0.matches(by: argument) }) else { return nil }
                cases.append(argument)
            }
        }
    }

    func wants(_ one: BenchCase) -> Bool {
        // With --attach, case names must match exactly, so that a profile covers one case.
        attached
            ? cases.contains(one.rawValue)
            : cases.isEmpty ? !BenchCase.onlyByName.contains(one) : cases.contains { one.matches(by: $0) }
    }
}

/// The cases, in the order in which they run.
enum BenchCase: String, CaseIterable {
    case echo, echoTLS = "echo-tls", idle
    case put, putBackup = "put-backup", putOne = "put-one", range, rangeSerializable = "range-serializable", rangeOne = "range-one"
    case range1000 = "range-1000", lists, deleted = "mass-delete", txn, watch, watchPrint = "watch-print"
    case watchScale = "watch-scale", keepAlive = "keepalive", putRandom = "put-random", million
    case connect = "connect", connectMTLS = "connect-mtls"
    case largeStore = "large-store"
    case clusterPut = "cluster-put", clusterRead = "cluster-read", clusterOffered = "cluster-fixed-rate"
    case clusterConnect = "cluster-connect", clusterRecover = "cluster-recover"

    static let onlyByName: [BenchCase] = [.largeStore]
    static let ofTheNetwork: [BenchCase] = [.echo, .echoTLS]
    static let ofConnecting: [BenchCase] = [.connect, .connectMTLS]
    static let ofClusters: [BenchCase] = [.clusterPut, .clusterRead, .clusterOffered, .clusterConnect, .clusterRecover]
    static let ofOneMember = allCases.filter { !(ofTheNetwork + ofConnecting + ofClusters).contains($0) }

    /// Whether `name` is the name of this case, or a prefix of it.
    func matches(by name: String) -> Bool { rawValue == name || rawValue.hasPrefix(name + "-") }
}

enum ServerBench {
    static func run(_ arguments: [String]) {
        guard let options = BenchOptions(arguments) else {
            print(BenchOptions.usage)
            exit(2)
        }
        if options.attached {
            let server = MeasuredServer(name: "", program: "", extra: [], port: options.port, directory: "/var/tmp/covey-bench")
            let directory = temporaryDirectory()
            defer { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }
            return ServerCases(options: options, covey: server, etcd: nil, report: BenchReport(etcd: "-"), directory: directory).run()
        }
        guard let etcd = options.etcd, let version = version(of: etcd), unsafe access(options.covey, X_OK) == 0 else {
            print("covey-bench: needs \(options.covey) and \(options.etcd ?? "an etcd") to compare with; `make bench` makes its own")
            exit(1)
        }
        // For ten thousand connections. The servers inherit it.
        FileDescriptorLimit.raise()
        // Most etcd clients are written in Go and offer X25519 first, as OpenSSL does by default. The machine's OpenSSL configuration may
        // prefer a key exchange that is ten times slower, which would dominate the measurement.
        unsafe setenv("OPENSSL_CONF", "/dev/null", 0)
        let report = BenchReport(etcd: "etcd " + version)
        let directory = temporaryDirectory()
        defer { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }
        if BenchCase.ofTheNetwork.contains(where: options.wants) {
            EchoBench(options: options, etcd: etcd, directory: directory, report: report).run()
        }
        if BenchCase.ofOneMember.contains(where: options.wants) {
            let covey = MeasuredServer(
                name: "covey", program: options.covey, extra: ["server"], port: options.port, directory: directory + "/covey")
            let other = MeasuredServer(
                name: "etcd", program: etcd, extra: ["--log-level", "error"], port: options.port + 5, directory: directory + "/etcd")
            covey.start()
            other.start()
            ServerCases(options: options, covey: covey, etcd: other, report: report, directory: directory).run()
            covey.stop()
            other.stop()
        }
        if BenchCase.ofConnecting.contains(where: options.wants) {
            ConnectBench(options: options, etcd: etcd, directory: directory, report: report).run()
        }
        if BenchCase.ofClusters.contains(where: options.wants) {
            ClusterBench(options: options, etcd: etcd, directory: directory, report: report).run()
        }
    }

    /// Parses "etcd Version: 3.5.1". Nil if the path is not an etcd binary.
    static func version(of etcd: String) -> String? {
        guard unsafe access(etcd, X_OK) == 0 else { return nil }
        let lines = Subprocess.run(etcd, ["--version"]).output.split(separator: "\n")
        return lines.first { $0.hasPrefix("etcd Version:") }?.split(separator: " ").last.map(String.init)
    }

    static func temporaryDirectory() -> String {
        var template = Array("/var/tmp/covey-bench.XXXXXX".utf8CString)
        guard unsafe mkdtemp(&template) != nil else { fail("mkdtemp: errno \(errno)") }
        return String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }
}
