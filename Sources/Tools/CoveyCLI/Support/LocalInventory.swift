// Finds the inventory for commands that work on the file alone or on a local cluster: an argument, the option -f, or cluster.yaml.

import CLI
import Inventory
import Operations

extension Verb {
    /// `alone` runs when no inventory is needed; nil means that one is always read.
    static func local(
        _ definition: Command, pointless: [Pointless] = [], tellsWarnings: Bool = true, alone: @escaping Alone = { _ in nil },
        _ act: @escaping @Sendable (InventoryFile, OptionValues) -> Int32
    ) -> Verb {
        Verb(definition, pointless: pointless) { typed in
            if let code = alone(typed) { return code }
            let given = typed.values.text("file")
            if !given.isEmpty && !typed.words.isEmpty {
                Output.problem("the inventory is given twice: \(given) and \(typed.words[0])", of: typed.name)
                return 2
            }
            let path = typed.words.first ?? (given.isEmpty ? "cluster.yaml" : given)
            do throws(InventoryFile.Failure) {
                let file = try InventoryFile.read(path)
                if tellsWarnings { for warning in file.warnings { Output.error(warning.line(file: path) + "\n") } }
                return act(file, typed.values)
            } catch {
                Output.problem(error.description)
                return 2
            }
        }
    }
}
