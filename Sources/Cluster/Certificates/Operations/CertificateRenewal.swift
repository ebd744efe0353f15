// `covey certs renew` and `covey certs repair`: new keys and certificates, host by host and without a restart. It needs no Raft quorum.

import AgentProtocol
import Inventory
import Rules

package struct CertificateRenewal: Procedure {
    package static let kind = "certs"
    /// The names of members.
    package let arguments: [String]

    package init(_ hosts: [String], _ options: OperationOptions = OperationOptions()) { arguments = hosts }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let inventory = view.record?.inventory.inventory ?? coordinator.inventory
        try CertificateProvisioner.checkCanProvision(arguments, inventory, view, coordinator.environment)
        return Proposal()
    }

    package func phases(_ operation: OpenOperation) -> [Phase] {
        let provisioner = CertificateProvisioner(operation)
        let renewals = arguments.map { host in
            Phase("renew \(host)", "the new certificates are in place") {
                try await provisioner.provision([host], isForced: true)
                try await provisioner.updateOwnCABundles(on: host)
                try await provisioner.verifyServedCertificates(host)
            }
        }
        return renewals + [.unlisted { try await provisioner.updateIntermediatesOfSpares() }]
    }
}
