// A temporary directory for one test, with links to the binary under its tool names.

import Glibc
import Primitives
import TestSupport

/// The directory is deleted when the object is released.
final class ToolSandbox {
    let directory: String
    private let covey: String

    struct Run {
        var status: Int32
        var output: String
        var errors: String
    }

    init() {
        directory = temporaryDirectory("util")
        covey = ExternalTools.covey
        for name in ["etcdutl", "etcdctl", "etcd"] { symlink(covey, directory + "/" + name) }
    }

    deinit { _ = Subprocess.run("/bin/rm", ["-rf", directory]) }

    /// Runs `covey util ...` in the directory.
    func util(_ words: String...) -> Run { run(covey, ["util"] + words) }

    /// Runs the binary under one of its tool names.
    func called(_ name: String, _ words: [String]) -> Run { run("./" + name, words) }

    func run(_ program: String, _ words: [String]) -> Run {
        let script = "cd \(directory) && \"$@\" 2>.errors"
        let result = Subprocess.run("/bin/sh", ["-c", script, "sh", program] + words, environment: ["ETCDCTL_API": "3"])
        return Run(status: result.status, output: result.output, errors: String(decoding: read(".errors"), as: UTF8.self))
    }

    @discardableResult
    func shell(_ script: String) -> String {
        let result = Subprocess.run("/bin/sh", ["-c", "cd \(directory) && " + script])
        if result.status != 0 { fatalError("\(script): \(result.status)\n\(result.output)") }
        return result.output
    }

    /// Starts this checkout's server, or a real etcd, on a data directory created here.
    func server(_ program: String? = nil, on directory: String, like other: TestEtcdServer, _ more: [String] = []) -> TestEtcdServer {
        let process = TestEtcdServer(
            program ?? self.directory + "/etcd", name: other.name, ports: (other.clientPort, other.peerPort), more)
        shell("mv \(directory) \(process.directory)/data")
        return process
    }

    // MARK: files

    func place(_ recorded: String, as name: String) {
        let own = RecordedInvocation.directory + "/Data/util/" + recorded
        let formats = ExternalTools.root + "/Tests/Unit/Formats/Data/" + recorded
        shell("cp \(access(own, R_OK) == 0 ? own : formats) \(name) && chmod u+w \(name)")
    }

    /// A recorded data directory.
    func unpack(_ version: String, as name: String) {
        shell("mkdir \(name) && tar xf \(RecordedInvocation.directory)/Data/util/datadir-\(version).tar -C \(name)")
    }

    func read(_ name: String) -> Bytes {
        guard let file = fopen(directory + "/" + name, "r") else { return [] }
        defer { fclose(file) }
        var bytes: Bytes = []
        var chunk = Bytes(repeating: 0, count: 1 << 16)
        while true {
            let count = fread(&chunk, 1, chunk.count, file)
            if count == 0 { return bytes }
            bytes += chunk[..<count]
        }
    }

    func write(_ name: String, _ bytes: Bytes) {
        guard let file = fopen(directory + "/" + name, "w") else { fatalError("cannot write \(name)") }
        defer { fclose(file) }
        if !bytes.isEmpty { fwrite(bytes, 1, bytes.count, file) }
    }

    func change(_ name: String, _ body: (inout Bytes) -> Void) {
        var bytes = read(name)
        body(&bytes)
        write(name, bytes)
    }

    func exists(_ name: String) -> Bool { access(directory + "/" + name, F_OK) == 0 }

    /// The names and digests of all files under a path, to check that nothing changed.
    func fingerprint(_ name: String) -> String { shell("find \(name) | sort; find \(name) -type f | sort | xargs sha256sum") }
}

/// Runs etcdctl 3.5 against a server.
struct RealEtcdctl {
    let endpoint: String

    func callAsFunction(_ words: String...) -> String {
        guard let directory = ExternalTools.etcd35 else { fatalError("run: make deps") }
        let result = Subprocess.run(directory + "/etcdctl", ["--endpoints=\(endpoint)"] + words, environment: ["ETCDCTL_API": "3"])
        return result.status == 0 ? result.output : "failed: \(result.output)"
    }

    /// `127.0.0.1:1234, 42` -> 42
    var hashKV: String {
        let response = self("endpoint", "hashkv")
        return response.split(separator: " ").last.map { $0.filter { $0 != "\n" } } ?? ""
    }
}
