// `covey certs renew` and `covey certs repair`: new keys and certificates, host by host and without a restart. It needs no Raft quorum.

import Advice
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
        if Self.newOwnCAs(inventory, view, coordinator.environment).isEmpty {
            try CertificateProvisioner.checkCanProvision(arguments, inventory, view, coordinator.environment)
        }
        guard let issuer = coordinator.environment.certificates, let ca = issuer.fingerprint(.client) else { return Proposal() }
        let trusted = try issuer.trustedFingerprints(.client)
        let leavesOwnCA = inventory.voters.allSatisfy { view.agents[$0.name]?.clientTrustDigests.first.map(trusted.contains) != true }
        guard inventory.clientCA.files != nil || leavesOwnCA else { return Proposal() }
        // What the last step would refuse must be refused before the first.
        _ = try issuer.connectorUpdate(inventory, view.record?.content)
        // The given view may lack the members' clients.
        var detailed = view
        detailed.members = await coordinator.reader.probeMembers(isDetailed: true).members
        guard let applications = Applications(detailed, now: coordinator.environment.runtime.now) else { return Proposal() }
        return Proposal(impact: Impact(losses: applications.losses(ifIssuedBy: ca, trusting: trusted)))
    }

    /// The user's CAs that the members do not trust yet, and whose bundle has another one. If the old key is lost, the new CA has to come
    /// first in the bundle from the start. A host refuses a bundle under which its own certificates would be invalid.
    private static func newOwnCAs(_ inventory: Inventory, _ view: ClusterView, _ environment: Environment) -> [(CARole, [UInt8])] {
        guard let issuer = environment.certificates else { return [] }
        return CertificateProvisioner.untrustedCAs(of: issuer, inventory, view).map { ($0, issuer.bundle($0)) }.filter { role, bundle in
            role.settings(inventory).files != nil && bundle.ranges(of: "BEGIN CERTIFICATE".utf8).count > 1
        }
    }

    package func phases(_ operation: OpenOperation) async -> [Phase] {
        let provisioner = CertificateProvisioner(operation)
        let view = await operation.observe(.hosts)
        // A dead member cannot be replaced until the others trust the new CA.
        let reachable = operation.voters.filter { view.agents[$0] != nil }
        let trust = Self.newOwnCAs(operation.inventory, view, operation.environment).map { role, bundle in
            Phase("trust", "the new \(role.rawValue) CA is trusted on \(reachable.joined(separator: ", "))") {
                for host in reachable { try await provisioner.trust(bundle, for: CAKind(role), on: host) }
                for host in operation.voters where !reachable.contains(host) {
                    operation.console.log(host, "! unreachable. If it returns, run: \(Remedy.renewCertificates(host: host))")
                }
            }
        }
        if !trust.isEmpty, operation.inventory.engine.binary != nil {
            let next = "\(Remedy.restart(host: nil)), and then \(Remedy.renewCertificates(host: nil)) again"
            return trust + [
                .unlisted { operation.console.log("! NOTHING WAS RENEWED, because etcd reads CAs only at its start. Run \(next)") }
            ]
        }
        let renewals = arguments.map { host in
            Phase("renew \(host)", "the new certificates are in place") {
                try await provisioner.provision([host], isForced: true)
                try await provisioner.updateOwnCABundles(on: host)
                try await provisioner.verifyServedCertificates(host)
            }
        }
        return trust + renewals + [
            .unlisted { try await provisioner.updateIntermediatesOfSpares() },
            // Their own CA may have been rotated.
            .unlisted {
                if try await ConnectorSteps(operation).certify() { try await ConnectorSteps(operation).waitForCertificates() }
            },
        ]
    }
}
