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
