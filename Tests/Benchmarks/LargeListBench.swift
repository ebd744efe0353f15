// Measures lists of 10 to 1,000 MB: the cost per megabyte, the memory they take, and how much they delay another client's puts and
// reads, when they are read at once and in pages.

import Glibc
import Linux
import Primitives
import Protobuf
import TestSupport

struct LargeListBench {
    private let servers: [MeasuredServer]
    private let rounds: Int
    private let seconds: Double
    private let directory: String
    private let report: BenchReport

    private static let megabytes = [10, 50, 100, 300, 1_000]
    private static let range = LoadMethod("/etcdserverpb.KV/Range")
    private static let put = LoadMethod("/etcdserverpb.KV/Put")

    /// `servers`: Covey and the server to compare it with.
    init(_ servers: [MeasuredServer], rounds: Int, seconds: Double, directory: String, report: BenchReport) {
        self.servers = servers
        self.rounds = rounds
        self.seconds = seconds
        self.directory = directory
        self.report = report
    }

    func run() {
        for server in servers {
            server.startEmpty()
            fill(server)
        }
        // Sizes are compared with each other, so each round runs all of them. Background load can only make a list more expensive.
        let rounds = (0..<rounds).map { _ in
            servers.map { server in
                IdleMachineWaiter.wait(report)
                return LargeListBench.megabytes.map { lists(server, $0) }
            }
        }
        var first: [Double] = []
        for (place, size) in LargeListBench.megabytes.enumerated() {
            let results = servers.indices.map { server in
                let all = rounds.map { $0[server][place] }
                return (cpu: all.map(\.cpu).reduce(.infinity, min), memory: all.map(\.memory).reduce(0, max))
            }
            if place == 0 { first = results.map(\.cpu) }
            let growth = zip(results, first).map { $0.cpu / $1 }
            report.add(
                "list of \(size) MB, keys of 1 kB, one after the other",
                [
                    ComparisonRow(name: "server CPU per MB", unit: "ms", ours: results[0].cpu, theirs: results[1].cpu, target: 3),
                    ComparisonRow(name: "CPU per MB relative to 10 MB", unit: "x", ours: growth[0], theirs: growth[1], limit: 1.2),
                    ComparisonRow(name: "memory added", unit: "MiB", ours: results[0].memory, theirs: results[1].memory, limit: 8),
                ])
        }
        let quiet = servers.map { server in
            IdleMachineWaiter.wait(report)
            return LargeListBench.p99(delays(server))
        }
        for (readers, name, what, request, target) in [
            (2, "two list 50 MB again and again", "lists", list(50), 3.0),
            (16, "16 read 50 MB in pages of 500 keys", "pages", middlePage, 8.0),
        ] {
            let rounds = (0..<self.rounds).map { _ in servers.map { delaysBeside(request, readers, $0) } }
            // As in all cases: percentiles of all rounds, and the throughput of the best.
            let beside = servers.indices.map { server in
                var delays = [Latencies(), Latencies()]
                for round in rounds { for call in delays.indices { delays[call].add(round[server].delays[call]) } }
                return (p99: LargeListBench.p99(delays), responses: rounds.map { $0[server].responses }.reduce(0, max))
            }
            var figures: [ComparisonRow] = []
            for (i, call) in ["puts", "reads"].enumerated() {
                figures += [
                    ComparisonRow(name: "p99 of \(call) without that load", unit: "us", ours: quiet[0][i], theirs: quiet[1][i]),
                    ComparisonRow(
                        name: "p99 of \(call) under that load", unit: "us", ours: beside[0].p99[i], theirs: beside[1].p99[i],
                        limit: 2 * quiet[0][i] + 5_000),
                ]
            }
            figures.append(
                ComparisonRow(
                    name: what, unit: "1/s", ours: beside[0].responses, theirs: beside[1].responses, isBetterHigh: true, target: target))
            report.add("put and range of one key, one client, while \(name)", figures)
        }
        for server in servers { server.startEmpty() }
    }

    /// Inserts keys in a fixed scattered order, so that adjacent keys in a response are not adjacent in the store.
    private func fill(_ server: MeasuredServer) {
        let keys = LargeListBench.megabytes.reduce(0, max) * 1000
        let load = UnaryLoad(.init(connections: 16, streams: 64, calls: keys), LargeListBench.put, []) { i, message in
            let key = Array("list/\(100_000_000 + i &* 7_919 % keys)".utf8)
            message = PutRequest(key: key, value: [UInt8](repeating: 0x78, count: 960)).encoded()
        }
        load.run(port: server.port)
        if load.failed > 0 { fail("\(server.name) failed a put") }
    }

    /// The request has no limit: with one, etcd would count all following keys, and a short list would seem more expensive than it is.
    private func list(_ megabytes: Int) -> [UInt8] {
        RangeRequest(key: Array("list/".utf8), rangeEnd: Array("list/\(100_000_000 + megabytes * 1000)".utf8)).encoded()
    }

    /// The middle page of a 50 MB list. The cost of a page can depend on how many keys follow it.
    private var middlePage: [UInt8] {
        RangeRequest(key: Array("list/100025000".utf8), rangeEnd: Array("list/100050000".utf8), limit: 500).encoded()
    }

    /// Returns the CPU milliseconds per megabyte, and the peak increase of anonymous memory.
    private func lists(_ server: MeasuredServer, _ megabytes: Int) -> (cpu: Double, memory: Double) {
        let count = max(1, 300 / megabytes)
        let (before, cpu) = (server.mebibytes("RssAnon"), server.cpuSeconds)
        var most = before
        let load = UnaryLoad(.init(connections: 1, streams: 1, calls: count), LargeListBench.range, list(megabytes))
        load.afterPoll = { most = max(most, server.mebibytes("RssAnon")) }
        load.run(port: server.port)
        if load.failed > 0 { fail("\(server.name) failed a list") }
        return ((server.cpuSeconds - cpu) * 1000 / Double(count * megabytes), most - before)
    }

    private static func p99(_ delays: [Latencies]) -> [Double] {
        delays.map { latencies in
            var latencies = latencies
            return latencies.percentile(0.99)
        }
    }

    /// The latencies of one client's puts, and then of its reads.
    private func delays(_ server: MeasuredServer) -> [Latencies] {
        let key = Array("bench/hot".utf8)
        let put = PutRequest(key: key, value: [UInt8](repeating: 0x78, count: 256)).encoded()
        return [(LargeListBench.put, put), (LargeListBench.range, RangeRequest(key: key).encoded())].map { method, message in
            let load = UnaryLoad(.init(connections: 1, streams: 1, seconds: seconds), method, message)
            load.run(port: server.port)
            if load.failed > 0 { fail("\(server.name) refuses \(method.path)") }
            return load.latencies
        }
    }

    /// Like `delays`, while other clients repeat one request continuously.
    private func delaysBeside(_ request: [UInt8], _ readers: Int, _ server: MeasuredServer) -> (delays: [Latencies], responses: Double) {
        IdleMachineWaiter.wait(report)
        let done = Mutex(0.0)
        let (port, seconds, directory) = (server.port, 2 * seconds + 1, directory)
        let others = BackgroundThread(name: "lists") {
            let outcome = H2Load(connections: readers, streams: 1, seconds: seconds, directory: directory)
                .run("http://127.0.0.1:\(port)/etcdserverpb.KV/Range", request)
            done.withLock { $0 = outcome.rate }
        }
        // Wait until the background load is running.
        usleep(500_000)
        let delays = delays(server)
        others.join()
        return (delays, done.withLock { $0 })
    }
}
