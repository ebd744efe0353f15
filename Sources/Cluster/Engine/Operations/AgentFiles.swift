import Inventory
import Rules

/// An agent edits no inventory and uploads nothing. Its own host receives each record like any other.
package struct AgentFiles: LocalFiles {
    package let inventoryPath: String
    private let record: VerifiedRecord?

    package init(inventoryPath: String, record: VerifiedRecord?) {
        self.inventoryPath = inventoryPath
        self.record = record
    }

    package func knownRecord() -> VerifiedRecord? { record }
    package func remember(_ record: VerifiedRecord) {}
    package func lastMatchedVersion() -> String? { nil }
    package func rememberMatch(with version: String) {}
    package func release(_ inventory: Inventory, mayRun: Bool) -> LocalRelease? { nil }

    package func replaceInventory(_ old: InventoryDocument, with new: InventoryDocument) throws(OperationError) {
        throw OperationError(text: "an agent does not change \(inventoryPath)")
    }

    package func readChunk(_ path: String, at offset: UInt64) throws(OperationError) -> [UInt8] {
        throw OperationError(text: "an agent does not upload \(path)")
    }
}
