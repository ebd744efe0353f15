// End-to-end tests of the binary: its help, and recorded invocations replayed against a real etcd.

import Glibc
import JSON
import Primitives
import TestSupport
import Testing

private enum BuiltBinary {
    /// A link named etcdctl to the binary of this checkout, in a temporary directory.
    static let etcdctl: String = {
        let link = temporaryDirectory("ctl") + "/etcdctl"
        guard symlink(ExternalTools.covey, link) == 0 else { fatalError("symlink: errno \(errno)") }
        return link
    }()
}

@Suite struct `The binary invoked as etcdctl` {
    @Test func `prints etcdctl's help`() {
        for line in RecordedInvocation.lines("help-3.5.1.jsonl") {
            let command = line["command"]!.array!.map { $0.string! }
            let expected = line["stdout"]!.string!
            let help = Subprocess.run(BuiltBinary.etcdctl, command + ["--help"])
            #expect(help.status == 0)
            #expect(withoutVersion(help.output) == withoutVersion(expected), "\(command)")
        }
    }

    /// The one line that names the release.
    private func withoutVersion(_ text: String) -> [Substring] {
        text.split(separator: "\n", omittingEmptySubsequences: false).filter { !$0.hasPrefix("\t3.5.") }
    }

    @Test(
        arguments: [
            (
                ["bogus"], 1,
                "Error: unknown command \"bogus\" for \"etcdctl\"\nRun 'etcdctl --help' for usage.\nError: unknown command \"bogus\" for \"etcdctl\"\n"
            ),
            (["get"], 128, "Error: get command needs one argument as key and an optional argument as range_end\n"),
            (["get", "a", "-w", "bogus"], 4, "Error: unsupported output format\n"),
            (["get", "a", "--cert=x"], 128, "Error: KeyFile and CertFile must both be present[key: , cert: x]\n"),
            (["get", "a", "--cacert=/nonexistent"], 128, "Error: open /nonexistent: no such file or directory\n"),
            (["get", "a", "--endpoints="], 2, "Error: etcdclient: no available endpoints\n"),
            (["completion", "tcsh"], 128, "Error: no completion for the shell \"tcsh\", only for bash, zsh, fish\n"),
        ] as [([String], Int32, String)])
    func `fails as etcdctl does`(words: [String], status: Int32, output: String) {
        let run = Subprocess.run(BuiltBinary.etcdctl, words)
        #expect(run.status == status)
        #expect(run.output == output)
    }

    @Test func `reports why an endpoint is unreachable`() {
        let words = ["--endpoints=127.0.0.1:1", "--command-timeout=300ms", "get", "a"]
        let compared = Subprocess.run(BuiltBinary.etcdctl, words)
        #expect(compared.status == 1)
        #expect(compared.output.hasPrefix("Error: context deadline exceeded\n{\"level\":\"warn\""))
        let ours = Subprocess.run(ExternalTools.covey, ["ctl"] + words)
        #expect(ours.output.hasSuffix("dial tcp 127.0.0.1:1: connect: connection refused\"\n"))
    }

    @Test func `refuses an environment variable together with its flag`() {
        let run = Subprocess.run(
            BuiltBinary.etcdctl, ["--endpoints=127.0.0.1:1", "get", "a"], environment: ["ETCDCTL_ENDPOINTS": "127.0.0.1:2"])
        #expect(run.status == 1)
        #expect(run.output.contains("conflicting environment variable is shadowed by corresponding command-line flag"))
    }

    @Test func `emulates the member's release unless --compatibility-version is set`() async {
        let directory = temporaryDirectory("level")
        #expect(symlink(ExternalTools.covey, directory + "/etcd") == 0)
        let server = await TestEtcdServer(directory + "/etcd", ["--compatibility-version", "3.7"]).start()
        func hashes(_ words: String..., environment: [String: String] = [:]) -> Subprocess {
            Subprocess.run(
                BuiltBinary.etcdctl,
                ["--endpoints", server.endpoint, "--dial-timeout=60s", "--command-timeout=60s", "endpoint", "hashkv", "-w", "table"]
                    + words, environment: environment)
        }
        #expect(hashes().output.contains("│ HASH REVISION │"))
        #expect(!hashes("--compatibility-version=3.5").output.contains("HASH REVISION"))
        #expect(hashes(environment: ["ETCDCTL_COMPATIBILITY_VERSION": "3.6"]).output.contains("| HASH REVISION |"))
        let refused = hashes("--compatibility-version=3.4")
        #expect(refused.status == 128)
        #expect(refused.output == "Error: --compatibility-version \"3.4\": allowed are 3.5, 3.6, 3.7 and auto\n")
    }

    @Test(.enabled(if: ExternalTools.required(ExternalTools.etcd35), "needs etcd"))
    func `leaves no partial snapshot on a full disk, and paginates a large get`() async throws {
        let server = await TestEtcdServer("\(try #require(ExternalTools.etcd35))/etcd").start()
        let value = String(repeating: "v", count: 700)
        // 1,500 keys: more than one page.
        for part in 0..<15 {
            let puts = (0..<100).map { "put key/\(10_000 + part * 100 + $0) \(value)" }.joined(separator: "\n")
            let run = Subprocess.run(
                "/bin/sh", ["-c", "printf '\n%s\n\n\n' '\(puts)' | \(ExternalTools.covey) ctl --endpoints \(server.endpoint) txn"])
            #expect(run.status == 0, "\(run.output)")
        }
        let got = Subprocess.run(
            ExternalTools.covey, ["ctl", "--endpoints", server.endpoint, "get", "--prefix", "key/", "--print-value-only"])
        #expect(got.output.split(separator: "\n").count == 1_500)

        let target = temporaryDirectory("room") + "/s.db"
        // Limit files to 64 KiB and ignore SIGXFSZ, so that the write fails as on a full disk.
        let save = "trap '' XFSZ; ulimit -f 64; \(ExternalTools.covey) ctl --endpoints \(server.endpoint) snapshot save \(target)"
        let saved = Subprocess.run("/bin/bash", ["-c", save])
        #expect(saved.status == 5)
        #expect(saved.output.contains("not enough disk space"), "\(saved.output)")
        let left = Subprocess.run("/bin/sh", ["-c", "ls \(target)*"])
        #expect(left.status != 0, "\(left.output)")
    }
}
