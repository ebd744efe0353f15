// `covey inventory validate`, `covey inventory schema` and `covey init`: commands that only work with the text of inventories.

import CLI
import IO
import Inventory
import Operations

extension Subcommand {
    static let validate = Subcommand.local(
        Command(
            "validate", CommonOptions.inventory, "validate an inventory and list all errors",
            options: [CommonOptions.localFile])
    ) { file, values in
        let inventory = file.inventory
        if case let problems = inventory.sandboxProblems(), !problems.isEmpty {
            return reportUnreadableInventory(InventoryFile.Failure(lines: problems.map { $0.line(file: file.path) }), isNamed: true)
        }
        if values.asJSON {
            TerminalOutput.json([
                "file": .string(file.path), "cluster": .string(inventory.name), "voters": .number(inventory.voters.count),
                "tolerance": .number(inventory.tolerance), "digest": .string(inventory.digest.hex),
                "addresses": .array(inventory.hosts.map { .string($0.address) }),
                "warnings": .array(file.warnings.map { .string($0.line(file: file.path)) }),
            ])
            return 0
        }
        TerminalOutput.data(
            "\(file.path): cluster \(inventory.name), \(inventory.voters.count) voters, can lose \(inventory.tolerance), "
                + "digest \(inventory.digest.short)\n")
        return 0
    }

    static let schema = Subcommand(Command("schema", "", "print the JSON Schema of inventories"), supportsJSON: false) { _ in
        TerminalOutput.data(JSONSchema.text)
        return 0
    }

    static let starterInventory = Subcommand(
        Command(
            "init", "[ADDRESS...]", "print a starter inventory",
            description: "Without addresses, it describes a cluster for `covey up`. With -o json, it is printed as JSON.",
            options: [
                Option("name", .text, default: "main", "The cluster's name."),
                Option("user", .text, "The SSH user: root, or one who may use sudo."),
                Option("port", .text, "The SSH port."), Option("key", .text, "The SSH private key."),
                Option("jump", .text, "The SSH jump host, as USER@HOST:PORT."),
            ])
    ) { typed in
        let ssh = ["user", "port", "key", "jump"].filter(typed.values.isSet).map { ($0, typed.values.text($0)) }
        guard ssh.isEmpty || !typed.arguments.isEmpty else {
            TerminalOutput.problem("--\(ssh[0].0) has no effect without addresses", of: "init")
            return 2
        }
        let first = StarterInventory(name: typed.values.text("name"), addresses: typed.arguments, uid: ClusterCommand.newUID(), ssh: ssh)
        do throws(InventoryFile.Failure) { _ = try InventoryFile.parse(Array(first.text.utf8), "inventory") } catch {
            TerminalOutput.problem(error.description)
            return 2
        }
        if typed.values.asJSON { TerminalOutput.document(first.json) } else { TerminalOutput.data(first.text) }
        return 0
    }
}
