// Compares Covey and etcd under the load of a large Kubernetes cluster. Each run gets a new cluster, and only one cluster runs at a time.

import Glibc
import Linux
import Protobuf
import TestSupport

struct KubernetesBench {
    private struct Server {
        var name: String
        var program: String
        var flags: [String]
    }

    /// The allocated megabytes of one member's data directory.
    private struct DiskUsage {
        let total: Double
        /// Everything but the WAL.
        let store: Double

        init(directory: String) {
            func megabytes(_ flags: [String]) -> Double {
                let total = Subprocess.run("/usr/bin/du", ["-sB1", directory] + flags).output.split(separator: "\n").last
                return (total.flatMap { Double($0.prefix { $0 != "\t" }) } ?? .nan) / 1e6
            }
            (total, store) = (megabytes([]), megabytes(["--exclude=wal"]))
        }

        var summary: String { "  on disk      \(fixed(total, 0)) MB data directory, \(fixed(store, 0)) MB without the WAL" }
    }

    /// The search ends when the lowest count that failed is within this factor of the highest that was sustained.
    private static let searchResolution = 1.2
    private static let nodesMin = 500

    private let options: KubernetesOptions
    private let corpus: ObjectCorpus

    static func run(_ arguments: [String]) {
        guard let options = KubernetesOptions(arguments) else {
            print(KubernetesOptions.usage)
            exit(2)
        }
        let bench = KubernetesBench(options: options, corpus: ObjectCorpus(directory: options.corpus))
        guard let nodes = options.nodes else { return bench.search() }
        if options.isAttached {
            _ = bench.load(nodes: nodes, endpoints: options.endpoints, pids: options.pids)
            if let directory = options.dataDirectory { print(DiskUsage(directory: directory).summary) }
        } else {
            let sizes = bench.servers.map { bench.run($0, nodes: nodes).disk.store }
            if sizes.count == 2 { print("Without the WAL, Covey takes \(fixed(100 * sizes[0] / sizes[1], 1)) % of etcd's space.") }
        }
    }

    private var servers: [Server] {
        let covey = Server(name: "Covey", program: options.covey, flags: ["server"] + options.coveyFlags)
        if options.only == "covey" { return [covey] }
        guard let program = options.etcd, let version = ServerBench.version(of: program) else {
            fail("there is no etcd to compare with; pass --etcd BINARY or --only covey")
        }
        let etcd = Server(name: "etcd " + version, program: program, flags: ["--log-level", "error"])
        return options.only == "etcd" ? [etcd] : [covey, etcd]
    }

    private func run(_ server: Server, nodes: Int) -> (result: WorkloadResult?, disk: DiskUsage) {
        let directory = ServerBench.temporaryDirectory()
        defer { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }
        let cluster = MeasuredCluster(
            server.name, server.program, server.flags, port: options.port, directory + "/member", tls: nil, size: options.members)
        cluster.start()
        let pids = cluster.members.compactMap(\.pid)
        printNow("\(server.name), \(nodes) nodes (pids \(pids.map(String.init).joined(separator: ",")), data in \(directory))")
        let result = load(nodes: nodes, endpoints: cluster.ports.map { StorageEndpoint(port: $0) }, pids: pids)
        // For a comparison of sizes, a clean shutdown commits all objects to the store.
        for member in cluster.members { member.stop(result == nil ? SIGTERM : SIGKILL) }
        let disk = DiskUsage(directory: cluster.members[0].directory)
        printNow(disk.summary)
        return (result, disk)
    }

    /// Nil if the options only ask for the preload.
    private func load(nodes: Int, endpoints: [StorageEndpoint], pids: [Int32]) -> WorkloadResult? {
        let run = WorkloadRun(options: options, corpus: corpus, nodes: nodes, endpoints: endpoints)
        run.preload()
        let result = options.seconds > 0 ? run.measure(pids: pids, abortsEarly: options.nodes == nil) : nil
        if let result { printNow(result.summary) }
        printNow(
            "  dbSize       " + (run.status.map { "\($0.dbSize / 1_000_000) MB, \($0.dbSizeInUse / 1_000_000) MB in use" } ?? "no response")
        )
        return result
    }

    private func search() {
        let servers = servers
        var series = servers.map { SearchSeries(name: $0.name) }
        // The servers alternate, so that other load on the machine affects both.
        while series.contains(where: { nextNodes(after: $0) != nil }) {
            for i in servers.indices {
                if let nodes = nextNodes(after: series[i]), let result = run(servers[i], nodes: nodes).result {
                    series[i].results.append(result)
                }
            }
        }
        let title = "Kubernetes workload, \(options.members == 1 ? "one member" : "three members"), \(options.seconds) s per run"
        let report = SearchReport(title: title, series: series)
        printNow("\n\(report.table)\nPlot: \(options.plot)")
        do { try FileSystem.writeUnsynced(Array(report.plot.utf8), to: options.plot, mode: 0o644) } catch {
            fail("cannot write the plot: \(error)")
        }
    }

    /// Doubles or halves the count until the limit lies between two runs, and then bisects. Nil when the search is over.
    private func nextNodes(after series: SearchSeries) -> Int? {
        switch (series.highestSustained?.nodes, series.lowestFailed?.nodes) {
        case (nil, nil): min(options.firstNodes, options.nodesMax)
        case (let low?, nil): low < options.nodesMax ? min(2 * low, options.nodesMax) : nil
        case (nil, let high?): high / 2 >= Self.nodesMin ? high / 2 : nil
        case (let low?, let high?): Double(high - 1) > Double(low) * Self.searchResolution ? (low + high) / 2 : nil
        }
    }
}
