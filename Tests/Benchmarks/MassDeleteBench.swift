// One request deletes half a million keys and another compacts them, while a client reads in a loop. Anything that blocks the member's
// event loop shows up in the latency of these reads.

import Linux
import Primitives
import Protobuf
import TestSupport

struct MassDeleteBench {
    private let servers: [MeasuredServer]
    private let report: BenchReport

    private static let keys = 500_000
    /// The number of puts per transaction, chosen to fit into one HTTP/2 frame.
    private static let putsInOne = 40
    private static let (first, end) = (Array("/registry/pods/".utf8), Array("/registry/pods0".utf8))
    private static let serializable = RangeRequest(key: Array("bench/hot".utf8), serializable: true).encoded()

    /// `servers`: Covey and the server to compare it with.
    init(_ servers: [MeasuredServer], report: BenchReport) {
        self.servers = servers
        self.report = report
    }

    func run() {
        let results = servers.map { server in
            server.startEmpty()
            fill(server)
            IdleMachineWaiter.wait(report)
            let (histogramBefore, stolen) = (server.iterationHistogram, IdleMachineWaiter.stolenMilliseconds)
            let delete = DeleteRangeRequest(key: MassDeleteBench.first, rangeEnd: MassDeleteBench.end).encoded()
            let deleted = beside(server, LoadMethod("/etcdserverpb.KV/DeleteRange"), delete, seconds: 0.2)
            let compact = CompactionRequest(revision: Int64(MassDeleteBench.keys / MassDeleteBench.putsInOne) + 2).encoded()
            // The response comes immediately, and the compaction continues for a few seconds.
            let compacted = beside(server, LoadMethod("/etcdserverpb.KV/Compact"), compact, seconds: 5)
            let added = zip(server.iterationHistogram, histogramBefore).map { (bound: $0.bound, count: $0.count - $1.count) }
            if let all = added.last?.count, let longest = added.first(where: { $0.count == all }) {
                report.note(
                    "of \(all) loop iterations while keys were deleted and compacted, none was over \(fixed(longest.bound * 1000, 0)) ms; "
                        + "CPU steal time was \(IdleMachineWaiter.stolenMilliseconds - stolen) ms")
            }
            server.startEmpty()
            return (deleted, compacted)
        }
        let (a, b) = (results[0], results[1])
        report.add(
            "\(MassDeleteBench.keys) keys deleted by one request, and then compacted",
            [
                ComparisonRow(name: "delete", unit: "ms", ours: a.0.took, theirs: b.0.took),
                ComparisonRow(name: "longest wait of a read meanwhile", unit: "ms", ours: a.0.longest, theirs: b.0.longest, limit: 10),
                ComparisonRow(name: "longest wait while it compacts", unit: "ms", ours: a.1.longest, theirs: b.1.longest, limit: 10),
            ])
    }

    private func fill(_ server: MeasuredServer) {
        let load = UnaryLoad(
            .init(connections: 1, streams: 8, calls: MassDeleteBench.keys / MassDeleteBench.putsInOne), LoadMethod("/etcdserverpb.KV/Txn"),
            []
        ) { call, message in
            let puts = (0..<MassDeleteBench.putsInOne).map { i in
                let key = MassDeleteBench.first + Array("default/\(100_000_000 + call * MassDeleteBench.putsInOne + i)".utf8)
                return RequestOp(request: .requestPut(PutRequest(key: key, value: [UInt8](repeating: 0x78, count: 256))))
            }
            message = TxnRequest(success: puts).encoded()
        }
        load.run(port: server.port)
        if load.failed > 0 { fail("\(server.name) failed a put") }
    }

    /// Sends one request and reads concurrently, for at least `seconds`. Returns the latency of the request and of the slowest read, in
    /// milliseconds.
    private func beside(
        _ server: MeasuredServer, _ method: LoadMethod, _ message: [UInt8], seconds: Double
    ) -> (took: Double, longest: Double) {
        let took = Mutex(0.0)
        let hasFailed = Mutex(false)
        let port = server.port
        let one = BackgroundThread(name: "one") {
            let load = UnaryLoad(.init(connections: 1, streams: 1, calls: 1), method, message)
            load.run(port: port)
            hasFailed.withLock { $0 = load.failed > 0 }
            took.withLock { $0 = load.seconds * 1000 }
        }
        let range = LoadMethod("/etcdserverpb.KV/Range")
        let reads = UnaryLoad(.init(connections: 1, streams: 1, seconds: seconds), range, MassDeleteBench.serializable)
        reads.keepsRunning = { took.withLock { $0 == 0 } }
        reads.run(port: port)
        one.join()
        if hasFailed.withLock({ $0 }) {
            if server === servers.first { fail("\(server.name) refuses \(method.path)") }
            // On a slow machine, etcd's own request timeout expires before the keys are deleted.
            report.note("\(server.name) failed \(method.path); its figures cover the time until the error")
        }
        if reads.failed > 0 { fail("\(server.name) failed a read") }
        var latencies = reads.latencies
        return (took.withLock { $0 }, latencies.percentile(1) / 1000)
    }
}
