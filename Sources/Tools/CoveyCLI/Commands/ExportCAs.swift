// `covey ca export` and `covey ca import`: copy the authorities from one operator's machine to another, in a file sealed for chosen
// people.
//
//     covey ca export --to age1...                             .covey/main/pki  ->  main-authorities.tar.age
//     covey ca import main-authorities.tar.age -i key.txt      main-authorities.tar.age  ->  .covey/main/pki

import AgentAPI
import CLI
import Certificates
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Primitives

extension Verb {
    static let exportAuthorities = onThisMachine(
        Command(
            "export", Options.inventory, "write the cluster's CA certificates and keys to one encrypted file",
            description: """
                Anyone who can decrypt the file gets full control of the cluster with `covey ca import`.
                Without --to, the file is encrypted to the backup recipients. Standard tools can also decrypt it:
                age -d -i KEY FILE | tar x
                """,
            options: Options.usual + [
                Option("to", .list, "Public keys (age1...) to encrypt the file to, as printed by `age-keygen`."),
                Option("output-file", .text, "The file to write. Default: NAME-authorities.tar.age."),
            ])
    ) { command throws(FleetFailure) in try command.exportAuthorities() }

    static let importAuthorities = onThisMachine(
        Command(
            "import", "FILE", "import the CAs that `covey ca export` wrote on another machine",
            description: """
                Also reads the authorities.tar.age file of a backup. Existing CAs are never overwritten. Afterwards, manage the
                cluster from only one of the two machines: neither can revoke certificates that the other has issued.
                """,
            options: Options.usual + [
                Option(
                    "identity", .text, shorthand: "i", "Identity file that decrypts it, as written by `age-keygen`.", required: true
                )
            ])
    ) { command throws(FleetFailure) in try command.importAuthorities() }

    private static func onThisMachine(
        _ definition: Command, _ act: @escaping @Sendable (FleetCommand) throws(FleetFailure) -> Void
    ) -> Verb {
        onInventory(definition) { command in
            do throws(FleetFailure) {
                try act(command)
                return 0
            } catch {
                Output.problem(error.text, of: command.name)
                return error.code
            }
        }
    }
}

extension FleetCommand {
    fileprivate func exportAuthorities() throws(FleetFailure) {
        guard FleetAuthorities.areHere(folder) else { throw OperatorGrant.isElsewhere }
        var recipients: [Recipient] = []
        for text in values.list("to") {
            guard let one = Recipient(text) else {
                throw FleetFailure(
                    code: 2, text: "\"\(text)\" is not a public key; expected age1 followed by 58 characters, as printed by `age-keygen`")
            }
            recipients.append(one)
        }
        if recipients.isEmpty { recipients = (inventory.backup?.recipients ?? []).compactMap { Recipient($0) } }
        guard !recipients.isEmpty else {
            throw FleetFailure(
                code: 2, text: "specify a recipient with --to; `age-keygen -o key.txt` generates a key and prints its public key")
        }
        let path = values.text("output-file").isEmpty ? "\(inventory.name)-authorities.tar.age" : values.text("output-file")
        guard !FileSystem.exists(path) else { throw FleetFailure(code: 3, text: "\(path) already exists and will not be overwritten") }
        do throws(PKIError) {
            let files = try AuthorityArchive.files(of: folder)
            try PKIFile.write(AuthorityArchive.sealed(files, to: recipients), to: path, mode: 0o600)
        } catch { throw FleetFailure(text: "\(error)") }
        if Output.isForPrograms.isMarked {
            Output.json(["file": .string(path), "recipients": .array(recipients.map { .string($0.description) })])
        } else {
            Output.data("\(path)\n")
        }
        Output.error("Exported the CAs of \(inventory.name), encrypted to \(recipients.map(\.description).joined(separator: ", ")).\n")
        Output.error("On another machine, with the inventory: covey ca import \(path) --identity KEY\n")
    }

    fileprivate func importAuthorities() throws(FleetFailure) {
        guard let path = words.first, words.count == 1 else {
            throw FleetFailure(code: 2, text: "specify one file written by covey ca export")
        }
        let identities: [AgeIdentity]
        do throws(AgeIdentity.FileProblem) { identities = try AgeIdentity.load(values.text("identity")) } catch {
            throw FleetFailure(code: 2, text: "\(error)")
        }
        do throws(PKIError) {
            let archive = try AuthorityArchive(sealed: try PKIFile.read(path), identities, source: path)
            try archive.place(in: folder, of: inventory.name)
        } catch { throw FleetFailure(code: 3, text: "\(error). Nothing was changed") }
        Output.error(
            "Imported the CAs of \(inventory.name) into \(folder.pki). The next command will issue certificates for this machine\n")
    }
}
