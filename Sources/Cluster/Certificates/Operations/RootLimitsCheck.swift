// The root above the user's CA may limit the path length and the names. Members and Go clients stop at the first CA that they trust, so
// they would not notice a violation. Clients that trust only the root do, and so do those that always verify up to it.

import Advice
import Inventory

enum RootLimitsCheck {
    /// Refuses to give the members certificates that the root does not allow.
    static func run(_ inventory: Inventory, _ environment: Environment) throws(OperationError) {
        guard let path = inventory.clientCA.files?.certificate,
            let reason = try environment.certificates?.errorOfClientsWithRoot(under: inventory)
        else { return }
        throw OperationError(
            .refused,
            text: """
                CERT: clients that trust the root CA in \(path) could not verify the members: \(reason).
                If the root limits the path length, first apply spec.tls.renewal: operator.
                If its name constraints exclude one of these names, remove that from the inventory, or use another CA.
                If no client needs the root, delete it from the file: docs/how-to/use-your-own-ca.md
                """)
    }

    /// A cluster that violates the limits already must still be repairable.
    static func run(changing current: Inventory?, to target: Inventory, _ environment: Environment) throws(OperationError) {
        if let current, current.clientCA == target.clientCA, try environment.certificates?.errorOfClientsWithRoot(under: current) != nil {
            return
        }
        try run(target, environment)
    }
}
