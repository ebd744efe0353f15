// The requests about backups that an operator sends to a host.

import JSON
import Primitives

/// Take a full backup of the cluster now, without waiting for the schedule. The host whose turn it is takes the backup; the others
/// do nothing.
package struct BackUpNow: PlainOrder {
    package static let name = "backup"
    package init() {}
}

/// Ask for the state of the backups. The answer is the report of the host's backup process, or null.
package struct AskForBackups: PlainOrder {
    package static let name = "backups"
    package init() {}
}

/// Store the cluster's certificate authorities for its backups. They are sealed on the operator's machine for those who can open
/// the backups, so hosts keep what they cannot read.
package struct KeepAuthorities: HostOrder {
    package static let name = "keep-authorities"
    /// The bytes of a sealed tar archive.
    package var sealed: [UInt8]
    /// The archive has small files, and two books that are rewritten when they reach 256 KiB.
    private static let bytesMax = 1 << 20

    package init(sealed: [UInt8]) { self.sealed = sealed }

    package init?(_ json: JSONValue) {
        guard let text = json["sealed"]?.string, let bytes = Base64.decode(text.utf8), !bytes.isEmpty, bytes.count <= Self.bytesMax else {
            return nil
        }
        sealed = bytes
    }

    package var json: JSONValue { .object([.init("sealed", .string(Base64.encode(sealed)))]) }
}
