// Measures a store of about 8 GB with ten million keys: fill time, server memory, restart time, and puts. It takes a quarter of an hour and
// 30 GB of disk, so it runs only when named explicitly. The servers run one after the other, because each needs all the memory of the
// machine.

import Glibc
import Primitives
import Protobuf
import TestSupport

struct LargeStoreBench {
    private struct Result {
        var fill = 0.0
        var filled = 0.0
        var start = 0.0
        var started = 0.0
        var most = 0.0
        var startKilled = 0.0
        var puts = LoadResult()
    }

    private let servers: [MeasuredServer]
    private let keys: Int
    private let seconds: Double
    private let report: BenchReport

    /// With a key of 32 bytes and all numbers, five pairs fit on a page of 4 KiB.
    private static let value = [UInt8](repeating: 0x78, count: 730)
    private static let key = Array("/registry/pods/default/000000000".utf8)
    /// The number of puts per transaction, chosen to fit into one HTTP/2 frame.
    private static let putsInOne = 20

    /// `servers`: Covey and the server to compare it with.
    init(_ servers: [MeasuredServer], keys: Int, seconds: Double, report: BenchReport) {
        self.servers = servers
        self.keys = keys
        self.seconds = seconds
        self.report = report
    }

    func run() {
        for server in servers { server.stop() }
        let results = servers.map(measure)
        for server in servers { server.startEmpty() }
        var (a, b) = (results[0], results[1])
        report.add(
            "\(keys) keys of \(LargeStoreBench.key.count) bytes, values of \(LargeStoreBench.value.count)",
            [
                ComparisonRow(name: "fill, keys", unit: "1/s", ours: a.fill, theirs: b.fill, isBetterHigh: true),
                ComparisonRow(name: "resident memory, filled", unit: "MiB", ours: a.filled, theirs: b.filled, target: 4),
                ComparisonRow(name: "restart to the first response", unit: "s", ours: a.start, theirs: b.start, limit: 10),
                ComparisonRow(name: "resident memory, restarted", unit: "MiB", ours: a.started, theirs: b.started, target: 4),
                ComparisonRow(name: "peak memory during the restart", unit: "MiB", ours: a.most, theirs: b.most),
                ComparisonRow(name: "restart after SIGKILL", unit: "s", ours: a.startKilled, theirs: b.startKilled),
                ComparisonRow(name: "put, random keys of these", unit: "1/s", ours: a.puts.rate, theirs: b.puts.rate, isBetterHigh: true),
                ComparisonRow(name: "p99", unit: "us", ours: a.puts.latencies.percentile(0.99), theirs: b.puts.latencies.percentile(0.99)),
                ComparisonRow(name: "server CPU per 100,000", unit: "s", ours: a.puts.cpuPer100k, theirs: b.puts.cpuPer100k),
            ])
    }

    private func measure(_ server: MeasuredServer) -> Result {
        var result = Result()
        server.startEmpty()
        result.fill = fill(server)
        // By then postponed work is done: batches, a snapshot, and released memory.
        sleep(15)
        result.filled = server.mebibytes("VmRSS")
        server.stop()
        result.start = server.start()
        result.most = server.mebibytes("VmHWM")
        sleep(15)
        result.started = server.mebibytes("VmRSS")
        result.puts = put(server)
        // A process that dies in its first minute is suspected of store damage on restart, which is not the case measured here.
        sleep(45)
        server.stop(SIGKILL)
        result.startKilled = server.start()
        server.stop()
        server.removeData()
        return result
    }

    /// Fills the store and returns the keys written per second.
    private func fill(_ server: MeasuredServer) -> Double {
        let one = RequestOp(request: .requestPut(PutRequest(key: LargeStoreBench.key, value: LargeStoreBench.value)))
        let template = TxnRequest(success: [RequestOp](repeating: one, count: LargeStoreBench.putsInOne)).encoded()
        let places = template.indices.filter { template[$0...].starts(with: LargeStoreBench.key) }.map { $0 + LargeStoreBench.key.count }
        let shape = UnaryLoad.Shape(streams: 8, calls: keys / LargeStoreBench.putsInOne)
        let load = UnaryLoad(shape, LoadMethod("/etcdserverpb.KV/Txn"), template) { [keys] call, message in
            for (i, place) in places.enumerated() {
                // Visits every key once, in an order that is neither sorted nor random, but the same for both servers.
                message.write((call * LargeStoreBench.putsInOne + i) &* 387_420_489 % keys, endingAt: place)
            }
        }
        load.run(port: server.port)
        if load.failed > 0 { fail("\(server.name): \(load.failed) transactions failed") }
        return Double(keys) / load.seconds
    }

    private func put(_ server: MeasuredServer) -> LoadResult {
        let template = PutRequest(key: LargeStoreBench.key, value: LargeStoreBench.value).encoded()
        // Tag and length, then the key.
        let place = 2 + LargeStoreBench.key.count
        var random = SeededRandom(seed: 1)
        let cpu = server.cpuSeconds
        let load = UnaryLoad(.init(seconds: 5 * seconds), LoadMethod("/etcdserverpb.KV/Put"), template) { [keys] _, message in
            message.write(Int(random.next() % UInt64(keys)), endingAt: place)
        }
        load.run(port: server.port)
        if load.failed > 0 { fail("\(server.name) failed a put") }
        return LoadResult(
            rates: [Double(load.completed) / load.seconds], count: load.completed, cpu: server.cpuSeconds - cpu, latencies: load.latencies)
    }
}
