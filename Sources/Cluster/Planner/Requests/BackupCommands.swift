// The requests about backups that an operator sends to a host.

import JSON
import Primitives

/// Takes a full backup now, without waiting for the schedule. Only the elected backup host acts on it.
package struct BackupNowCommand: AgentCommand {
    package static let name = "backup"
    package var pins: Bool
    /// Grows from request to request.
    package var number: Int64

    package init(pins: Bool, number: Int64) { (self.pins, self.number) = (pins, number) }
    package init?(_ json: JSONValue) { self.init(pins: json["pins"]?.bool == true, number: json["number"]?.int64 ?? 0) }
    package var json: JSONValue { .object([.init("pins", .bool(pins)), .init("number", .number(number))]) }
}

/// Lists or reads the files of a directory target on a host. The response is null if the directory or the file does not exist.
package struct BackupFileRequest: AgentCommand {
    package static let name = "backup-file"
    package static let chunkBytes = 1 << 20
    package static let pageFiles = 5_000

    package var target: String
    /// The file to read, or the prefix to list.
    package var name: String
    /// Where to read. Nil lists the files that follow `after`, with their sizes.
    package var offset: Int64?
    package var after: String

    package init(target: String, name: String, offset: Int64? = nil, after: String = "") {
        (self.target, self.name, self.offset, self.after) = (target, name, offset, after)
    }

    package init?(_ json: JSONValue) {
        guard let target = json["target"]?.string, let name = json["name"]?.string, (0..<1 << 60).contains(json["offset"]?.int64 ?? 0)
        else {
            return nil
        }
        self.init(target: target, name: name, offset: json["offset"]?.int64, after: json["after"]?.string ?? "")
    }

    package var json: JSONValue {
        .object([
            .init("target", .string(target)), .init("name", .string(name)), .init("offset", offset.map { .number($0) } ?? .null),
            .init("after", .string(after)),
        ])
    }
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
