// `covey ca export` and `covey ca import`: copy the authorities from one operator's machine to another, in a file sealed for chosen
// people.
//
//     covey ca export --to age1...                             .covey/main/pki  ->  main-ca-keys.tar.age
//     covey ca import main-ca-keys.tar.age -i key.txt      main-ca-keys.tar.age  ->  .covey/main/pki

import AgentAPI
import CLI
import Certificates
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Primitives

extension Subcommand {
    static let exportCAs = onThisMachine(
        Command(
            "export", CommonOptions.inventory, "write the cluster's CA certificates and keys to one encrypted file",
            description: """
                Anyone who can decrypt the file gets full control of the cluster with `covey ca import`.
                Without --to, the file is encrypted to the backup recipients. Standard tools can also decrypt it:
                age -d -i KEY FILE | tar x
                """,
            options: CommonOptions.standard + [
                Option("to", .list, "Public keys (age1...) to encrypt the file to, as printed by `age-keygen`."),
                Option("output-file", .text, "The file to write. Default: NAME-ca-keys.tar.age."),
            ])
    ) { command throws(OperationError) in try command.exportCAs() }

    static let importCAs = onThisMachine(
        Command(
            "import", "FILE", "import the CAs that `covey ca export` wrote on another machine",
            description: """
                Also reads the ca-keys.tar.age file of a backup. Existing CAs are never overwritten. Afterwards, manage the
                cluster from only one of the two machines: neither can revoke certificates that the other has issued.
                """,
            options: CommonOptions.standard + [
                Option(
                    "identity", .text, shorthand: "i", "Identity file that decrypts it, as written by `age-keygen`.", required: true
                )
            ])
    ) { command throws(OperationError) in try command.importCAs() }

    private static func onThisMachine(
        _ definition: Command, _ act: @escaping @Sendable (FleetCommand) throws(OperationError) -> Void
    ) -> Subcommand {
        onInventory(definition) { command in
            do throws(OperationError) {
                try act(command)
                return 0
            } catch {
                TerminalOutput.problem(error.text, of: command.name)
                return error.code
            }
        }
    }
}

extension FleetCommand {
    fileprivate func exportCAs() throws(OperationError) {
        guard ClusterCAs.areOnThisMachine(directory) else { throw OperatorCertificateGrant.missingCAKeysFailure }
        var recipients: [AgeRecipient] = []
        for text in values.list("to") {
            guard let one = AgeRecipient(text) else {
                throw OperationError(
                    code: 2, text: "\"\(text)\" is not a public key; expected age1 followed by 58 characters, as printed by `age-keygen`")
            }
            recipients.append(one)
        }
        if recipients.isEmpty { recipients = (inventory.backup?.recipients ?? []).compactMap { AgeRecipient($0) } }
        guard !recipients.isEmpty else {
            throw OperationError(
                code: 2, text: "specify a recipient with --to; `age-keygen -o key.txt` generates a key and prints its public key")
        }
        let path = values.text("output-file").isEmpty ? "\(inventory.name)-ca-keys.tar.age" : values.text("output-file")
        let exists: Bool
        do throws(SystemError) { exists = try FileSystem.exists(path) } catch { throw OperationError(text: "\(error)") }
        guard !exists else { throw OperationError(code: 3, text: "\(path) already exists and will not be overwritten") }
        do throws(PKIError) {
            let files = try CAArchive.files(of: directory)
            try PKIFileSystem.write(CAArchive.encrypted(files, to: recipients), to: path, mode: 0o600)
        } catch { throw OperationError(text: "\(error)") }
        if TerminalOutput.isJSONMode.isSet {
            TerminalOutput.json(["file": .string(path), "recipients": .array(recipients.map { .string($0.description) })])
        } else {
            TerminalOutput.data("\(path)\n")
        }
        TerminalOutput.error(
            "Exported the CAs of \(inventory.name), encrypted to \(recipients.map(\.description).joined(separator: ", ")).\n")
        TerminalOutput.error("On another machine, with the inventory: covey ca import \(path) --identity KEY\n")
    }

    fileprivate func importCAs() throws(OperationError) {
        guard let path = words.first, words.count == 1 else {
            throw OperationError(code: 2, text: "specify one file written by covey ca export")
        }
        let identities: [AgeIdentity]
        do throws(AgeIdentity.KeyFileError) { identities = try AgeIdentity.load(values.text("identity")) } catch {
            throw OperationError(code: 2, text: "\(error)")
        }
        do throws(PKIError) {
            let archive = try CAArchive(encrypted: try PKIFileSystem.read(path), identities, source: path)
            try archive.install(in: directory, of: inventory.name)
        } catch { throw OperationError(code: 3, text: "\(error). Nothing was changed") }
        TerminalOutput.error("Imported the CAs of \(inventory.name) into \(directory.pki).\n")
        // Loading the CAs issues this machine's certificates. Read-only commands need them, but only renew existing ones.
        do throws(PKIError) {
            for event in try ClusterCAs(directory, inventory).events { TerminalOutput.error("\(event)\n") }
        } catch { throw OperationError(text: "cannot issue certificates for this machine: \(error)") }
    }
}
