// Parses inventories in tests as covey does.

import Inventory

/// The warnings or errors that a user would see for this inventory.
package func diagnosticLines(_ yaml: String) -> [String] {
    do { return try InventoryDocument(parsing: yaml, name: "c.yaml").warnings.map { $0.line(file: "c.yaml") } } catch {
        return error.lines
    }
}

package func inventory(_ yaml: String) throws -> Inventory { try InventoryDocument(parsing: yaml, name: "c.yaml").inventory }

package let threeHosts = """
    metadata: {name: main}
    spec:
      hosts:
        kv1: 10.0.0.11
        kv2: 10.0.0.12
        kv3: 10.0.0.13

    """

/// `threeHosts` with additional lines under `spec`.
package func threeHosts(_ more: String) -> String { threeHosts + "  " + more + "\n" }

/// Three members on this machine.
package let threeMembers = """
    metadata: {name: t}
    spec:
      supervisor: processes
      hosts:
        m1: {address: 127.0.0.1, client: 1001, peer: 1002, metrics: 1003}
        m2: {address: 127.0.0.1, client: 2001, peer: 2002, metrics: 2003}
        m3: {address: 127.0.0.1, client: 3001, peer: 3002, metrics: 3003}

    """
