// Writes one full backup to one target: encrypts, uploads, reads back, decrypts and compares. It is decrypted with an ephemeral key that
// never leaves this process. Verification thus covers every byte that a restore needs, without the recipients' private keys on any cluster
// host.

import BackupModel
import BackupTargets
import Crypto
import Digest
import Linux
import Primitives

package struct FullBackup: Sendable {
    package let recipients: [AgeRecipient]
    package let rateBytesMax: Int64
    /// The ephemeral key with which this backup is read back.
    private let ownKey = AgeIdentity.generate()

    package init(to recipients: [AgeRecipient], rateBytesMax: Int64) {
        self.recipients = recipients
        self.rateBytesMax = rateBytesMax
    }

    private var allRecipients: [AgeRecipient] { recipients.isEmpty ? [] : recipients + [ownKey.recipient] }

    /// `complete` fills in the manifest's remaining fields. When this returns, the backup is `taken`.
    package func take(
        _ staged: StagedSnapshot, in timeline: BackupTimeline, into target: any BackupTarget, host: String,
        operatorFiles: [OperatorBundleFile],
        _ complete: (inout BackupManifest) -> Void
    ) throws(ArchiveError) -> BackupManifest {
        let name = BackupName(timeline, revision: staged.facts.revision, taken: staged.taken)
        let isEncrypted = !recipients.isEmpty
        let source = try DatabaseFile(staged.path)
        let stored = try send(name.snapshot(isEncrypted: isEncrypted), target) { writer throws(ArchiveError) in
            var limiter = ByteRateLimiter(bytesPerSecond: rateBytesMax)
            var offset = 0
            while true {
                let chunk: [UInt8]
                do throws(SystemError) { chunk = try source.read(offset, 1 << 20) } catch { throw .disk(error) }
                if chunk.isEmpty { return }
                offset += chunk.count
                try writer.append(chunk)
                limiter.block(after: chunk.count)
            }
        }
        var manifest = BackupManifest(
            name, staged.facts, stored: stored, snapshot: staged.file, recipients: recipients.map(\.description), host: host)
        if !operatorFiles.isEmpty {
            manifest.operatorBundle = try send(name.operatorBundle(isEncrypted: isEncrypted), target) { writer throws(ArchiveError) in
                try writer.append(OperatorBundleFile.write(operatorFiles, at: name.taken))
            }
        }
        complete(&manifest)
        try Self.write(manifest, target)
        return manifest
    }

    private func send(
        _ name: String, _ target: any BackupTarget, _ fill: (PackedFileWriter) throws(ArchiveError) -> Void
    ) throws(ArchiveError) -> BackupManifest.StoredFile {
        let writer = try PackedFileWriter(target, name, to: allRecipients)
        do throws(ArchiveError) {
            try fill(writer)
            return try writer.finish()
        } catch {
            writer.abandon()
            throw error
        }
    }

    /// Reads the backup from the target and decrypts it. Throws if anything differs from the manifest.
    package func readBack(_ manifest: BackupManifest, from target: any BackupTarget) throws(ArchiveError) {
        let reader = PackedFileReader(target, manifest.snapshotName, with: [ownKey])
        let digest = SHA256Digest()
        var limiter = ByteRateLimiter(bytesPerSecond: rateBytesMax)
        var bytes: Int64 = 0
        while let chunk = try reader.next() {
            digest.update(chunk)
            bytes += Int64(chunk.count)
            limiter.block(after: chunk.count)
        }
        guard reader.stored == manifest.stored else {
            throw .differs(name: manifest.snapshotName, what: "the \(reader.stored?.bytes ?? 0) bytes read back differ from those written")
        }
        guard manifest.snapshot == BackupManifest.StoredFile(bytes: bytes, sha256: Hexadecimal.encode(digest.finish())) else {
            throw .differs(name: manifest.snapshotName, what: "its content is different")
        }
        guard manifest.operatorBundle != nil else { return }
        _ = try BackupArchive(target).operatorFiles(of: manifest, with: [ownKey])
    }

    package static func write(_ manifest: BackupManifest, _ target: any BackupTarget) throws(ArchiveError) {
        do throws(TargetError) { try target.writeAll(manifest.name.manifest, Array(manifest.text.utf8)) } catch { throw .target(error) }
    }
}
