// Verifies a backup with a test restore: it starts a single member on Unix sockets, which must report the same hash and key count as the
// cluster at that revision. Afterwards the member is stopped and its directory deleted.
//
// The server is always Covey, whichever engine the cluster runs; it reads etcd's snapshots exactly as etcd does.

import BackupModel
import CoveyClient
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import Protobuf
import WAL

package struct TestRestore {
    /// The path of `covey` itself.
    package var binary: String
    /// A temporary directory for the test restore. Its path must be short, because it contains sockets.
    package var directory: String

    package init(binary: String, directory: String) {
        self.binary = binary
        self.directory = directory
    }

    /// What the restored member reports.
    private struct Outcome {
        var hash: UInt32
        var compactRevision: Int64
        var keys: Int64
    }

    private struct Failure: Error, CustomStringConvertible {
        var description: String
        var exit: SupervisedProcess.Exit?
        init(_ description: String, exit: SupervisedProcess.Exit? = nil) {
            self.description = description
            self.exit = exit
        }
    }

    /// How a member that is started on the snapshot differs from the cluster at the revision of `facts`; nil if it matches.
    package func difference(of snapshot: String, from facts: SnapshotSummary) async -> String? {
        do throws(Failure) {
            let outcome = try await run(snapshot, revision: facts.hashRevision ?? facts.revision, compactRevision: facts.compactRevision)
            guard outcome.compactRevision == facts.compactRevision else {
                return "the test restore is compacted at revision \(outcome.compactRevision), the cluster at \(facts.compactRevision)"
            }
            guard outcome.hash == facts.hashKV else {
                return
                    "the test restore has the hash \(String(outcome.hash, radix: 16)), the cluster \(String(facts.hashKV ?? 0, radix: 16))"
            }
            return outcome.keys == facts.keys ? nil : "the test restore has \(outcome.keys) keys, the cluster \(facts.keys)"
        } catch {
            // `systemctl kill -s HUP` signals every process of the worker's unit, which says nothing about the backup.
            return error.exit == .signal(SIGHUP) ? await difference(of: snapshot, from: facts) : "\(error)"
        }
    }

    /// `compactRevision`: the cluster's compaction revision. The restored member compacts to it too, because the hash depends on it. 0
    /// leaves the backup as it is.
    private func run(_ snapshot: String, revision: Int64, compactRevision: Int64) async throws(Failure) -> Outcome {
        try makeDirectory()
        let data = directory + "/data"
        defer {
            FileSystem.removeGradually(data + "/member/store/data.mdb")
            removeDirectory()
        }
        let name = ["--name=trial", "--initial-cluster=trial=http://localhost:2380", "--initial-advertise-peer-urls=http://localhost:2380"]
        try await finish(start("restore", ["util", "snapshot", "restore", snapshot, "--data-dir=\(data)"] + name), "restore")
        // The passwords are unknown here, and no other user can reach this member.
        try switchOffAuth(data + "/member/store")
        let server = try start(
            "server",
            [
                "run-member", String(getpid()), "--data-dir=\(data)", "--listen-client-urls=unix://\(directory)/c",
                "--advertise-client-urls=http://localhost:2379",
                "--listen-peer-urls=unix://\(directory)/p", "--quota-backend-bytes=1099511627776",
            ] + name)
        defer { stop(server) }
        var configuration = ClientConfiguration(endpoints: ["unix://\(directory)/c"])
        let seconds: Int
        do throws(ArchiveError) { seconds = StoreTimeout.seconds(900, storeBytes: try DatabaseFile(snapshot).bytes) } catch {
            throw Failure("\(error)")
        }
        configuration.timeout = .seconds(seconds)
        let client: Client
        do throws(ClientError) { client = try Client(configuration) } catch { throw Failure("\(error)") }
        defer { client.close() }
        try await waitUntilServing(client, server, seconds: seconds)
        do throws(ClientError) {
            if compactRevision > 0 { try await compact(client, to: compactRevision) }
            let response = try await client.maintenance.hashKV(HashKVRequest(revision: revision))
            let keys = try await VoterHashVerifier.counted(client, revision)
            // Also read some keys, because a correct count does not prove that they are readable.
            _ = try await client.kv.range(RangeRequest(key: [0], rangeEnd: [0], limit: 1000))
            return Outcome(hash: response.hash, compactRevision: max(0, response.compactRevision), keys: keys)
        } catch { throw Failure("test restore: a request failed: \(error)") }
    }

    private func compact(_ client: Client, to revision: Int64) async throws(ClientError) {
        do throws(ClientError) { _ = try await client.kv.compact(CompactionRequest(revision: revision, physical: true)) } catch {
            guard error.message.contains("has been compacted") else { throw error }
        }
    }

    private func waitUntilServing(_ client: Client, _ server: SupervisedProcess, seconds: Int) async throws(Failure) {
        let end = Clock.monotonic() + UInt64(seconds) * 1_000_000_000
        while Clock.monotonic() < end {
            if let exit = server.exit() {
                throw Failure("test restore: the member failed to start: \(exit): \(logTail("server"))", exit: exit)
            }
            // Errors are expected until the member listens, so they are ignored.
            if let status = try? await client.maintenance.status(StatusRequest(), CallOptions(deadline: .after(.seconds(5)))),
                status.leader != 0
            {
                return
            }
            try? await Task.sleep(nanoseconds: 50_000_000)
        }
        throw Failure("test restore: the member is not serving after \(seconds) s: \(logTail("server"))")
    }

    private func switchOffAuth(_ path: String) throws(Failure) {
        do throws(StoreError) {
            let store = try LMDBStore.open(path)
            var batch = StoreBatch(number: 1)
            batch.put(.auth, Array("authEnabled".utf8), [0])
            store.submit(batch)
            store.waitUntilCommitted()
            if let failure = store.failure { throw failure }
        } catch { throw Failure("\(error)") }
    }

    // MARK: Processes and files

    private func start(_ name: String, _ words: [String]) throws(Failure) -> SupervisedProcess {
        do throws(SystemError) { return try SupervisedProcess.start(binary, ["covey"] + words, log: "\(directory)/\(name).log") } catch {
            throw Failure("\(error)")
        }
    }

    private func finish(_ process: SupervisedProcess, _ name: String) async throws(Failure) {
        while true {
            if let exit = process.exit() {
                guard exit == .code(0) else { throw Failure("test restore failed: \(exit): \(logTail(name))", exit: exit) }
                return
            }
            do { try await Task.sleep(nanoseconds: 20_000_000) } catch {
                stop(process)
                throw Failure("stopped")
            }
        }
    }

    /// Kills the process; its data is disposable.
    private func stop(_ process: SupervisedProcess) {
        if process.exit() != nil { return }
        process.send(SIGKILL)
        while process.exit() == nil { usleep(5_000) }
    }

    private func logTail(_ name: String) -> String {
        // An unreadable log counts as empty.
        guard let file = try? DatabaseFile("\(directory)/\(name).log"), let bytes = try? file.read(max(0, file.bytes - 2000), 2000) else {
            return ""
        }
        return String(decoding: bytes, as: UTF8.self).split(whereSeparator: \.isNewline).suffix(2).joined(separator: " | ")
    }

    private func makeDirectory() throws(Failure) {
        removeDirectory()
        do throws(SystemError) {
            guard try FileSystem.makeDirectory(directory) else { throw SystemError("mkdir", directory, code: EEXIST) }
        } catch { throw Failure("\(error)") }
    }

    func removeDirectory() {
        // If something cannot be deleted, the next test restore fails and reports it.
        bestEffort { try FileSystem.removeTree(directory) }
    }
}
