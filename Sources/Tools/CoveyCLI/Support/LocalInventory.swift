// Finds the inventory for commands that open no operator session.

import CLI
import IO
import Inventory
import Operations

extension Subcommand {
    /// `alone` runs when no inventory is needed; nil means that one is always read.
    static func local(
        _ definition: Command, unusedOptions: [UnusedOptionCheck] = [], printsWarnings: Bool = true,
        alone: @escaping StandaloneHandler = { _ in nil },
        _ act: @escaping @Sendable (InventoryFile, OptionValues) -> Int32
    ) -> Subcommand {
        Subcommand(definition, unusedOptions: unusedOptions) { typed in
            if let code = alone(typed) { return code }
            let given = typed.values.text("file")
            if !given.isEmpty && !typed.arguments.isEmpty {
                TerminalOutput.problem("the inventory is given twice: \(given) and \(typed.arguments[0])", of: typed.name)
                return 2
            }
            let path = typed.arguments.first ?? (given.isEmpty ? "cluster.yaml" : given)
            do throws(InventoryFile.Failure) {
                let file = try InventoryFile.read(path)
                if printsWarnings { for warning in file.warnings { TerminalOutput.error(warning.line(file: path) + "\n") } }
                return act(file, typed.values)
            } catch {
                return reportUnreadableInventory(error, isNamed: !typed.arguments.isEmpty || !given.isEmpty)
            }
        }.locatingCluster
    }
}
