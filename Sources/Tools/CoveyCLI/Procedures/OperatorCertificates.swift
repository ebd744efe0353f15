// Renews the operator's own certificates for read-only commands, and reports missing CA keys.

import Crypto
import IO
import Inventory
import Linux
import Operations

extension ClusterCAs {
    /// Read-only commands renew too, or an operator who runs no others for a month would lose access.
    package static func renewOperator(_ directory: StateDirectory, _ inventory: Inventory) {
        guard FileSystem.isAccessible(operatorDirectory(directory) + "/agent.crt"), areOnThisMachine(directory) else { return }
        do throws(PKIError) {
            for event in try ClusterCAs(directory, inventory).events { ProgressLog(inventory).log(event) }
        } catch {
            // The command may still work with the existing certificates.
            ProgressLog(inventory).log("the operator's certificates cannot be renewed: \(error)")
        }
    }
}
