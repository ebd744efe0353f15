// Measures the network stack alone: a unary echo, compared with etcd's cheapest call, a serializable Range. The independent load generator
// h2load drives both, over cleartext and over TLS.

import Glibc
import Primitives
import Protobuf
import TestSupport

final class EchoBench {
    private let options: BenchOptions
    private let etcd: String
    private let directory: String
    private let report: BenchReport

    init(options: BenchOptions, etcd: String, directory: String, report: BenchReport) {
        self.options = options
        self.etcd = etcd
        self.directory = directory
        self.report = report
    }

    func run() {
        let files = BenchCertificates(in: directory)
        let server = MeasuredServer(
            name: "etcd", program: etcd, extra: ["--log-level", "error"], port: options.port + 10, directory: directory + "/echo",
            tls: files.flags(asksClients: false))
        server.start()
        defer { server.stop() }
        let key = Array("bench/echo".utf8)
        let put = PutRequest(key: key, value: key).encoded()
        UnaryLoad(.init(connections: 1, streams: 1, calls: 1), LoadMethod("/etcdserverpb.KV/Put"), put).run(port: server.port)
        let message = RangeRequest(key: key, serializable: true).encoded()
        // Starts this executable again as a separate process.
        guard let program = CommandLine.arguments.first.map({ $0.contains("/") ? $0 : "/proc/self/exe" }) else { return }
        for (one, target) in [(BenchCase.echo, 6.0), (BenchCase.echoTLS, 4.0)] where options.wants(one) {
            let isTLS = one == .echoTLS
            let echo = MeasuredProcess(program, ["serve-echo"] + (isTLS ? [files.certificate, files.key] : []))
            guard let port = Int(echo.readLine().dropFirst("port ".count)) else { fail("the echo server does not start") }
            defer { echo.stop() }
            var (ours, theirs) = (LoadResult(), LoadResult())
            let scheme = isTLS ? "https" : "http"
            for _ in 0..<options.rounds {
                ours.merge(load({ echo.cpuSeconds }, "\(scheme)://127.0.0.1:\(port)/echo.Echo/Unary", message))
                let url = "\(scheme)://127.0.0.1:\(server.port + (isTLS ? 2 : 0))/etcdserverpb.KV/Range"
                theirs.merge(load({ server.cpuSeconds }, url, message))
            }
            report.add(
                "echo, h2load 16 connections x 64\(isTLS ? ", TLS" : "") (etcd: serializable range)",
                [
                    ComparisonRow(
                        name: "throughput", unit: "1/s", ours: ours.rate, theirs: theirs.rate, isBetterHigh: true, target: target),
                    ComparisonRow(
                        name: "server CPU per 100,000", unit: "s", ours: ours.cpuPer100k, theirs: theirs.cpuPer100k, target: target),
                ])
        }
    }

    private func load(_ cpu: () -> Double, _ url: String, _ message: [UInt8]) -> LoadResult {
        let before = cpu()
        var outcome = H2Load(seconds: options.seconds, directory: directory).run(url, message)
        outcome.cpu = cpu() - before
        return outcome
    }
}
