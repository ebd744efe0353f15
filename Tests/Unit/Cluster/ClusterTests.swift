// Python scripts test whole clusters from outside, as programs on the loopback interface: changes of members, faults under load
// with a check of linearizability, and real etcd members beside ours. The scripts can also be run by hand, for longer: `make soak`.

import Glibc
import TestSupport
import Testing

@Suite(.serialized)
struct ClusterTests {
    private static let folder = RealTools.root + "/Tests/Integration/"

    private func run(_ script: String, _ arguments: [String] = []) throws {
        let python = try #require(RealTools.python, "run: make deps")
        let result = Subprocess.run(
            python, [Self.folder + script, "--covey", RealTools.covey + " server", "--seed", RealTools.seed] + arguments)
        // 77: what the machine cannot do, said by the script.
        if result.status == 77 { return print("\(script): \(result.output)") }
        #expect(result.status == 0, "\(script) \(arguments.joined(separator: " "))\n\(result.output.suffix(30_000))")
        for line in result.output.split(separator: "\n") where line.hasPrefix("passed") || line.hasPrefix("seed") {
            print("\(script): \(line)")
        }
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `members come, learn, move, are wiped and leave; leases and quorum as etcd has them`() throws {
        // Most of these wait for connections to be five seconds old, or for leases: three at a time.
        try run("members.py", ["--jobs", "3"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `data belongs to one member, and an old copy of it does not vote`() throws {
        try run("ownership.py", ["--jobs", "3"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `calls that bypass the log are current on a member with a slow disk`() throws {
        try run("freshness.py", ["--jobs", "3"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `defects that etcd has fixed do not occur`() throws {
        try run("regressions.py")
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `one client cannot spin a loop, exceed a quota, flush the access log or leave its namespace`() throws {
        try run("isolation.py", ["--jobs", "3"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `further loops answer what the member would, and nothing that it would refuse`() throws {
        try run("loops.py", ["--jobs", "2"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `every kind of large request takes many turns and little memory`() throws {
        try run("turns.py")
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `a slow disk holds up no snapshot, and what a disk has lost is not believed`() throws {
        try run("disks.py", ["--jobs", "2"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `what clients see stays linearizable while members are killed and paused`() throws {
        try run("faults.py", ["--seconds", RealTools.environment("FAULT_SECONDS") ?? "40"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `what clients see stays linearizable while members are cut off from each other`() throws {
        try run("partitions.py", ["--seconds", RealTools.environment("FAULT_SECONDS") ?? "40"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `a member whose store was damaged is found by the hashes of compactions`() throws {
        try run("corruption.py", ["--jobs", "2"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `bits that a disk has turned over are answered to nobody, and mended`() throws {
        try run("rot.py", ["--jobs", "3"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python)))
    func `whatever is said to its ports, a cluster stays whole`() throws {
        let generator = RealTools.root + "/.build/debug/covey-fuzz"
        try run("../Fuzz/cluster.py", ["--seconds", RealTools.environment("FUZZ_SECONDS") ?? "2", "--generator", generator])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `real members and ours are one cluster, in every mixture`() throws {
        try run("mixed.py", ["--jobs", "2"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `what etcd wrote becomes ours where it lies, and etcd's again, killed anywhere on the way`() throws {
        try run("takeover.py", ["--jobs", "3"])
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `the container image takes the place of etcd's in a static pod`() throws {
        try run("image.py")
    }

    @Test(.enabled(if: RealTools.required(RealTools.python) && RealTools.required(RealTools.etcd35)))
    func `a cluster is lowered release by release, taken part in by a real member there, and rises again`() throws {
        try run("levels.py", [])
    }
}
