// What commands print about the operator's own certificates.

import AgentAPI
import Certificates
import Crypto
import Inventory
import Linux

extension FleetAuthorities {
    /// For commands that only look. An operator who has only looked for a month must still be able to see the cluster.
    package static func renewOperator(_ folder: StateFolder, _ inventory: Inventory) {
        guard FileSystem.exists(operatorFolder(folder) + "/agent.crt"), areHere(folder) else { return }
        do throws(PKIError) {
            for event in try FleetAuthorities(folder, inventory).events { EventLines(inventory).tell(event) }
        } catch {
            // The command may still work with the existing certificates.
            EventLines(inventory).tell("the operator's certificates cannot be renewed: \(error)")
        }
    }
}

extension OperatorGrant {
    package static let isElsewhere = FleetFailure(
        code: 3, text: "this command needs the CA keys; run it on the machine where `covey enroll` was first run")
}
