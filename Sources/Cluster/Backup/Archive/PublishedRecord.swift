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
        let name = timeline.recordPath
        guard let bytes = try archive.readIfExists(name, OperatorBundleFile.bytesMax) else { return nil }
        // Invalid JSON is reported here.
        guard let json = try? JSONValue(parsing: bytes), json["name"]?.string == name, let isEncrypted = json["isEncrypted"]?.bool,
            let content = json["content"]?.string.flatMap({ Base64.decode($0.utf8) })
        else { throw .damaged(name: name, what: "it is not a record of this timeline") }
        do throws(BackupTrust.Rejection) { try archive.trust.check(json) } catch {
            throw .unauthenticated(name: name, reason: error.reason)
        }
        return try PackedFileReader(content, name, with: isEncrypted ? identities : nil).readAll(bytesMax: OperatorBundleFile.bytesMax)
    }
}
