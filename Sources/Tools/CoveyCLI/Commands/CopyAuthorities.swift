// `covey ca export` and `covey ca import`: copy the authorities from one operator's machine to another, in a file sealed for chosen
// people.
//
//     covey ca export --to age1...                             .covey/main/pki  ->  main-authorities.tar.age
//     covey ca import main-authorities.tar.age -i key.txt      main-authorities.tar.age  ->  .covey/main/pki

import CLI
import Crypto
import Inventory
import JSON
import Linux
import Operations
import Primitives

extension Verb {
    static let exportAuthorities = onThisMachine(
        Command(
            "export", Options.inventory, "write the cluster's authorities and their keys to one encrypted file",
            description: """
                Whoever can open the file can control the cluster as this machine can, after `covey ca import`. Without --to, the file is
                encrypted for those who can open the cluster's backups. Other tools open it, too: age -d -i KEY FILE | tar x
                """,
            options: Options.usual + [
                Option("to", .list, "Public keys (age1...) whose owners can open the file, as `age-keygen` prints them."),
                Option("output-file", .text, "The file to write. Default: NAME-authorities.tar.age."),
            ])
    ) { command throws(FleetFailure) in try command.exportAuthorities() }

    static let importAuthorities = onThisMachine(
        Command(
            "import", "FILE", "take over the authorities that `covey ca export` wrote on another machine",
            description: """
                Also reads the authorities.tar.age of a backup. Nothing that is already here is replaced. From then on, manage the cluster
                from only one of the two machines: neither knows which certificates the other has issued, so it could not revoke them.
                """,
            options: Options.usual + [
                Option(
                    "identity", .text, shorthand: "i", "File with the private key that opens it, as `age-keygen` writes it.", required: true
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
                throw FleetFailure(code: 2, text: "\"\(text)\" is not a public key; `age-keygen` prints one: age1 and 58 more letters")
            }
            recipients.append(one)
        }
        if recipients.isEmpty { recipients = (inventory.backup?.recipients ?? []).compactMap { Recipient($0) } }
        guard !recipients.isEmpty else {
            throw FleetFailure(
                code: 2, text: "say with --to who can open the file: age-keygen -o key.txt makes a key and prints its public half")
        }
        let path = values.text("output-file").isEmpty ? "\(inventory.name)-authorities.tar.age" : values.text("output-file")
        guard !KeyFile.exists(path) else { throw FleetFailure(code: 3, text: "\(path) exists already, and is not replaced") }
        do throws(PKIError) {
            let files = try AuthorityArchive.files(of: folder)
            try KeyFile.write(AuthorityArchive.sealed(files, to: recipients), to: path, mode: 0o600)
        } catch { throw FleetFailure(text: "\(error)") }
        if Output.isForPrograms.isMarked {
            Output.json(["file": .string(path), "recipients": .array(recipients.map { .string($0.description) })])
        } else {
            Output.data("\(path)\n")
        }
        Output.error("The authorities of \(inventory.name), sealed to \(recipients.map(\.description).joined(separator: ", ")).\n")
        Output.error("On another machine, with the inventory: covey ca import \(path) --identity KEY\n")
    }

    fileprivate func importAuthorities() throws(FleetFailure) {
        guard let path = words.first, words.count == 1 else { throw FleetFailure(code: 2, text: "name one file, made by covey ca export") }
        let identities: [AgeIdentity]
        do throws(AgeIdentity.FileProblem) { identities = try AgeIdentity.load(values.text("identity")) } catch {
            throw FleetFailure(code: 2, text: "\(error)")
        }
        do throws(PKIError) {
            let archive = try AuthorityArchive(sealed: try KeyFile.read(path).bytes, identities, source: path)
            try archive.place(in: folder, of: inventory.name)
        } catch { throw FleetFailure(code: 3, text: "\(error). Nothing was changed") }
        Output.error("\(folder.pki) has the authorities of \(inventory.name). The next command makes certificates for this machine\n")
    }
}
