// Python scripts test the server as a program, from outside: they replay recorded conversations, compare random operations with a
// real server, and kill it under load. The scripts can also be run by hand, for longer: Tests/Integration.

import TestSupport
import Testing

@Suite(.serialized)
struct BlackBoxTests {
    private static let folder = RealTools.root + "/Tests/Unit/Server"
    private static let scripts = RealTools.root + "/Tests/Integration/"
    private static let protos = RealTools.root + "/Sources/Base/Protobuf/Protos"

    static let server = RealTools.covey + " server"
    /// What is compared with 3.5.1 is of its level.
    private static var serverOf35: String { server + " --api-level 3.5" }

    private func run(_ script: String, _ arguments: [String]) throws {
        let python = try #require(RealTools.python, "run: make deps")
        let result = Subprocess.run(python, [Self.scripts + script, "--protos", Self.protos] + arguments)
        #expect(result.status == 0, "\(script) \(arguments.joined(separator: " "))\n\(result.output.suffix(6000))")
        print("\(script): \(result.output.split(separator: "\n").last ?? "")")
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `recorded conversations with a real server give the same answers`() throws {
        try run(
            "replay_vectors.py",
            [
                "--server", Self.serverOf35, "--vectors", Self.folder + "/Data/vectors", "--deviations",
                Self.folder + "/Data/deviations.json",
            ])
    }

    /// What the other recordings do not have: the second gateway, streamed ranges, downgrades.
    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `at level 3.7 the answers are those of a real 3.7`() throws {
        try run(
            "replay_vectors.py",
            [
                "--server", Self.server + " --api-level 3.7", "--vectors", Self.folder + "/Data/vectors-3.7", "--deviations",
                Self.folder + "/Data/deviations-3.7.json",
            ])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `random operations give the same answers as a real server`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        let count = RealTools.environment("DIFFERENTIAL_OPERATIONS") ?? "20000"
        try run(
            "differential.py",
            ["--a", Self.serverOf35, "--b", real + "/etcd", "--operations", count, "--seed", RealTools.seed, "--jobs", "2"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `large operations with kills and restarts match a real server, and every state reopens`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        try run("storage.py", ["--covey", Self.server, "--etcd35", real, "--seed", RealTools.seed])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `large ranges in pieces are what a real server answers at once`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        try run("large.py", ["--server", Self.server, "--real", real, "--seed", RealTools.seed])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `metrics and plain HTTP look like those of a real server`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        try run("surface.py", ["--server", Self.serverOf35, "--real", real])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `a server that cannot start says so in the words of a real one`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        try run("refusals.py", ["--server", Self.server, "--real", real])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `members of a new cluster find each other through another cluster, or a discovery service`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        let real34 = RealTools.etcd34Server.map { ["--real34", $0] } ?? []
        try run("discovery.py", ["--server", Self.server, "--real", real] + real34)
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `the gRPC proxy answers like a real one, with members of both kinds behind it`() throws {
        let real = try #require(RealTools.etcd35, "run: make deps")
        try run("grpcproxy.py", ["--server", Self.server, "--real", real])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `the gateway speaks through WebSockets, and what breaks their protocol breaks nothing else`() throws {
        try run("websocket.py", ["--server", Self.server, "--seed", RealTools.seed])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `clients that others wrote work`() throws {
        // With their connections on a loop of their own. The other scripts use what the machine gets by default.
        try run("clients.py", ["--server", Self.server + " --io-threads 2"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `what etcd's own tests look for is there`() throws {
        let python = try #require(RealTools.python, "run: make deps")
        let covey = String(Self.server.dropLast(" server".count))
        let result = Subprocess.run(python, [Self.scripts + "expectations.py", "--covey", covey])
        #expect(result.status == 0, "\(result.output.suffix(6000))")
        print("expectations.py: \(result.output.split(separator: "\n").last ?? "")")
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `nothing acknowledged is lost when the server is killed`() throws {
        try run("crash.py", ["--server", Self.server, "--kills", "20", "--seed", RealTools.seed])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `nothing acknowledged is lost when the server ends inside a write, a sync, a commit`() throws {
        let places = [
            "log.write=exit@30", "log.written=exit@25", "log.sync=exit@20", "log.synced=exit@40", "store.commit=exit@3",
            "store.written=exit@2", "store.committed=exit@4", "snap.save=exit", "snap.rename=exit",
        ]
        let failpoints = places.joined(separator: ",")
        try run("crash.py", ["--server", Self.server, "--kills", "28", "--seed", RealTools.seed, "--failpoints", failpoints])
    }

    /// Tests/Adversary/run shows the figures, beside those of a real server if asked to.
    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `no stranger and no client ends a member or holds up the others`() throws {
        _ = try #require(RealTools.python, "run: make deps")
        let result = Subprocess.run(
            RealTools.root + "/Tests/Adversary/run", ["--covey", Self.server, "--seed", RealTools.seed])
        #expect(result.status == 0, "\(result.output.suffix(6000))")
        print("Adversary: \(result.output.split(separator: "\n").last ?? "")")
    }
}
