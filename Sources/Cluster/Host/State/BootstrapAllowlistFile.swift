// While a cluster is being created, its client ports admit only whoever creates it. Data written earlier by a quick client would be
// lost if the bootstrap were given up.
//
// This works only with the bundled server; upstream's would need a restart to admit others. It is also off where client
// certificates are made elsewhere, because nobody here knows the name in the operator's certificate, and where there are none.

import Crypto
import GRPC
import Glibc
import Inventory
import Linux
import Planner

package struct BootstrapAllowlistFile: HostedClusterComponent {
    let hosted: HostedCluster

    /// The common names in the operator's client certificate, and in those with which agents look at their members.
    static let allowedCommonNames = ["root", "covey-health"]

    /// The file with the admitted clients, for a server that creates a cluster; nil: all are admitted.
    func file(_ inventory: Inventory, _ file: (String) -> String) -> String? {
        inventory.engine.binary == nil && inventory.clientCA.externalDirectory == nil && !inventory.clientCA.isNone
            ? file(inventory.name) : nil
    }

    /// Called before the server is told to read the file.
    package func close(_ inventory: Inventory) throws(GRPCStatus) {
        guard let path = file(inventory, directories.admission) else { return }
        try perform { () throws(SystemError) in
            try FileSystem.write(Array((Self.allowedCommonNames.joined(separator: "\n") + "\n").utf8), to: path, mode: 0o644)
        }
    }

    /// Called when the ledger says that the cluster exists, and at each look, in case the agent was killed before it got here.
    package func open(_ ledger: Ledger?) {
        guard ledger?.state == .active, ledger?.isClosed == false, FileSystem.mayExist(directories.admission(cluster)) else { return }
        // If the file survives, the next call removes it.
        hostState.fileErrors.reporting { try FileSystem.removeDurably(directories.admission(cluster)) }
    }
}
