// Changes the engine in the text of an inventory.

import AgentAPI
import Inventory

extension InventoryFile {
    /// The same inventory with that engine, and its text. The text is parsed again; if it was written in an unforeseen way, its
    /// author has to change it.
    package func with(engine: String, _ text: String) throws(OperationError) -> (InventoryFile, String) {
        if inventory.engine.name == engine { return (self, text) }
        let changed = inventory.text(text, withEngine: engine)
        do throws(Failure) {
            let other = try InventoryFile.parse(Array(changed.utf8), path)
            if other.inventory.engine.name == engine { return (other, changed) }
        } catch {
            throw OperationError(code: 3, text: "with engine \(engine) the inventory is not valid:\n\(error)\nNothing was changed.")
        }
        throw OperationError(code: 3, text: "\(path) specifies engine \(inventory.engine.name): set engine: \(engine) under spec.server")
    }
}
