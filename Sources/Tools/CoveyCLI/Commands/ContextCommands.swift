// `covey context ls`, `use`, `add` and `rm`.

import Advice
import CLI
import IO
import JSON
import Linux
import Operations
import Rules

extension Subcommand {
    static let context = group(
        "context", "list and select the clusters that this user works with",
        description: """
            Commands use the first of: the inventory on the command line; the context in --context or COVEY_CONTEXT; cluster.yaml in
            the working directory; the selected context; on a host, its own cluster. `covey apply` and `covey up` create a context.
            If COVEY_CONTEXT and the directory's cluster.yaml disagree, commands refuse to guess.
            """,
        [listContexts, useContext, addContext, removeContext])

    private static let listContexts = withContexts(Command("ls", "", "list the contexts; * marks the selected one")) { contexts, _ in
        let current = try contexts.currentName()
        var list = TableOutput(["NAME", "SELECTED", "INVENTORY"])
        for one in try contexts.all().sorted(by: { $0.name < $1.name }) {
            list.add(
                [one.name, one.name == current ? "*" : "", one.inventory + (FileSystem.mayExist(one.inventory) ? "" : " (missing)")],
                [
                    "name": .string(one.name), "isSelected": .bool(one.name == current), "inventory": .string(one.inventory),
                    "stateDirectory": .string(one.stateDirectory),
                ])
        }
        guard !TerminalOutput.isJSONMode.isSet else { return TerminalOutput.json(["contexts": list.json]) }
        TerminalOutput.data(list.isEmpty ? "there are no contexts; `covey apply` creates one\n" : list.text)
    }

    private static let useContext = withContexts(Command("use", "NAME", "select the context that commands use")) { contexts, name in
        try contexts.use(name)
        TerminalOutput.data("selected \(name)\n")
        let wanted = try contexts.named(name).inventory
        // The selection is valid even if what overrides it is not.
        guard let found = bestEffort({ try ClusterLocation.find() }) ?? nil, StateDirectory.absolute(found.inventory) != wanted else {
            return
        }
        TerminalOutput.error("! here, commands still use \(found.inventory), because of COVEY_CONTEXT or this directory's cluster.yaml\n")
    }

    private static let removeContext = withContexts(Command("rm", "NAME", "forget a context; its cluster and files are not touched")) {
        try $0.remove($1)
    }

    private static let addContext = onInventory(
        Command("add", CommonOptions.inventory, "create a context for an inventory", options: CommonOptions.standard)
    ) { command in
        guard let name = command.registerContext() else { return 1 }
        TerminalOutput.data("\(name)\n")
        return 0
    }.ignoringContexts

    private static func withContexts(_ definition: Command, _ act: @escaping @Sendable (Contexts, String) throws -> Void) -> Subcommand {
        Subcommand(definition) { typed in
            do {
                guard let contexts = Contexts() else { throw OperationError(.usage, text: "contexts need HOME to be set") }
                guard definition.arguments.isEmpty || typed.arguments.count == 1 else {
                    throw OperationError(.usage, text: "specify a context; see: \(Remedy.show(.contexts))")
                }
                try act(contexts, typed.arguments.first ?? "")
                return 0
            } catch {
                return CommandFailure.report(error, of: typed.name)
            }
        }
    }
}

extension ClusterCommand {
    /// Returns the name of the cluster's context. A failure is only reported, because the cluster works without one.
    @discardableResult
    func registerContext() -> String? {
        do {
            // A pipeline applies with a directory of its own.
            return try Contexts()?.register(try reloaded().file, stateDirectory: values.text("state-dir"), isTemporary: name == "apply")
        } catch {
            TerminalOutput.error("! no context was created for \(file.path): \(OperationError(error).text)\n")
            return nil
        }
    }
}
