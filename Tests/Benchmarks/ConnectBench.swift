// Measures how ten thousand new TLS connections within ten seconds affect an existing client that puts at a steady rate. If a server cannot
// accept them that fast, the connection phase and the measured puts last longer.

import Linux
import Primitives
import Protobuf
import TLS

struct ConnectBench {
    let options: BenchOptions
    let etcd: String
    let directory: String
    let report: BenchReport

    func run() {
        let certificates = BenchCertificates(in: directory)
        for one in BenchCase.ofConnecting where options.wants(one) {
            let isCertified = one == .connectMTLS
            let flags = certificates.flags(asksClients: isCertified)
            let servers = [
                MeasuredServer(
                    name: "covey", program: options.covey, extra: ["server"], port: options.port, directory: directory + "/covey-\(one)",
                    tls: flags),
                MeasuredServer(
                    name: "etcd", program: etcd, extra: ["--log-level", "error"], port: options.port + 5,
                    directory: directory + "/etcd-\(one)",
                    tls: flags),
            ]
            for server in servers { server.start() }
            var results = [ConnectLoad.Result(), ConnectLoad.Result()]
            for _ in 0..<options.rounds {
                for (i, server) in servers.enumerated() {
                    // Closing connections costs time and frees memory, so each round uses a new process.
                    server.stop()
                    server.start()
                    ConnectLoad(puts: [server.port], tls: server.port + 2, certificates, quietSeconds: options.seconds)
                        .run(into: &results[i], cpu: { server.cpuSeconds }, memory: { server.mebibytes("VmRSS") })
                }
            }
            for server in servers { server.stop() }
            report.add(
                "10,000 new TLS connections offered in ten seconds" + (isCertified ? ", clients have certificates" : ""),
                ConnectLoad.figures(&results, report))
        }
    }
}

/// Ten thousand new connections to one server or cluster, beside a steady load of puts.
struct ConnectLoad {
    struct Result {
        var rates: [Double] = []
        var latencies = Latencies()
        var quietPuts = Latencies()
        var puts = Latencies()
        var failedPuts = 0
        var cpu = 0.0
        var memory = 0.0
        var served = 0
        var unserved = 0
        /// The first connection failure.
        var failure: String?
    }

    static let count = 10_000
    private static let seconds = 10.0
    private static let putsPerSecond = 500.0

    private let ports: [Int]
    private let tls: Int
    private let certificates: BenchCertificates
    private let quietSeconds: Double

    /// `puts`: the cleartext ports for puts. `tls`: the port for the new connections.
    init(puts ports: [Int], tls: Int, _ certificates: BenchCertificates, quietSeconds: Double) {
        self.ports = ports
        self.tls = tls
        self.certificates = certificates
        self.quietSeconds = quietSeconds
    }

    func run(into result: inout Result, cpu: () -> Double, memory: () -> Double) {
        var failed = 0
        result.quietPuts.add(puts(quietSeconds, &failed) { false })
        let before = (cpu: cpu(), memory: memory())
        let newcomers = ConnectingClients(ConnectLoad.count, within: ConnectLoad.seconds, port: tls, certificates.clients())
        result.puts.add(puts(ConnectLoad.seconds, &failed) { newcomers.outcome == nil })
        result.failedPuts += failed
        result.cpu += cpu() - before.cpu
        result.memory = max(result.memory, memory() - before.memory)
        guard let outcome = newcomers.outcome else { fail("the puts ended before the last connection was made") }
        newcomers.disconnect()
        result.unserved += ConnectLoad.count - outcome.served
        result.failure = result.failure ?? outcome.failure
        result.served += outcome.served
        result.rates.append(Double(outcome.served) / outcome.seconds)
        result.latencies.add(outcome.latencies)
    }

    private func puts(_ seconds: Double, _ failed: inout Int, shouldContinue: @escaping () -> Bool) -> Latencies {
        let message = PutRequest(key: Array("bench/hot".utf8), value: [UInt8](repeating: 0x78, count: 256)).encoded()
        let load = UnaryLoad(
            .init(connections: 4, seconds: seconds, offered: ConnectLoad.putsPerSecond), LoadMethod("/etcdserverpb.KV/Put"), message)
        load.keepsRunning = shouldContinue
        load.run(ports: ports)
        failed += load.failed
        return load.latencies
    }

    /// `results`: Covey's, then etcd's.
    static func figures(_ results: inout [Result], _ report: BenchReport) -> [ComparisonRow] {
        if let reason = results[0].failure { fail("covey: \(results[0].unserved) new connections failed: \(reason)") }
        // If etcd loses its leader under this load, that is a result and not an error.
        if let reason = results[1].failure { report.note("etcd did not serve \(results[1].unserved) new connections: \(reason)") }
        func figure(_ name: String, _ unit: String, limit: Double? = nil, _ value: (inout Result) -> Double) -> ComparisonRow {
            ComparisonRow(name: name, unit: unit, ours: value(&results[0]), theirs: value(&results[1]), limit: limit)
        }
        return [
            ComparisonRow(
                name: "connections made and served", unit: "1/s", ours: results[0].rates.max() ?? 0, theirs: results[1].rates.max() ?? 0,
                isBetterHigh: true),
            figure("first packet to first response, p50", "us") { $0.latencies.percentile(0.5) },
            figure("first packet to first response, p99", "us") { $0.latencies.percentile(0.99) },
            figure("p99 of puts without new connections", "us") { $0.quietPuts.percentile(0.99) },
            figure("p99 of puts meanwhile", "us", limit: 50_000) { $0.puts.percentile(0.99) },
            figure("puts that failed", "", limit: 0) { Double($0.failedPuts) },
            figure("server CPU per 1,000", "s") { $0.cpu * 1000 / Double(max(1, $0.served)) },
            figure("memory per connection", "KiB") { $0.memory * 1024 / Double(count) },
        ]
    }
}
