// While a cluster is being created or recovered, its client ports admit only operators and agents. Data from an early client would be
// lost if the operation had to start again.
//
// This needs the bundled server, because etcd would have to restart to admit others. It also needs client certificates that Covey issues,
// because the common names of external ones are unknown.

import Inventory
import Linux
import Rules

package struct BootstrapAllowlistFile {
    private let machine: Machine

    package init(_ machine: Machine) { self.machine = machine }

    /// The common name in the client certificates of operators and agents.
    static let allowedCommonNames = ["root"]

    /// The file with the admitted clients, for a server that creates a cluster; nil: all are admitted.
    func file(_ inventory: Inventory) -> String? {
        inventory.admitsClientsEarly ? nil : machine.paths.admission
    }

    /// Called before the server's configuration names the file.
    package func close(_ inventory: Inventory) throws(AgentError) {
        guard let path = file(inventory) else { return }
        try machine.perform { () throws(SystemError) in
            try machine.disk.write(Array((Self.allowedCommonNames.joined(separator: "\n") + "\n").utf8), to: path, mode: 0o644)
        }
    }

    /// Admits all clients once the cluster has been verified.
    package func open(_ membership: Ledger?) throws(AgentError) {
        guard membership?.state == .active, membership?.isClosed == false, try machine.exists(machine.paths.admission) else { return }
        try machine.perform { try machine.disk.remove(machine.paths.admission) }
    }
}
