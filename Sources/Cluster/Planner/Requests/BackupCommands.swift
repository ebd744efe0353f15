// The requests about backups that an operator sends to a host.

import JSON
import Primitives

/// Takes a full backup now, without waiting for the schedule. Only the elected backup host acts on it.
package struct BackupNowCommand: ParameterlessCommand {
    package static let name = "backup"
    package init() {}
}

/// Requests the backup status. The response is the report of the host's backup worker, or null.
package struct BackupStatusQuery: ParameterlessCommand {
    package static let name = "backups"
    package init() {}
}

/// Stores the cluster's CAs on a host for inclusion in backups. The operator's machine encrypts them to the backup recipients, so the host
/// cannot read them.
package struct StoreCAArchiveCommand: AgentCommand {
    package static let name = "store-ca-archive"
    /// An age-encrypted tar archive.
    package var encrypted: [UInt8]
    /// The archive holds a few small files and two indexes of issued certificates, which are compacted at 256 KiB.
    private static let bytesMax = 1 << 20

    package init(encrypted: [UInt8]) { self.encrypted = encrypted }

    package init?(_ json: JSONValue) {
        guard let text = json["archive"]?.string, let bytes = Base64.decode(text.utf8), !bytes.isEmpty, bytes.count <= Self.bytesMax else {
            return nil
        }
        encrypted = bytes
    }

    package var json: JSONValue { .object([.init("archive", .string(Base64.encode(encrypted)))]) }
}
