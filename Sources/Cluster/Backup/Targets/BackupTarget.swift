// A location that stores files by name. All calls block. Transient errors, such as a broken connection or an overloaded store, are retried
// here chunk by chunk; errors that are thrown are final.

import BackupModel
import Primitives

package protocol BackupTarget: AnyObject {
    /// The target's name and URL: `offsite (s3://covey-backups/prod)`.
    var title: String { get }

    /// All files whose names begin with `prefix`, sorted by name.
    func list(_ prefix: String) throws(TargetError) -> [StoredObject]

    /// At most `count` bytes from `offset` on. Fewer bytes, or none, are returned only at the end.
    func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8]

    /// The file appears under its name only when it is complete, and then replaces an existing one.
    func write(_ name: String) throws(TargetError) -> any TargetUpload
}

/// A target may be shared with other clusters. Deletion is therefore not part of `BackupTarget`, and is left to `BackupRemover`.
package protocol PrunableTarget: BackupTarget {
    func remove(_ name: String) throws(TargetError)

    /// Deletes the leftovers of interrupted uploads under `prefix` that are more than a day old.
    func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError)
}

/// A file that is being written. `finish` or `abandon` ends it.
package protocol TargetUpload: AnyObject {
    func append(_ bytes: RawSpan) throws(TargetError)
    func finish() throws(TargetError)
    /// Aborts the upload and deletes its parts, if the target is still reachable.
    func abandon()
}

package struct StoredObject: Equatable, Sendable {
    package var name: String
    package var bytes: Int64

    package init(name: String, bytes: Int64) {
        self.name = name
        self.bytes = bytes
    }
}

package struct TargetError: Error, Equatable, Sendable, CustomStringConvertible {
    package enum Kind: Equatable, Sendable {
        /// The target does not respond, or the connection keeps breaking.
        case unreachable
        /// The target does not accept our credentials, or they do not allow this.
        case refused
        case full
        case missing
        /// The target or its settings in the inventory are misconfigured.
        case setup
        case failed
    }

    package var kind: Kind
    package var target: String
    package var what: String

    package init(_ kind: Kind, _ target: String, _ what: String) {
        self.kind = kind
        self.target = target
        self.what = what
    }

    package var description: String { "target \(target): \(what)" }
}

extension BackupTarget {
    /// The size of one chunk: small enough to resend when a connection breaks.
    package static var chunkBytes: Int { 8 << 20 }

    func error(_ kind: TargetError.Kind, _ what: String) -> TargetError { TargetError(kind, title, what) }

    /// Reads a small file. Throws when it is longer than `bytesMax`.
    package func readAll(_ name: String, bytesMax: Int) throws(TargetError) -> [UInt8] {
        let bytes = try read(name, at: 0, count: bytesMax + 1)
        guard bytes.count <= bytesMax else { throw error(.failed, "\(name) exceeds the limit of \(bytesMax) bytes") }
        return bytes
    }

    package func writeAll(_ name: String, _ bytes: [UInt8]) throws(TargetError) {
        let upload = try write(name)
        do throws(TargetError) {
            try upload.append(bytes.rawSpan)
            try upload.finish()
        } catch {
            upload.abandon()
            throw error
        }
    }
}

package enum BackupTargetFactory {
    /// Opens a target of the inventory, with the credentials on this machine.
    package static func open(_ settings: TargetSettings) throws(TargetError) -> any BackupTarget {
        switch settings.location {
        case .directory(let path):
            let target = DirectoryTarget(path, name: settings.name)
            try target.checkResponds()
            return target
        case .s3: return try S3Target(settings)
        case .sftp: return try SFTPTarget(settings)
        }
    }
}
