// Compares a three-member Covey cluster with a three-member etcd cluster on loopback. Both run at the same time and are measured
// alternately, like single members. CPU time is the sum of all three processes.

import Glibc
import Primitives
import Protobuf
import TestSupport

final class ClusterBench {
    private let options: BenchOptions
    private let report: BenchReport
    private let covey: MeasuredCluster
    private let etcd: MeasuredCluster
    private let value = [UInt8](repeating: 0x78, count: 256)
    private let hot = Array("bench/hot".utf8)
    private let certificates: BenchCertificates

    init(options: BenchOptions, etcd program: String, directory: String, report: BenchReport) {
        self.options = options
        self.report = report
        certificates = BenchCertificates(in: directory)
        let tls = certificates.flags(asksClients: false)
        covey = MeasuredCluster("covey", options.covey, ["server"], port: options.port + 14, directory + "/covey3", tls: tls)
        etcd = MeasuredCluster("etcd", program, ["--log-level", "error"], port: options.port + 24, directory + "/etcd3", tls: tls)
    }

    func run() {
        covey.start()
        etcd.start()
        for one in BenchCase.ofClusters where options.wants(one) {
            switch one {
            case .clusterPut: puts()
            case .clusterRead: reads()
            case .clusterOffered: offered()
            case .clusterConnect: newConnections()
            case .clusterRecover: recover()
            default: break
            }
        }
        covey.stop()
        etcd.stop()
    }

    private func load(
        _ method: String, _ message: [UInt8], _ shape: UnaryLoad.Shape, ports: (MeasuredCluster) -> [Int]
    ) -> (ours: LoadResult, theirs: LoadResult) {
        var outcomes = (ours: LoadResult(), theirs: LoadResult())
        func one(_ cluster: MeasuredCluster) -> LoadResult {
            let cpu = cluster.cpuSeconds
            let load = UnaryLoad(shape, LoadMethod("/etcdserverpb.KV/" + method), message)
            load.run(ports: ports(cluster))
            if load.failed > 0 { fail("\(cluster.name): \(load.failed) calls of \(load.completed + load.failed) failed") }
            return LoadResult(
                rates: [Double(load.completed) / load.seconds], count: load.completed, cpu: cluster.cpuSeconds - cpu,
                latencies: load.latencies)
        }
        for _ in 0..<options.rounds {
            outcomes.ours.merge(one(covey))
            outcomes.theirs.merge(one(etcd))
        }
        return outcomes
    }

    private func figures(
        _ both: (ours: LoadResult, theirs: LoadResult), rate: Double? = nil, p99: Double? = nil, cpu: Double? = nil
    ) -> [ComparisonRow] {
        var (ours, theirs) = both
        return [
            ComparisonRow(name: "throughput", unit: "1/s", ours: ours.rate, theirs: theirs.rate, isBetterHigh: true, target: rate),
            ComparisonRow(name: "p50", unit: "us", ours: ours.latencies.percentile(0.5), theirs: theirs.latencies.percentile(0.5)),
            ComparisonRow(
                name: "p99", unit: "us", ours: ours.latencies.percentile(0.99), theirs: theirs.latencies.percentile(0.99),
                target: p99),
            ComparisonRow(name: "CPU of all members per 100,000", unit: "s", ours: ours.cpuPer100k, theirs: theirs.cpuPer100k, target: cpu),
        ]
    }

    private func puts() {
        let message = PutRequest(key: hot, value: value).encoded()
        let both = load("Put", message, .init(seconds: options.seconds)) { $0.ports }
        report.add("three members: put, 256 bytes, through all (16 connections x 64)", figures(both, rate: 4, cpu: 5))
    }

    private func reads() {
        for cluster in [covey, etcd] {
            let put = PutRequest(key: hot, value: value).encoded()
            UnaryLoad(.init(connections: 1, streams: 1, calls: 1), LoadMethod("/etcdserverpb.KV/Put"), put).run(port: cluster.ports[0])
        }
        let both = load("Range", RangeRequest(key: hot).encoded(), .init(seconds: options.seconds)) { $0.followers }
        report.add("three members: linearizable range on the followers (16 connections x 64)", figures(both, rate: 5))
    }

    /// Sends both clusters the same fixed rate of puts, about half of what the slower one can sustain.
    private func offered() {
        let message = PutRequest(key: hot, value: value).encoded()
        var most = Double.infinity
        for cluster in [covey, etcd] {
            let load = UnaryLoad(.init(seconds: 1), LoadMethod("/etcdserverpb.KV/Put"), message)
            load.run(ports: cluster.ports)
            most = min(most, Double(load.completed) / load.seconds)
        }
        let rate = (most / 2).rounded()
        let both = load("Put", message, .init(seconds: options.seconds, offered: rate)) { $0.ports }
        report.add("three members: \(fixed(rate, 0)) puts offered a second", figures(both, p99: 2))
    }

    /// All new connections go to the leader, which must remain the leader.
    private func newConnections() {
        var results = [ConnectLoad.Result(), ConnectLoad.Result()]
        var changes = [0.0, 0.0]
        for _ in 0..<options.rounds {
            for (i, cluster) in [covey, etcd].enumerated() {
                let (before, leader) = (cluster.leaderChanges, cluster.leader)
                ConnectLoad(puts: cluster.ports, tls: leader.port + 2, certificates, quietSeconds: options.seconds)
                    .run(into: &results[i], cpu: { cluster.cpuSeconds }, memory: { leader.mebibytes("VmRSS") })
                changes[i] += cluster.leaderChanges - before
            }
        }
        report.add(
            "three members: 10,000 new TLS connections to the leader offered in ten seconds",
            [ComparisonRow(name: "leader changes", unit: "", ours: changes[0], theirs: changes[1], limit: 0)]
                + ConnectLoad.figures(&results, report))
    }

    /// Measures how long a follower needs to serve a linearizable read after it missed a gibibyte of writes.
    private func recover() {
        var results: [(seconds: Double, memory: Double)] = []
        for cluster in [covey, etcd] {
            let away = cluster.anyFollower
            away.stop()
            let others = cluster.members.filter { $0 !== away }
            let key = Array("bench/bulk/00000".utf8)
            // Each request of the load is one frame. Together they are a gibibyte.
            let message = PutRequest(key: key, value: [UInt8](repeating: 0x79, count: 12_288)).encoded()
            let calls = (1 << 30) / 12_288
            let load = UnaryLoad(
                .init(connections: 8, streams: 2, calls: calls), LoadMethod("/etcdserverpb.KV/Put"), message
            ) { i, message in
                // The tag and length are followed by the key, whose last five digits are replaced.
                for (place, unit) in [(0, 10_000), (1, 1000), (2, 100), (3, 10), (4, 1)] {
                    message[2 + key.count - 5 + place] = 0x30 + UInt8(i / unit % 10)
                }
            }
            load.run(ports: others.map(\.port))
            if load.completed != calls { fail("\(cluster.name): \(load.completed) of \(calls) puts of 12 KiB succeeded") }
            sleep(3)
            let before = others.map { $0.mebibytes("RssAnon") }
            var most = 0.0
            let begin = monotonic()
            away.launch()
            while !UnaryLoad.isResponding(port: away.port) {
                for (i, member) in others.enumerated() { most = max(most, member.mebibytes("RssAnon") - before[i]) }
                if monotonic() - begin > 300_000_000_000 { fail("\(cluster.name): the restarted member did not catch up") }
                usleep(10_000)
            }
            results.append((Double(monotonic() - begin) / 1e9, most))
        }
        report.add(
            "three members: a follower restarts 1 GiB behind",
            [
                ComparisonRow(
                    name: "time to the first response", unit: "s", ours: results[0].seconds, theirs: results[1].seconds, target: 1),
                ComparisonRow(
                    name: "anonymous memory added to the others", unit: "MiB", ours: results[0].memory, theirs: results[1].memory),
            ])
        report.note("a member that catches up may cost the others at most 64 MiB of memory")
    }
}

/// A cluster whose members run the same binary.
final class MeasuredCluster {
    let name: String
    let members: [MeasuredServer]

    init(_ name: String, _ program: String, _ extra: [String], port: Int, _ directory: String, tls: [String]?, size: Int = 3) {
        self.name = name
        let cluster = (1...size).map { "n\($0)=http://127.0.0.1:\(port + 3 * $0 - 2)" }.joined(separator: ",")
        members = (1...size).map {
            MeasuredServer(
                name: "\(name) n\($0)", program: program, extra: extra, port: port + 3 * $0 - 3, directory: "\(directory)-\($0)", tls: tls,
                member: "n\($0)", cluster: cluster)
        }
    }

    func start() {
        let begin = monotonic()
        for member in members { member.launch() }
        for member in members { member.awaitResponse(since: begin) }
    }

    func stop() { for member in members { member.stop() } }

    var ports: [Int] { members.map(\.port) }
    var cpuSeconds: Double { members.reduce(0) { $0 + $1.cpuSeconds } }

    /// A number from a member's metrics.
    private func metric(_ name: String, of member: MeasuredServer) -> Double {
        let page = Subprocess.run("/usr/bin/curl", ["-s", "http://127.0.0.1:\(member.port)/metrics"]).output
        for line in page.split(separator: "\n") where line.hasPrefix(name + " ") {
            if let value = Double(line.dropFirst(name.count + 1)) { return value }
        }
        fail("\(member.name) has no metric \(name)")
    }

    private func leads(_ member: MeasuredServer) -> Bool { metric("etcd_server_is_leader", of: member) == 1 }

    /// The current leader. Waits for an election that the preceding load may have caused.
    var leader: MeasuredServer {
        let begin = monotonic()
        while true {
            let leading = members.filter(leads)
            if leading.count == 1 { return leading[0] }
            if monotonic() - begin > 60_000_000_000 { fail("\(name): \(leading.count) members lead") }
            usleep(100_000)
        }
    }

    /// The number of leader changes, summed over all members.
    var leaderChanges: Double { members.reduce(0) { $0 + metric("etcd_server_leader_changes_seen_total", of: $1) } }

    /// The current followers.
    private var following: [MeasuredServer] {
        let leader = leader
        return members.filter { $0 !== leader }
    }

    var followers: [Int] { following.map(\.port) }
    var anyFollower: MeasuredServer { following[0] }
}
