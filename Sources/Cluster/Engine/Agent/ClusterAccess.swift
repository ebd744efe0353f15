// How an agent reaches the other agents, and coordinates operations with its own identity.

import Inventory
import Operations
import Rules

package struct ClusterAccess: Sendable {
    package typealias MakeEnvironment = @Sendable (Inventory, any LocalFiles) -> Environment

    let transport: any AgentTransport
    let signatures: any SignatureScheme
    private let makeEnvironment: MakeEnvironment

    /// `makeEnvironment` is called for each coordinator. Its console must confirm no loss.
    package init(transport: any AgentTransport, signatures: any SignatureScheme, makeEnvironment: @escaping MakeEnvironment) {
        self.transport = transport
        self.signatures = signatures
        self.makeEnvironment = makeEnvironment
    }

    package func coordinator(
        _ document: InventoryDocument, at path: String, uid: String, known record: VerifiedRecord?, soak: Duration = .zero
    )
        throws(OperationError) -> Coordinator
    {
        var environment = makeEnvironment(document.inventory, AgentFiles(inventoryPath: path, record: record))
        environment.soak = soak
        return try Coordinator(document, uid: uid, environment)
    }
}

/// An agent edits no inventory and uploads nothing. Its own host receives each record like any other.
private struct AgentFiles: LocalFiles {
    let inventoryPath: String
    let record: VerifiedRecord?

    func knownRecord() -> VerifiedRecord? { record }
    func remember(_ record: VerifiedRecord) {}
    func release(_ inventory: Inventory) -> LocalRelease? { nil }

    func replaceInventory(_ old: InventoryDocument, with new: InventoryDocument) throws(OperationError) {
        throw OperationError(text: "an agent does not change \(inventoryPath)")
    }

    func readChunk(_ path: String, at offset: UInt64) throws(OperationError) -> [UInt8] {
        throw OperationError(text: "an agent does not upload \(path)")
    }
}
