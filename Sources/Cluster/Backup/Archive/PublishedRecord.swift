// The newest cluster record of a timeline, in a target. A full backup has only the record of its time, so without this file a restore from
// scratch would undo later revocations (ADR 50).

import BackupModel
import BackupTargets
import Crypto
import Digest
import JSON
import Primitives

package enum PublishedRecord {
    /// Returns the content of the file. Its digest shows without a key whether the target is up to date.
    package static func encode(_ record: [UInt8], of timeline: BackupTimeline, to recipients: [AgeRecipient], _ signer: BackupCredentials)
        throws(ArchiveError) -> [UInt8]
    {
        let document = JSONValue.object([
            .init("name", .string(timeline.recordPath)), .init("sha256", .string(Hexadecimal.encode(SHA256Digest.hash(record)))),
            .init("isEncrypted", .bool(!recipients.isEmpty)),
            .init("content", .string(Base64.encode(try PackedFileWriter.pack(record, to: recipients)))),
        ])
        return Array((try signer.sign(document).text() + "\n").utf8)
    }

    /// Nil if the target has none. This checks only that a host has uploaded it, and not the record's own signatures.
    package static func read(of timeline: BackupTimeline, in archive: BackupArchive, with identities: [AgeIdentity]) throws(ArchiveError)
        -> [UInt8]?
    {
        guard let bytes = try archive.readIfExists(timeline.recordPath, OperatorBundleFile.bytesMax) else { return nil }
        return try decode(bytes, name: timeline.recordPath, with: identities, trust: archive.trust)
    }

    /// What an upload would replace; nil if that is nothing that a host can read. Its uploader is not checked, because a host that was
    /// rolled back may not know the agent CA.
    static func readUnverified(of timeline: BackupTimeline, in archive: BackupArchive, with key: AgeIdentity) throws(ArchiveError)
        -> [UInt8]?
    {
        guard let bytes = try archive.readIfExists(timeline.recordPath, OperatorBundleFile.bytesMax) else { return nil }
        // A damaged file is repaired by the upload.
        return try? decode(bytes, name: timeline.recordPath, with: [key], trust: nil)
    }

    private static func decode(_ bytes: [UInt8], name: String, with identities: [AgeIdentity], trust: BackupTrust?) throws(ArchiveError)
        -> [UInt8]
    {
        // Invalid JSON is reported here.
        guard let json = try? JSONValue(parsing: bytes), json["name"]?.string == name, let isEncrypted = json["isEncrypted"]?.bool,
            let content = json["content"]?.string.flatMap({ Base64.decode($0.utf8) })
        else { throw .damaged(name: name, what: "it is not a record of this timeline") }
        do throws(BackupTrust.Rejection) { try trust?.check(json) } catch { throw .unauthenticated(name: name, reason: error.reason) }
        return try PackedFileReader(content, name, with: isEncrypted ? identities : nil).readAll(bytesMax: OperatorBundleFile.bytesMax)
    }
}

/// This host's copy of the cluster record.
package struct LocalRecord: Sendable {
    let signed: [UInt8]
    let sharedCAs: [UInt8]
    let key: AgeIdentity
    let lacksAccessChanges: @Sendable ([UInt8]) -> Bool

    /// `sharedCAs` let an older recovery kit verify the backups, and are empty before the first rotation. `secret` is known only to the
    /// hosts of the timeline. `lacksAccessChanges` compares the record with another signed one.
    package init(signed: [UInt8], sharedCAs: [UInt8], secret: String, lacksAccessChanges: @escaping @Sendable ([UInt8]) -> Bool) {
        self.signed = signed
        self.sharedCAs = sharedCAs
        key = AgeIdentity(key: SHA256Digest.hash(Array("covey published record\0\(secret)".utf8)))
        self.lacksAccessChanges = lacksAccessChanges
    }

    /// Returns the target's record instead of replacing it, if it has further grants or revocations (ADR 52).
    /// Without `mayWrite`, it only compares.
    package func publish(
        of timeline: BackupTimeline, in archive: BackupArchive, uid: String, to recipients: [AgeRecipient], _ signer: BackupCredentials,
        mayWrite: Bool
    ) throws(ArchiveError) -> [UInt8]? {
        if let stored = try PublishedRecord.readUnverified(of: timeline, in: archive, with: key), lacksAccessChanges(stored) {
            return stored
        }
        guard mayWrite else { return nil }
        let file = try PublishedRecord.encode(signed, of: timeline, to: recipients.isEmpty ? [] : recipients + [key.recipient], signer)
        try onTarget { () throws(TargetError) in
            // A reader needs the rotated CAs to verify the record.
            if !sharedCAs.isEmpty { try archive.target.writeAll(BackupObjectName.sharedCAs(of: timeline.cluster, uid: uid), sharedCAs) }
            try archive.target.writeAll(timeline.recordPath, file)
        }
        return nil
    }
}
