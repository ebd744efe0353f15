// Everything about a cluster that only the operator's machine has, in one encrypted tar file. Every backup contains one as well.
//
//     ca/agent-ca.crt, ca/agent-ca.key, ...    the CAs that are trusted now; their certificates carry the cluster's UID
//     ca/issued, ca/revoked                    the indexes of certificates
//     ca/evicted                               the names of evicted hosts, whose backups must not be trusted
//     ca/record                                the last cluster record, which a restore continues unless it finds a later one
//     cluster.yaml                             the inventory in effect; a backup has its own copy instead

import Advice
import AgentProtocol
import BackupModel
import Crypto
import IO
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules

struct RecoveryKit {
    let uid: String
    /// Of the agent CA. Anybody can encrypt a kit to a public key, so only this shows whose it is.
    let fingerprint: String
    private let files: [OperatorBundleFile]

    private static let recordPath = OperatorBundleFile.caDirectory + StateDirectory.kitRecordFile

    // MARK: Writing

    static func files(of directory: StateDirectory) throws -> [OperatorBundleFile] {
        let evicted = try directory.evictedHosts().map { $0 + "\n" }.joined()
        var files = [OperatorBundleFile(OperatorBundleFile.caDirectory + StateDirectory.evictedHostsFile, Array(evicted.utf8))]
        if let record = try directory.knownRecord() ?? directory.recordOfKit() {
            files.append(OperatorBundleFile(recordPath, record.signed.encoded()))
        }
        for name in try FileSystem.names(in: directory.pki) where isIncluded(name) {
            files.append(
                OperatorBundleFile(OperatorBundleFile.caDirectory + name, try PKIFileSystem.local.read("\(directory.pki)/\(name)")))
        }
        return files
    }

    private static func isIncluded(_ name: String) -> Bool {
        ["issued", "revoked", "reclaimed", SharedCAs.versionFile].contains(name)
            || [".crt", ".key", ".operators"].contains(where: name.hasSuffix)
    }

    static func encrypted(_ files: [OperatorBundleFile], to recipients: [AgeRecipient]) -> [UInt8] {
        AgeEncryptor.encrypt(OperatorBundleFile.write(files, at: BackupTimestamp(nanoseconds: Int64(Clock.wall()))), to: recipients)
    }

    /// The backup keys, without those that a compromise has exposed.
    static func usualRecipients(_ command: ClusterCommand) throws(OperationError) -> [AgeRecipient] {
        let record = try command.directory.knownRecord()?.content
        let own = command.inventory.backup?.caRecipients ?? []
        let inEffect = record.map { $0.inventory.inventory.backup?.caRecipients ?? [] } ?? own
        // An old checkout may have a retired key, and an operator without the CA keys may have applied their own.
        for key in Set(own).symmetricDifference(inEffect).sorted() {
            TerminalOutput.error("! \(key) gets no CA keys, because \(command.file.path) and the inventory in effect disagree about it.\n")
        }
        let listed = own.filter(inEffect.contains)
        let trusted = record?.caRecipients(of: command.inventory).filter(listed.contains) ?? listed
        for key in listed where !trusted.contains(key) {
            TerminalOutput.error("! \(key) gets no CA keys, because it could decrypt the compromised ones. Replace it in spec.backup.\n")
        }
        return trusted.compactMap { AgeRecipient($0) }
    }

    /// A kit that was written to a file.
    struct Export {
        var path: String
        var recipients: [AgeRecipient]
        var fingerprint: String
        /// The new name of the kit that was at `path`.
        var previousPath: String?
        /// The identity that was generated because there were no recipients. It is stored nowhere.
        var identity: AgeIdentity?

        var fingerprintNotice: String { "Keep the kit's fingerprint with its key: \(fingerprint)\n" }

        var identityNotice: String {
            identity.map {
                "This key decrypts \(path). It is shown only once; save it in a file or a password manager, apart from the kit:\n"
                    + "\($0.secretText)\n"
            } ?? ""
        }
    }

    /// Never overwrites a file. Without `path`, the kit is written beside the inventory, and the previous one is renamed. Without
    /// `recipients`, it is encrypted to those of the backups, or to a new identity.
    static func export(_ command: ClusterCommand, to path: String? = nil, recipients: [AgeRecipient] = []) throws(OperationError) -> Export
    {
        do {
            let fingerprint = CAFingerprint.of(try CAStore(command.directory.pki, .agent).current)
            var export = Export(path: path ?? usualStem(command) + ".age", recipients: recipients, fingerprint: fingerprint)
            let exists = try PKIFileSystem.local.exists(export.path)
            guard !exists || path == nil else {
                throw OperationError(.refused, text: "\(export.path) already exists and will not be overwritten")
            }
            if recipients.isEmpty { export.recipients = try usualRecipients(command) }
            if export.recipients.isEmpty {
                let identity = AgeIdentity.generate()
                (export.identity, export.recipients) = (identity, [identity.recipient])
            }
            let inventory = OperatorBundleFile(OperatorBundleFile.inventory, Array(try inventoryInEffect(command).text.utf8))
            let content = encrypted(try files(of: command.directory) + [inventory], to: export.recipients)
            if exists { export.previousPath = try keepPreviousKit(usualStem(command)) }
            try PKIFileSystem.local.write(content, to: export.path, mode: 0o600)
            if case let own = ExternalCA.paths(in: command.inventory), !own.isEmpty {
                TerminalOutput.error("! Neither the kit nor a backup includes your own CA. Store it too: \(own.joined(separator: ", "))\n")
            }
            return export
        } catch { throw OperationError(error) }
    }

    /// This machine's file may be an old checkout. Without reachable hosts, it may also be newer than the known record.
    private static func inventoryInEffect(_ command: ClusterCommand) throws -> InventoryDocument {
        guard let record = try command.directory.knownRecord()?.content,
            record.isUndone(by: command.source.inventory, resolved: command.inventory)
        else { return command.file.document }
        TerminalOutput.error("! \(command.file.path) is outdated, so the kit has the inventory in effect.\n")
        return try record.inventory.withoutLocalSettings.with(command.inventory.ssh).withUID(command.uid)
    }

    /// It is named after the state directory, because another cluster may have the same name.
    private static func usualStem(_ command: ClusterCommand) -> String {
        let parent = command.file.path.lastIndex(of: "/").map { String(command.file.path[...$0]) } ?? ""
        return "\(parent)\(command.directory.root.split(separator: "/").last ?? "")-recovery-kit"
    }

    /// Returns the path of the copy. The original stays until its successor has been written.
    private static func keepPreviousKit(_ stem: String) throws(PKIError) -> String {
        var number = 1
        while try PKIFileSystem.local.exists("\(stem).old-\(number).age") { number += 1 }
        let path = "\(stem).old-\(number).age"
        try PKIFileSystem.local.write(try PKIFileSystem.local.read(stem + ".age"), to: path, mode: 0o600)
        return path
    }

    /// A failure is only reported, because the cluster exists, and status reminds of the kit until one has been stored.
    static func writeAfterBootstrap(_ command: ClusterCommand, _ session: OperatorSession) {
        guard session.identity.caSet != nil, session.reader.record?.hasRecoveryKit != true else { return }
        let again = Remedy.exportRecoveryKit.command(file: command.file.path)
        do throws(OperationError) {
            let kit = try export(command)
            session.console.log("wrote the recovery kit \(kit.path). Copy it off this machine, then confirm that: \(again) --stored")
            TerminalOutput.error(kit.identityNotice + kit.fingerprintNotice)
        } catch { session.console.log("! the recovery kit was not written: \(error.text). To try again: \(again)") }
    }

    // MARK: Reading

    init(encrypted ciphertext: [UInt8], _ identities: [AgeIdentity], source: String) throws(PKIError) {
        let archive: [UInt8]
        do throws(AgeError) { archive = try AgeDecryptor.decrypt(ciphertext, with: identities) } catch {
            throw .library(what: source, reason: error.description)
        }
        guard let files = OperatorBundleFile.read(archive), let kit = RecoveryKit(files) else {
            throw .library(what: source, reason: "is not a recovery kit")
        }
        self = kit
    }

    /// Finds the kit among the files of a backup; nil if there is none.
    init?(_ files: [OperatorBundleFile]) {
        let path = OperatorBundleFile.caDirectory + "agent-ca"
        // Files without a readable agent CA are not a kit.
        guard files.contains(where: { $0.name == path + ".key" }), let pem = files.first(where: { $0.name == path + ".crt" })?.bytes,
            let ca = (try? Certificate.chain(pem: pem))?.first, let uid = ca.clusterUID, Hexadecimal.decode(uid)?.count == 16
        else { return nil }
        self.uid = uid
        self.files = files
        fingerprint = CAFingerprint.of(ca)
    }

    /// The inventory without its hooks; nil if the kit has none.
    func inventory() throws(InventoryDocument.Failure) -> InventoryDocument? {
        guard let file = files.first(where: { $0.name == OperatorBundleFile.inventory }) else { return nil }
        let stored = try InventoryDocument(parsing: String(decoding: file.bytes, as: UTF8.self), name: "the kit's inventory")
        return try stored.withoutLocalSettings.with(stored.inventory.ssh).withUID(uid)
    }

    /// Installs all CAs or none, because their directory gets its final name last.
    func install(in directory: StateDirectory, of inventory: Inventory, onlyClientCA: Bool = false) throws(PKIError) {
        guard inventory.uid == uid else {
            throw .library(
                what: "the recovery kit of cluster \(uid)", reason: "does not belong to cluster \(inventory.uid ?? inventory.name)")
        }
        guard try !PKIFileSystem.local.exists(directory.pki) else {
            throw .library(what: directory.pki, reason: "already exists, and CAs are never overwritten; move it aside if it is not needed")
        }
        let staging = "\(directory.pki).\(Hexadecimal.encode(SecureRandom.bytes(4)))"
        defer { bestEffort { try FileSystem.removeFlatDirectory(staging) } }
        try directory.create()
        try directory.markAsInherited()
        try PKIFileSystem.local.makeDirectories(staging)
        for file in files where file.name.hasPrefix(OperatorBundleFile.caDirectory) {
            let name = String(file.name.dropFirst(OperatorBundleFile.caDirectory.count))
            guard !name.utf8.contains(UInt8(ascii: "/")), Self.isIncluded(name) || name == StateDirectory.evictedHostsFile else {
                continue
            }
            if onlyClientCA, !name.hasPrefix("client-ca."), !["issued", "revoked"].contains(name) { continue }
            try PKIFileSystem.local.write(file.bytes, to: "\(staging)/\(name)", mode: name.hasSuffix(".crt") ? 0o644 : 0o600)
        }
        if !onlyClientCA {
            _ = try CertificateAuthority(
                certificate: Certificate.load(staging + "/agent-ca.crt")[0],
                key: PrivateKey.load(staging + "/agent-ca.key", mustBePrivate: true))
            try installRecord(in: staging)
        }
        try PKIFileSystem.local.rename(staging, to: directory.pki)
    }

    private func installRecord(in pki: String) throws(PKIError) {
        guard let bytes = files.first(where: { $0.name == Self.recordPath })?.bytes else { return }
        let record: VerifiedRecord
        do { record = try VerifiedRecord(stored: AgentPB.SignedRecord(decoding: bytes)) } catch {
            throw .library(what: "the cluster record in the recovery kit", reason: "cannot be read: \(error)")
        }
        try PKIFileSystem.local.write(bytes, to: "\(pki)/\(StateDirectory.kitRecordFile)", mode: 0o600)
        try IssuedCertificateIndex.addCertificates(of: record.content, to: pki, now: ClusterCAs.wallSeconds)
    }
}
