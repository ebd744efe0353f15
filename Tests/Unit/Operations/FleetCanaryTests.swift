// A member that performs worse with a new release is rolled back. Each new release is the binary under test with an injected fault.

import Crypto
import Glibc
import LMDB
import Linux
import MVCC
import TestSupport
import Testing

extension FleetTests {
    /// Creates a binary that reports a newer version, and runs `first` before it serves.
    private func name(_ binary: String, _ first: String, in fleet: Fleet) throws {
        let path = "\(fleet.directory)/\(binary)"
        let script = """
            #!/bin/sh
            case "$*" in
            --version) echo "covey 9.9.9" ;;
            *--check-config) exit 0 ;;
            *) \(first); exec \(ExternalTools.covey) "$@" ;;
            esac

            """
        try FileSystem.write(Array(script.utf8), to: path, mode: 0o755)
        let key = String(decoding: try FileSystem.read(fleet.directory + "/release.pub"), as: UTF8.self).prefix { $0 != "\n" }
        let signed = Subprocess.run(ExternalTools.covey, ["artifact", "sign", path, "--key", fleet.directory + "/release.key"])
        try #require(signed.status == 0, "\(signed.output)")
        let server = "  server: {artifact: {file: \(path), keys: {release: \"\(key)\"}}}\n  hosts:\n"
        try FileSystem.write(
            Array(fleet.inventory("").replacing("  hosts:\n", with: server).utf8), to: fleet.directory + "/cluster.yaml", mode: 0o600)
    }

    /// Changes a value in the store of an idle member, as a defective release would.
    private func change(_ old: String, to new: String, inStoreAt path: String) throws {
        let store = try LMDBStore.open(path)
        var batch = StoreBatch(number: 1)
        store.view().scan(.key, from: [], to: nil) { key, value in
            let (key, value) = ([UInt8](key), [UInt8](value))
            let changed = value.replacing(Array(old.utf8), with: Array(new.utf8))
            if changed != value { batch.put(.key, key, changed) }
            return true
        }
        try #require(!batch.isEmpty)
        store.submit(batch)
        store.waitUntilCommitted()
        #expect(store.failure == nil)
    }

    /// Takes half a minute and covers rules that seldom change, so it is opt-in (CONTRIBUTING.md).
    @Test(
        .enabled(
            if: ExternalTools.environment("CANARIES") == "true" && ExternalTools.required(ExternalTools.etcd35), "opt-in: CANARIES=true"))
    func `a release that fails requests or corrupts data is rolled back`() throws {
        let fleet = try Fleet()
        let directory = fleet.directory
        try #require(fleet.covey("enroll", "--remote-shell", "env COVEY_AGENT_ROOT=\(directory)/HOST").status == 0)
        for host in fleet.hosts { fleet.start(host) }
        let made = fleet.covey("apply")
        try #require(made.status == 0, "\(made.output)")
        // The first follower is the canary, and the only member whose address the test fleet exposes.
        #expect(fleet.covey("member", "move-leader", "--to", "n3").status == 0)
        #expect(try fleet.etcdctl("put", "greeting", "hello").status == 0)
        #expect(Subprocess.run(ExternalTools.covey, ["artifact", "key", "release", "--output-dir", directory]).status == 0)

        let client = directory + "/state/main/client"
        // The server does not see what follows the #.
        let writes = UpProcess(
            [
                "-s", "-o", "/dev/null", "--rate", "40/s", "--retry", "0", "--cacert", client + "/ca.crt", "--cert", client + "/client.crt",
                "--key", client + "/client.key", "-d", #"{"key":"YQ==","value":"YQ=="}"#, fleet.endpoint + "/v3/kv/put#[1-1000000]",
            ], command: ["/usr/bin/curl"], name: "writes", logs: directory)
        try name("failing", "export COVEY_FAILPOINTS=member.propose=error:EIO@1+", in: fleet)
        let failing = fleet.covey("upgrade", "--canary", "5m")
        #expect(failing.status == 1 && failing.output.contains(" calls to n1 failed in the last minute, "), "\(failing.output)")
        #expect(failing.output.contains("n1 runs its previous release again"), "\(failing.output)")
        _ = writes.end("TERM")
        #expect(try fleet.etcdctl("put", "a", "b").status == 0)

        try name("changing", "true", in: fleet)
        let upgrade = UpProcess(
            ["--canary", "5m", "-f", directory + "/cluster.yaml", "--state-dir", directory + "/state"],
            command: [ExternalTools.covey, "upgrade"],
            name: "upgrade", logs: directory)
        try #require(upgrade.waitForOutput("n1  healthy; observing it as a canary for 300 s"), "\(upgrade.events)")
        try change("hello", to: "jello", inStoreAt: directory + "/n1/var/lib/covey/main/member/store")
        // A member refuses to start on such data with any release.
        #expect(
            upgrade.waitForOutput("n1 was rolled back to its previous release, but refuses to start because its data differs"),
            "\(upgrade.events)")
        // The process has already exited. This only collects its exit code.
        #expect(upgrade.end("0") == 1)
        #expect(upgrade.events.contains("data hash mismatch: n1 has "), "\(upgrade.events)")

        // Replace the member as the message advises, with the release that the others run.
        try FileSystem.write(Array(fleet.inventory("").utf8), to: directory + "/cluster.yaml", mode: 0o600)
        let replaced = fleet.covey("member", "replace", "n1", "n4")
        #expect(replaced.status == 0, "\(replaced.output)")
        #expect(try fleet.etcdctl("get", "greeting").output == "greeting\nhello\n")
    }
}
