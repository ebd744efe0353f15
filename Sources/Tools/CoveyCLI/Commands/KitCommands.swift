// `covey kit export` and `covey kit import`: write the recovery kit, and restore an operator's machine from it.

import Advice
import CLI
import Crypto
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

extension Subcommand {
    static let exportKit = Subcommand.onInventory(
        Command(
            "export", CommonOptions.inventory, "write the cluster's CAs, UID and inventory to one encrypted file",
            description: """
                Anyone who can decrypt the file gets full control of the cluster with `covey kit import`. Keep it off this machine.
                Without --to, the file is encrypted to the backup recipients. If there are none, a key is generated and printed once.
                Standard tools can also decrypt it: age -d -i KEY FILE | tar x
                """,
            options: CommonOptions.standard + [
                Option("to", .list, "Public keys (age1...) to encrypt the file to, as printed by `age-keygen`."),
                Option("output-file", .text, "The file to write. Default: NAME-recovery-kit.age, beside the inventory."),
                Option("stored", .bool, "Write nothing, and confirm that the existing kit has been stored safely."),
            ]),
        unusedOptions: [.conflicts("stored", "to", "output-file")]
    ) { command in
        command.reportingFailureSync { () throws(OperationError) in try command.exportKit() }
    }

    static let importKit = Subcommand(
        Command(
            "import", "FILE", "restore the CAs, and the inventory if it is missing, from a recovery kit",
            description: """
                Also reads the ca-keys.tar.age file of a backup. Existing CAs and inventories are never overwritten, and hooks are
                not restored. CAs that were rotated since are fetched from the hosts, unless that was for a compromise.
                """,
            options: CommonOptions.standard + [
                Option("identity", .text, shorthand: "i", "Identity file that decrypts it, as written by `age-keygen`.", required: true)
            ])
    ) { typed in
        do {
            try KitImport(values: typed.values).run(typed.arguments)
            let file = try InventoryFile.read(typed.values.text("file"))
            return try KitImport.catchUpWithRotations(ClusterCommand(name: typed.name, words: [], values: typed.values, file: file))
        } catch {
            return CommandFailure.report(error, of: typed.name)
        }
    }
}

extension ClusterCommand {
    fileprivate func exportKit() throws(OperationError) -> Int32 {
        _ = try uid
        if values.bool("stored") { return run { _, session throws(OperationError) in try await Self.recordKit(session) } }
        let recipients = try values.list("to").map { text throws(OperationError) in
            guard let recipient = AgeRecipient(text) else {
                throw OperationError(
                    .usage, text: "\"\(text)\" is not a public key; expected age1 followed by 58 characters, as printed by `age-keygen`")
            }
            return recipient
        }
        guard ClusterCAs.areOnThisMachine(directory) else { throw OperatorCertificateGrant.missingCAKeysFailure }
        return run { command, session throws(OperationError) in
            // This updates the known record, which the kit contains.
            if case let view = await session.reader.observe(.hosts), !view.hasRecordsOfMajority {
                if view.agents.isEmpty, view.isCallerRejected {
                    throw OperationError(
                        .refused,
                        text: "no agent accepts this machine, so a kit from here would not work: "
                            + ClusterCAs.outdatedAdvice(command.directory.root))
                }
                session.console.log("! too few hosts have reported the cluster record, so the kit may lack recent grants and revocations")
            }
            try session.coordinator.retireReplacedCAs(session.reader.record?.content)
            // The kit may contain the file, which must not be one for a copy.
            _ = try command.directory.memberHosts(command.file)
            if let notice = try command.directory.exclusionNotice() { throw OperationError(.refused, text: notice) }
            if let key = recipients.first(where: { session.reader.record?.exposedRecipients.contains($0.description) == true }) {
                throw OperationError(
                    .refused,
                    text: "\(key) is exposed: it could decrypt CAs that were then replaced. Use a new key, or omit --to to generate one")
            }
            let path = command.values.text("output-file")
            let kit = try RecoveryKit.export(command.reloaded(), to: path.isEmpty ? nil : path, recipients: recipients)
            command.announce(kit)
            do throws(OperationError) { return try await Self.recordKit(session, keys: kit.recipients.map(\.description)) } catch {
                let confirm = Remedy.exportRecoveryKit.command(file: command.file.path) + " --stored"
                session.console.log("! the kit was written, but the cluster has not recorded that. Run later: \(confirm)\n\(error.text)")
                return 0
            }
        }
    }

    private func announce(_ kit: RecoveryKit.Export) {
        if values.asJSON {
            TerminalOutput.json([
                "file": .string(kit.path), "recipients": .array(kit.recipients.map { .string($0.description) }),
                "identity": kit.identity.map { .string($0.secretText) } ?? .null, "fingerprint": .string(kit.fingerprint),
            ])
        } else {
            TerminalOutput.data("\(kit.path)\n")
            TerminalOutput.error(kit.identityNotice + kit.fingerprintNotice)
        }
        if let previous = kit.previousPath { TerminalOutput.error("The previous kit is now \(previous).\n") }
        TerminalOutput.error(
            "Exported the recovery kit of \(inventory.name), encrypted to \(kit.recipients.map(\.description).joined(separator: ", ")).\n"
                + "Keep it off this machine. To use it: "
                + Remedy.importRecoveryKit(path: kit.path, identity: "KEY").command(file: Remedy.defaultFile) + "\n")
    }

    private static func recordKit(_ session: OperatorSession, keys: [String] = []) async throws(OperationError) -> Int32 {
        let view = await session.reader.observe(.hosts)
        _ = try session.coordinator.checking { try view.activeMembership() }
        let listed = view.record.map {
            $0.content.caRecipients(of: $0.inventory.inventory) + $0.keysWithCAs.filter { !$0.isCutOff }.map(\.key)
        }
        let new = keys.filter { listed?.contains($0) != true }
        if view.record?.hasRecoveryKit != true || !new.isEmpty {
            try session.coordinator.retireReplacedCAs(view.record?.content)
            let lost = (session.coordinator.environment.certificates?.lostCAs ?? []).map(\.rawValue)
            guard lost.isEmpty else {
                throw OperationError(
                    .refused,
                    text: "the current \(lost.joined(separator: " and ")) CA has expired, or its key is not on this machine. "
                        + "Export the kit where the key is, or replace the CA: \(Remedy.rotateCA(role: lost[0]))")
            }
            let update = RecordUpdate(["kit", "stored"]) {
                $0.hasRecoveryKit = true
                $0.addKeysWithCAs(new, ofKit: true)
            }
            try await session.coordinator.run(update, view: view)
        }
        session.console.log("the cluster records that its recovery kit is stored")
        return 0
    }
}

private struct KitImport {
    let values: OptionValues

    func run(_ arguments: [String]) throws {
        guard let source = arguments.first else {
            throw OperationError(.usage, text: "specify one file written by \(Remedy.exportRecoveryKit)")
        }
        let identities: [AgeIdentity]
        do { identities = try AgeIdentity.load(values.text("identity")) } catch { throw OperationError(.usage, text: "\(error)") }
        let path = values.text("file")
        let existing: InventoryDocument?, document: InventoryDocument, directory: StateDirectory
        do {
            let kit = try RecoveryKit(encrypted: try PKIFileSystem.local.read(source), identities, source: source)
            TerminalOutput.error(
                "The kit is for cluster \(kit.uid), and has the fingerprint \(kit.fingerprint)\n"
                    + "Do not use it unless that is the one that was printed when it was written.\n")
            existing = try PKIFileSystem.local.exists(path) ? InventoryFile.read(path).document : nil
            document = try inventory(existing, kit)
            directory = try StateDirectory(values.text("state-dir"), cluster: document.inventory.name, uid: kit.uid)
            try kit.install(in: directory, of: document.inventory)
        } catch { throw OperationError(.refused, text: "\(error)") }
        TerminalOutput.error("Imported the CAs of \(document.inventory.name) into \(directory.pki).\n")
        if let existing {
            if existing != document {
                try OperatorFiles(inventoryPath: path, directory: directory).replaceInventory(existing, with: document)
                TerminalOutput.error("added metadata.uid to \(path)\n")
            }
        } else {
            try PKIFileSystem.local.write(Array(document.text.utf8), to: path, mode: 0o644)
            TerminalOutput.error("Wrote \(path), without hooks. If the cluster has changed since: \(Remedy.pull.command(file: path))\n")
        }
        // An operator with a grant becomes a full operator. The record shows that only once it lists a new certificate.
        try PKIFileSystem.local.remove(ClusterCAs.operatorDirectory(directory) + "/agent.key")
        // Loading the CAs issues this machine's certificates, which read-only commands only renew.
        // Without the user's own CA, the session that follows does that, and says what is missing.
        guard ExternalCA.missingFile(of: document.inventory, on: directory.disk) == nil else { return }
        do { for event in try ClusterCAs(directory, document.inventory).events { TerminalOutput.error("\(event)\n") } } catch {
            throw OperationError(text: "cannot issue certificates for this machine: \(error)")
        }
    }

    /// The kit may be older than a rotation, or from the middle of one. Enrollment, which reads no record, would pass its CAs on to hosts.
    static func catchUpWithRotations(_ command: ClusterCommand) -> Int32 {
        command.run { command, first throws(OperationError) in
            let session = try await first.withRotatedCAs()
            guard try CARotationProcedure.store(.agent, in: command.directory).previous != nil else { return 0 }
            let record = await session.reader.observe(.hosts, policy: .probe).record
            try session.coordinator.retireReplacedCAs(record?.content)
            let pull = Remedy.pull.command(file: command.file.path)
            if record == nil { session.console.log("! the kit has two agent CAs. If the cluster still runs, first run: \(pull)") }
            return 0
        }
    }

    /// The inventory to use with the kit. A file without a UID gets the kit's only if the two have a host in common.
    private func inventory(_ existing: InventoryDocument?, _ kit: RecoveryKit) throws -> InventoryDocument {
        let path = values.text("file")
        guard let existing else {
            guard let own = try kit.inventory() else { throw OperationError(text: "\(path) does not exist, and the kit has no inventory") }
            return own
        }
        guard existing.inventory.uid == nil else { return existing }
        let addresses = try kit.inventory()?.inventory.hosts.map(\.address) ?? []
        guard existing.inventory.hosts.contains(where: { addresses.contains($0.address) }) else {
            throw OperationError(
                text: "\(path) has no metadata.uid; if it describes the kit's cluster, add `uid: \(kit.uid)` under metadata")
        }
        return try existing.withUID(kit.uid)
    }
}
