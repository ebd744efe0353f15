// The operator's inventory file, known record and releases.

import AgentProtocol
import Crypto
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

package struct OperatorFiles: LocalFiles {
    package let inventoryPath: String
    private let directory: StateDirectory
    private let storesRecords: Bool

    package init(inventoryPath: String, directory: StateDirectory, storesRecords: Bool = true) {
        self.inventoryPath = inventoryPath
        self.directory = directory
        self.storesRecords = storesRecords
    }

    package func replaceInventory(_ old: InventoryDocument, with new: InventoryDocument) throws(OperationError) {
        do {
            let path = try resolvedInventoryPath()
            guard try FileSystem.status(path).isRegularFile else { throw OperationError(text: "\(inventoryPath) is not a regular file") }
            let file = try FileSystem.readWithMode(path)
            if file.bytes.elementsEqual(new.text.utf8) { return }
            guard file.bytes.elementsEqual(old.text.utf8) else {
                throw OperationError(text: "\(inventoryPath) was edited while this command was running")
            }
            try FileSystem.write(Array(new.text.utf8), to: path, mode: file.mode & 0o777)
            CommandFailure.note(.preparations)
            try FileSystem.syncParent(of: path)
        } catch { throw OperationError(error) }
    }

    /// Follows symbolic links, so that the file is replaced and not the link.
    private func resolvedInventoryPath() throws(SystemError) -> String {
        var path = inventoryPath
        for _ in 0..<40 {
            let target = try FileSystem.linkTarget(path)
            if target.isEmpty { break }
            path = target.hasPrefix("/") ? target : FileSystem.parent(of: path) + "/" + target
        }
        return path
    }

    package func knownRecord() throws(OperationError) -> VerifiedRecord? { try directory.knownRecord() }

    package func remember(_ record: VerifiedRecord) throws(OperationError) {
        guard storesRecords else { return }
        // Another command may have stored a newer record meanwhile.
        if let known = try knownRecord(), known == record || record.content.order(relativeTo: known.content) == .older { return }
        do {
            try directory.create()
            try FileSystem.write(record.signed.encoded(), to: directory.record, mode: 0o600)
            try FileSystem.syncParent(of: directory.record)
        } catch { throw OperationError(error) }
    }

    private var matchFile: String { directory.root + "/inventory-version" }
    private var matchPrefix: String { StateDirectory.absolute(inventoryPath) + "\n" }

    package func lastMatchedVersion() throws(OperationError) -> String? {
        do {
            let text = String(decoding: try FileSystem.readIfExists(matchFile) ?? [], as: UTF8.self)
            return text.hasPrefix(matchPrefix) ? String(text.dropFirst(matchPrefix.count)) : nil
        } catch { throw OperationError(error) }
    }

    package func rememberMatch(with version: String) throws(OperationError) {
        guard try lastMatchedVersion() != version else { return }
        do { try FileSystem.write(Array((matchPrefix + version).utf8), to: matchFile, mode: 0o600) } catch { throw OperationError(error) }
    }

    package func release(_ inventory: Inventory, mayRun: Bool) throws(OperationError) -> LocalRelease? {
        try ReleaseArtifact(inventory, mayRun: mayRun)?.release
    }

    package func readChunk(_ path: String, at offset: UInt64) throws(OperationError) -> [UInt8] {
        try FileChunkReader(path).read(at: offset)
    }
}

extension StateDirectory {
    /// The file as the newest record on this machine reads it.
    package func resolving(_ file: InventoryFile) throws(OperationError) -> InventoryFile {
        guard file.inventory.uid != nil, let record = try knownRecord() else { return file }
        // A command that acts on the file reports the failure, and `covey inventory pull` must still work.
        return InventoryFile(path: file.path, document: (try? record.content.resolving(file.document)) ?? file.document)
    }

    private var inheritanceMarker: String { root + "/inherited" }

    /// Whether this state comes from a recovery kit or a backup. The cluster then had data, even if no host has a record of it.
    package func isInherited() throws(OperationError) -> Bool {
        do { return try disk.exists(inheritanceMarker) } catch { throw OperationError(error) }
    }

    package func markAsInherited() throws(PKIError) { try disk.pki.write([], to: inheritanceMarker, mode: 0o600) }

    /// A file among the CAs that a recovery kit brings along, with one host name a line.
    package static let evictedHostsFile = "evicted"

    /// According to the known record, and to the recovery kit or the backup from which this machine was restored.
    package func evictedHosts() throws(OperationError) -> [String] {
        let listed: [UInt8]
        do { listed = try disk.readIfExists("\(pki)/\(Self.evictedHostsFile)") ?? [] } catch { throw OperationError(error) }
        let names = String(decoding: listed, as: UTF8.self).split(separator: "\n").map(String.init)
        return Set(names + (try knownRecord()?.evicted ?? [])).sorted()
    }

    /// A file among the CAs that a recovery kit brings along: the last record that the exporting machine had seen.
    package static let kitRecordFile = "record"

    package func recordOfKit() throws(OperationError) -> VerifiedRecord? {
        let path = "\(pki)/\(Self.kitRecordFile)"
        do { return try disk.readIfExists(path).map { try VerifiedRecord(stored: AgentPB.SignedRecord(decoding: $0)) } } catch {
            throw OperationError(.refused, text: "cannot read \(path): \(error).\nImport the recovery kit again, in an empty directory")
        }
    }

    package func addEvictedHosts(_ names: [String]) throws {
        let lines = Set(try evictedHosts() + names).sorted().map { $0 + "\n" }
        try disk.write(Array(lines.joined().utf8), to: "\(pki)/\(Self.evictedHostsFile)", mode: 0o600)
    }

    package func knownRecord() throws(OperationError) -> VerifiedRecord? {
        do {
            guard let bytes = try disk.readIfExists(record) else { return nil }
            return try VerifiedRecord(stored: AgentPB.SignedRecord(decoding: bytes))
        } catch {
            throw OperationError(
                .refused,
                text: "cannot read \(record): \(error).\nIt is this machine's copy of the cluster record. If it is damaged, move "
                    + "it aside; the next command fetches the record from the hosts")
        }
    }
}
