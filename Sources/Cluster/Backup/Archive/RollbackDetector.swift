// Notices that a target has later revisions of a timeline than the cluster, as it does after all hosts were reverted to a snapshot. The
// cluster then reuses revisions, so continuing that timeline would splice two histories.

import Advice
import BackupModel
import CoveyClient
import Linux
import Primitives
import Protobuf

struct RollbackDetector: Sendable {
    private let client: Client
    private let trust: BackupTrust
    /// It has the evidence, which is gone once the cluster has reached that revision again.
    private let file: String

    init(_ client: Client, _ settings: BackupRunner.Settings, _ timeline: BackupTimeline) {
        self.client = client
        trust = settings.credentials.trust
        file = "\(settings.directory)/rolled-back-\(ClusterIDText.text(timeline.id))"
    }

    /// The chain must have been listed before this is called.
    func compare(with chain: RestoreChain, in thread: BackupTargetThread) async throws(ArchiveError) {
        guard try await chain.reach.revision > revision() else { return }
        // The names of files could be forged.
        let signed = try await thread.run { [trust] target throws(ArchiveError) in try BackupArchive(target, trust).reach(of: chain) }
        guard case let current = try await revision(), signed.point.revision > current, !FileSystem.mayExist(file) else { return }
        let evidence = "it was at revision \(current) when \(thread.settings.name) already had \(signed.point.revision)"
        do throws(SystemError) { try FileSystem.write(Array(evidence.utf8), to: file, mode: 0o600) } catch { throw .disk(error) }
    }

    func check() throws(ArchiveError) {
        let evidence: [UInt8]?
        do throws(SystemError) { evidence = try FileSystem.readIfExists(file) } catch { throw .disk(error) }
        guard let evidence else { return }
        throw .failed(
            "the cluster was ROLLED BACK: \(String(decoding: evidence, as: UTF8.self)). It takes no backups until it is restored. "
                + "To get the lost writes back: \(Remedy.restoreBackup("latest")). To keep its present data instead, save a snapshot, "
                + "and run: \(Remedy.restoreBackup("FILE"))")
    }

    /// Waits for a quorum, because a single member may merely be behind.
    private func revision() async throws(ArchiveError) -> Int64 {
        while true {
            do throws(ClientError) {
                if let header = try await client.kv.range(RangeRequest(key: [0], countOnly: true)).header { return header.revision }
            } catch { guard error.code == .unavailable || error.code == .deadlineExceeded else { throw .failed("\(error)") } }
            do { try await Task.sleep(for: .seconds(1)) } catch { throw .cancelled }
        }
    }
}
