// Notices that a target has later revisions of a timeline than the cluster, as it does after all hosts were reverted to a snapshot. The
// cluster then reuses revisions, so continuing that timeline would splice two histories.

import Advice
import BackupModel
import BackupTargets
import CoveyClient
import Primitives
import Protobuf

struct RollbackDetector: Sendable {
    private let client: Client
    private let trust: BackupTrust
    /// The rollback cannot be seen once the cluster has reached that revision again, so it is noted in the target, for all hosts.
    private let marker: String

    init(_ client: Client, _ settings: BackupRunner.Settings, _ timeline: BackupTimeline) {
        self.client = client
        trust = settings.credentials.trust
        marker = timeline.rollbackMarkerPath
    }

    /// The chain must have been listed before this is called.
    func compare(with chain: RestoreChain, in thread: BackupTargetThread) async throws(ArchiveError) {
        guard try await chain.reach.revision > revision() else { return }
        // The names of files could be forged.
        let signed = try await thread.run { [trust] target throws(ArchiveError) in try BackupArchive(target, trust).reach(of: chain) }
        guard try await signed.point.revision > revision() else { return }
        try await noteRollback(in: thread)
    }

    func noteRollback(in thread: BackupTargetThread) async throws(ArchiveError) {
        try await thread.run { [marker] target throws(ArchiveError) in
            try onTarget { () throws(TargetError) in try target.writeAll(marker, [0x0a]) }
        }
    }

    func check(_ thread: BackupTargetThread) async throws(ArchiveError) {
        let found = try await thread.run { [marker] target throws(ArchiveError) in
            try onTarget { () throws(TargetError) in try target.list(marker) }
        }
        guard !found.isEmpty else { return }
        throw .failed(
            "the cluster was ROLLED BACK behind its backups in \(thread.settings.name), and takes none until it is restored. To return "
                + "to the lost data: \(Remedy.restoreBackup("latest")), with -i KEY if it is encrypted. To keep the present data, save a "
                + "snapshot, and run: \(Remedy.restoreBackup("FILE")). If only a copy of the hosts was behind, switch it off, and delete "
                + "\(marker) there")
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
