// Writes one full backup to one target: encrypts, uploads, reads back, decrypts and compares. It is decrypted with an ephemeral key that
// never leaves this process. Verification thus covers every byte that a restore needs, without the recipients' private keys on any cluster
// host.

import BackupModel
import BackupTargets
import Crypto
import Digest
import JSON
import Linux
import Primitives

package struct FullBackup: Sendable {
    package let recipients: [AgeRecipient]
    package let rateBytesMax: Int64
    /// The ephemeral key with which this backup is read back.
    private let ownKey: AgeIdentity
    private let credentials: BackupCredentials

    package init(to recipients: [AgeRecipient], ownKey: AgeIdentity, _ credentials: BackupCredentials, rateBytesMax: Int64) {
        (self.recipients, self.ownKey, self.credentials, self.rateBytesMax) = (recipients, ownKey, credentials, rateBytesMax)
    }

    var allRecipients: [AgeRecipient] { recipients.isEmpty ? [] : recipients + [ownKey.recipient] }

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
        manifest.taken = staged.taken
        manifest.isClockUnconfirmed = staged.isClockUnconfirmed
        manifest.hasCAKeys = operatorFiles.contains { $0.name == OperatorBundleFile.encryptedCAs }
        if !operatorFiles.isEmpty {
            manifest.operatorBundle = try send(name.operatorBundle(isEncrypted: isEncrypted), target) { writer throws(ArchiveError) in
                try writer.append(OperatorBundleFile.write(operatorFiles, at: name.taken))
            }
        }
        complete(&manifest)
        try write(manifest, target)
        return manifest
    }

    private func send(
        _ name: String, _ target: any BackupTarget, _ fill: (PackedFileWriter) throws(ArchiveError) -> Void
    ) throws(ArchiveError) -> BackupManifest.StoredFile {
        let writer = PackedFileWriter(try onTarget { () throws(TargetError) in try target.write(name) }, to: allRecipients)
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
            throw .damaged(name: manifest.snapshotName, what: "the \(reader.stored?.bytes ?? 0) bytes read back differ from those written")
        }
        guard manifest.snapshot == BackupManifest.StoredFile(bytes: bytes, sha256: Hexadecimal.encode(digest.finish())) else {
            throw .damaged(name: manifest.snapshotName, what: "its content is different")
        }
        guard manifest.operatorBundle != nil else { return }
        _ = try BackupArchive(target, credentials.trust).operatorFiles(of: manifest, with: [ownKey])
    }

    /// Signs the manifest, and writes it with one field per line.
    package func write(_ manifest: BackupManifest, _ target: any BackupTarget) throws(ArchiveError) {
        let lines = (try credentials.sign(manifest.json).members ?? []).map { "  \"\($0.name)\": \($0.value.text())" }
        let bytes = Array(("{\n" + lines.joined(separator: ",\n") + "\n}\n").utf8)
        try onTarget { () throws(TargetError) in try target.writeAll(manifest.name.manifest, bytes) }
        guard try TargetFileReader(target, manifest.name.manifest).read(bytes.count + 1) == bytes else {
            throw .damaged(name: manifest.name.manifest, what: "it differs from what was written")
        }
    }
}
