// What commands print about the operator's own certificates.

import AgentAPI
import Certificates
import Crypto
import Inventory
import Linux

extension ClusterCAs {
    /// For commands that only look. An operator who has only looked for a month must still be able to see the cluster.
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

extension OperatorCertificateGrant {
    package static let missingCAKeysFailure = OperationError(
        code: 3, text: "this command needs the CA keys; run it on the machine where `covey enroll` was first run")
}
