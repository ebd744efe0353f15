// The requests that are measured, case by case.

import Glibc
import Primitives
import Protobuf
import TestSupport

final class ServerCases {
    private let options: BenchOptions
    private let covey: MeasuredServer
    /// Nil when only the load on Covey is measured.
    private let etcd: MeasuredServer?
    private let report: BenchReport
    /// A directory for the load generator's files.
    private let directory: String
    private let value = [UInt8](repeating: 0x78, count: 256)
    private var random = SeededRandom(seed: 1)
    private let hot = Array("bench/hot".utf8)

    private var servers: [MeasuredServer] { [covey] + (etcd.map { [$0] } ?? []) }

    private static func method(_ name: String) -> LoadMethod { LoadMethod("/etcdserverpb.KV/" + name) }

    init(options: BenchOptions, covey: MeasuredServer, etcd: MeasuredServer?, report: BenchReport, directory: String) {
        self.options = options
        self.directory = directory
        self.covey = covey
        self.etcd = etcd
        self.report = report
    }

    func run() {
        for one in BenchCase.allCases where options.wants(one) { run(one) }
    }

    private func run(_ one: BenchCase) {
        switch one {
        case .echo, .echoTLS: break  // run by EchoBench
        case .connect, .connectMTLS: break  // run by ConnectBench
        case .clusterPut, .clusterRead, .clusterOffered, .clusterConnect, .clusterRecover: break  // run by ClusterBench
        case .idle: idle()
        case .put: unary("put, one key, 256 bytes", "Put", hotPut, targets: (5, 3, 7))
        case .putBackup: putSent()
        case .putOne: putOne()
        case .range: unary("range of one key, linearizable", "Range", stored(hotRange), targets: (7, nil, 8))
        case .rangeSerializable:
            let message = stored(RangeRequest(key: hot, serializable: true).encoded())
            unary("range of one key, serializable", "Range", message, targets: (7, nil, 8))
        case .rangeOne: unary("range, one client", "Range", stored(hotRange), connections: 1, streams: 1, targets: (nil, nil, nil))
        case .range1000: rangeOfThousand()
        case .lists:
            guard etcd != nil else { break }
            LargeListBench(servers, rounds: options.rounds, seconds: options.seconds, directory: directory, report: report).run()
        case .deleted: if etcd != nil { MassDeleteBench(servers, report: report).run() }
        case .txn:
            let kinds = (0..<128).map(txn)
            unary("txn, mixed", "Txn", kinds[0], targets: (5, nil, nil)) { i, message in message = kinds[i & 127] }
        case .watch:
            compare("watch, 1 key, 1,000 watchers on 20 connections, events", targets: (5, nil, nil)) {
                WatchLoad(connections: 20, watchers: 50, seconds: self.options.seconds).run($0.port)
            }
        case .watchPrint: watchPrint()
        case .watchScale: WatchScaleBench.measure(covey, etcd, rounds: options.rounds, report)
        case .keepAlive:
            compare("lease keep-alive, 16 streams x 16", targets: (5, nil, nil)) {
                KeepAliveLoad(connections: 16, leases: 16, seconds: self.options.seconds).run($0.port)
            }
        case .putRandom:
            let (template, place) = putTemplate()
            unary("put, random of \(options.keys) keys", "Put", template, targets: (5, 3, 7)) { [self] _, message in
                message.write(Int(random.next() % UInt64(options.keys)), endingAt: place)
            }
        case .million: million()
        case .largeStore:
            if etcd != nil { LargeStoreBench(servers, keys: options.keysInLargeStore, seconds: options.seconds, report: report).run() }
        }
    }

    // MARK: Requests

    private var hotPut: [UInt8] { PutRequest(key: hot, value: value).encoded() }
    private var hotRange: [UInt8] { RangeRequest(key: hot).encoded() }

    /// Puts the key that `message` reads, and returns `message`.
    private func stored(_ message: [UInt8]) -> [UInt8] {
        put([hotPut])
        return message
    }

    private func put(_ messages: [[UInt8]]) {
        for server in servers {
            let load = UnaryLoad(.init(connections: 1, streams: 16, calls: messages.count), Self.method("Put"), messages[0]) {
                $1 = messages[$0]
            }
            load.run(port: server.port)
            if load.failed > 0 { fail("\(server.name) failed a put") }
        }
    }

    /// Returns a put with a 32-byte key, and the offset at which the key ends.
    private func putTemplate() -> (message: [UInt8], place: Int) {
        let key = Array("/registry/pods/default/000000000".utf8)
        let message = PutRequest(key: key, value: value).encoded()
        // Tag and length, then the key.
        return (message, 2 + key.count)
    }

    /// Alternates between compare-and-put and compare-and-read.
    private func txn(_ i: Int) -> [UInt8] {
        let key = Array("bench/txn/\(i % 64)".utf8)
        var request = TxnRequest()
        request.compare = [Compare(result: .greater, target: .version, key: key, targetUnion: .version(-1))]
        request.success =
            i % 2 == 0
            ? [RequestOp(request: .requestPut(PutRequest(key: key, value: value)))]
            : [RequestOp(request: .requestRange(RangeRequest(key: key)))]
        request.failure = [RequestOp(request: .requestRange(RangeRequest(key: key)))]
        return request.encoded()
    }

    // MARK: Cases

    private func idle() {
        guard let etcd else { return }
        report.add(
            "idle",
            [
                ComparisonRow(
                    name: "resident memory", unit: "MiB", ours: covey.mebibytes("VmRSS"), theirs: etcd.mebibytes("VmRSS"), limit: 20),
                ComparisonRow(
                    name: "peak resident memory", unit: "MiB", ours: covey.mebibytes("VmHWM"), theirs: etcd.mebibytes("VmHWM"),
                    limit: 30),
            ])
    }

    private func rangeOfThousand() {
        put((0..<1000).map { PutRequest(key: Array("bench/many/\(1000 + $0)".utf8), value: value).encoded() })
        let many = RangeRequest(key: Array("bench/many/".utf8), rangeEnd: Array("bench/many0".utf8)).encoded()
        // This uses h2load, because our own generator would spend most of its time reading 300 KB responses and dominate the result.
        compare("range of 1,000 keys, h2load (4 connections x 4)", targets: (5, nil, nil)) { server in
            H2Load(connections: 4, streams: 4, seconds: options.seconds, directory: directory)
                .run("http://127.0.0.1:\(server.port)/etcdserverpb.KV/Range", many, timesCalls: true)
        }
    }

    private typealias Targets = (rate: Double?, p99: Double?, cpu: Double?)

    private func unary(
        _ title: String, _ method: String, _ message: [UInt8], connections: Int = 16, streams: Int = 64, targets: Targets,
        _ request: @escaping (Int, inout [UInt8]) -> Void = { _, _ in }
    ) {
        compare("\(title) (\(connections) connections x \(streams))", targets: targets) { server in
            let load = UnaryLoad(
                .init(
                    connections: connections, streams: streams, seconds: self.options.seconds, calls: self.options.calls),
                Self.method(method), message, request)
            load.run(port: server.port)
            if load.failed > 0 { fail("\(server.name): \(load.failed) calls of \(load.completed + load.failed) failed") }
            return LoadResult(rates: [Double(load.completed) / load.seconds], count: load.completed, latencies: load.latencies)
        }
    }

    private func compare(_ title: String, targets: Targets, _ measure: (MeasuredServer) -> LoadResult) {
        var (ours, theirs) = (LoadResult(), LoadResult())
        for _ in 0..<options.rounds {
            ours.merge(measured(covey, measure))
            if let etcd { theirs.merge(measured(etcd, measure)) }
        }
        report.add(title, figures(&ours, &theirs, targets))
    }

    private func measured(_ server: MeasuredServer, _ measure: (MeasuredServer) -> LoadResult) -> LoadResult {
        let cpu = server.cpuSeconds
        var outcome = measure(server)
        outcome.cpu = server.cpuSeconds - cpu
        return outcome
    }

    private func figures(_ ours: inout LoadResult, _ theirs: inout LoadResult, _ targets: Targets) -> [ComparisonRow] {
        [
            ComparisonRow(name: "throughput", unit: "1/s", ours: ours.rate, theirs: theirs.rate, isBetterHigh: true, target: targets.rate),
            ComparisonRow(name: "p50", unit: "us", ours: ours.latencies.percentile(0.5), theirs: theirs.latencies.percentile(0.5)),
            ComparisonRow(
                name: "p99", unit: "us", ours: ours.latencies.percentile(0.99), theirs: theirs.latencies.percentile(0.99),
                target: targets.p99),
            ComparisonRow(
                name: "server CPU per 100,000", unit: "s", ours: ours.cpuPer100k, theirs: theirs.cpuPer100k, target: targets.cpu),
        ]
    }

    /// Measures the cost of sending every change to a backup.
    private func putSent() {
        guard let etcd else { return }
        // Random values, so that they do not compress trivially.
        let digits = Array("0123456789abcdef".utf8)
        let messages = (0..<4096).map { _ in
            PutRequest(key: hot, value: (0..<value.count).map { _ in digits[Int(random.next() & 15)] }).encoded()
        }
        let load = { (server: MeasuredServer) -> LoadResult in
            let load = UnaryLoad(.init(seconds: self.options.seconds), Self.method("Put"), messages[0]) { $1 = messages[$0 & 4095] }
            load.run(port: server.port)
            if load.failed > 0 { fail("\(server.name) failed a put") }
            return LoadResult(rates: [Double(load.completed) / load.seconds], count: load.completed, latencies: load.latencies)
        }
        var results = [BackupOverheadBench.Result(), BackupOverheadBench.Result()]
        for _ in 0..<(options.rounds * 2) {
            for (i, server) in [covey, etcd].enumerated() {
                results[i].plain.merge(measured(server, load))
                var sender = 0.0
                results[i].sent.merge(
                    measured(server) {
                        let (outcome, used) = BackupOverheadBench.measure($0, into: directory + "/sent-\($0.name)") { load(server) }
                        sender = used
                        return outcome
                    })
                results[i].sender += sender
            }
        }
        let (ours, theirs) = (results[0], results[1])
        report.add(
            "put, 256 bytes, every change sent to a backup (16 connections x 64)",
            [
                ComparisonRow(name: "throughput", unit: "1/s", ours: ours.sent.rate, theirs: theirs.sent.rate, isBetterHigh: true),
                ComparisonRow(name: "throughput lost to the backup", unit: "%", ours: ours.loss, theirs: theirs.loss, limit: 5),
                ComparisonRow(name: "server CPU per 100,000", unit: "s", ours: ours.sent.cpuPer100k, theirs: theirs.sent.cpuPer100k),
                ComparisonRow(
                    name: "server CPU per 100,000, no backup", unit: "s", ours: ours.plain.cpuPer100k, theirs: theirs.plain.cpuPer100k),
                ComparisonRow(name: "sender's CPU per 100,000", unit: "s", ours: ours.senderPer100k, theirs: theirs.senderPer100k),
            ])
    }

    /// One put at a time, compared with a bare write and fdatasync. A client that sleeps until its response arrives pays for waking up, as
    /// the server does for the request. A polling client excludes its own wake-up time.
    private func putOne() {
        let disks = RawDiskBaseline.Kind.allCases.map { RawDiskBaseline("\(directory)/bare-\($0)", $0) }
        for polls in [false, true] { putOne(disks, polls: polls) }
    }

    private func putOne(_ disks: [RawDiskBaseline], polls: Bool) {
        var (ours, theirs) = (LoadResult(), LoadResult())
        var bare = disks.map { _ in Latencies() }
        let load = { (server: MeasuredServer) -> LoadResult in
            let load = UnaryLoad(
                .init(
                    connections: 1, streams: 1, seconds: self.options.seconds / 10, calls: self.options.calls, polls: polls),
                Self.method("Put"), self.hotPut)
            load.run(port: server.port)
            return LoadResult(rates: [Double(load.completed) / load.seconds], count: load.completed, latencies: load.latencies)
        }
        // Disk speed varies from second to second, so the measurements alternate quickly.
        for _ in 0..<(options.rounds * 10) {
            for i in disks.indices { disks[i].measure(seconds: options.seconds / 20, into: &bare[i]) }
            ours.merge(measured(covey, load))
            for i in disks.indices { disks[i].measure(seconds: options.seconds / 20, into: &bare[i]) }
            if let etcd { theirs.merge(measured(etcd, load)) }
        }
        var lines = figures(&ours, &theirs, (nil, nil, nil))
        for (i, name) in ["growing file", "preallocated file"].enumerated() {
            let alone = bare[i].percentile(0.5)
            lines.append(
                ComparisonRow(
                    name: "p50 over a bare write + fdatasync, \(name) (\(fixed(alone, 0)) us)", unit: "x",
                    ours: ours.latencies.percentile(0.5) / alone, theirs: theirs.latencies.percentile(0.5) / alone, limit: 1.3))
        }
        report.add("put, one client at a time" + (polls ? ", the client polls" : ""), lines)
    }

    /// Runs each server's own `ctl watch`, with its output in a file, during transactions of many puts.
    private func watchPrint() {
        guard etcd != nil, let tools = ExternalTools.etcd35 else { return }
        var (ours, theirs) = (WatchCommandBench.Result(), WatchCommandBench.Result())
        let calls = Int(options.seconds * 3_000)
        for _ in 0..<options.rounds {
            for server in servers {
                let isOurs = server === covey
                let watch = WatchCommandBench(
                    isOurs ? options.covey : tools + "/etcdctl", isOurs ? ["ctl"] : [], server: server, file: server.directory + "-printed")
                let result = watch.run(transactions: calls)
                if isOurs { ours.merge(result) } else { theirs.merge(result) }
            }
        }
        report.add(
            "`ctl watch` under transactions of \(WatchCommandBench.putsInOne) puts (16 connections)",
            [
                ComparisonRow(name: "events put", unit: "1/s", ours: ours.putRate, theirs: theirs.putRate, isBetterHigh: true),
                ComparisonRow(name: "events printed", unit: "1/s", ours: ours.printRate, theirs: theirs.printRate, isBetterHigh: true),
                ComparisonRow(name: "last one printed after the last put", unit: "ms", ours: ours.behind, theirs: theirs.behind),
                ComparisonRow(name: "tool CPU per 100,000 events", unit: "s", ours: ours.cpu, theirs: theirs.cpu),
            ])
    }

    /// Fills both stores, measures their memory and restarts them.
    private func million() {
        guard etcd != nil else { return }
        let (template, place) = putTemplate()
        var results: [(rate: Double, cpu: Double, filled: Double, restart: Double, after: Double)] = []
        for server in servers {
            server.startEmpty()
            let cpu = server.cpuSeconds
            let load = UnaryLoad(.init(calls: options.keys), Self.method("Put"), template) { [self] i, message in
                // Visits every key once, in an order that is neither sorted nor random, but the same for both servers.
                message.write(i &* 387_420_489 % options.keys, endingAt: place)
            }
            load.run(port: server.port)
            if load.failed > 0 { fail("\(server.name): \(load.failed) puts failed") }
            let cost = (server.cpuSeconds - cpu) * 100_000 / Double(options.keys)
            // By then postponed work is done: batches, a snapshot, and released memory.
            sleep(12)
            let filled = server.mebibytes("VmRSS")
            server.stop()
            let restart = server.start()
            results.append((Double(load.completed) / load.seconds, cost, filled, restart, server.mebibytes("VmRSS")))
        }
        let (a, b) = (results[0], results[1])
        report.add(
            "\(options.keys) keys of 32 bytes, values of 256",
            [
                ComparisonRow(name: "fill, puts", unit: "1/s", ours: a.rate, theirs: b.rate, isBetterHigh: true),
                ComparisonRow(name: "fill, server CPU per 100,000", unit: "s", ours: a.cpu, theirs: b.cpu),
                ComparisonRow(name: "resident memory, filled", unit: "MiB", ours: a.filled, theirs: b.filled, target: 2),
                ComparisonRow(name: "restart to the first response", unit: "s", ours: a.restart, theirs: b.restart, target: 2),
                ComparisonRow(name: "resident memory, restarted", unit: "MiB", ours: a.after, theirs: b.after, target: 2),
            ])
    }
}

extension [UInt8] {
    /// Overwrites the nine bytes before `end` with a number in decimal.
    mutating func write(_ number: Int, endingAt end: Int) {
        var rest = number
        for i in 1...9 {
            self[end - i] = 0x30 + UInt8(rest % 10)
            rest /= 10
        }
    }
}
