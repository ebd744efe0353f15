// The step of `covey apply` that leaves `mode: external` (ADR 55). It precedes the publication of the inventory, so the agents go back to
// the external files if the operation is aborted.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct CertificateTakeover: Sendable {
    private let operation: OpenOperation

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// Refuses a takeover that could not be completed, or after which a member would reject a certificate that it accepts now.
    package static func check(_ target: Inventory, _ view: ClusterView, _ coordinator: Coordinator) async throws(OperationError) {
        let roles = CARole.takenOver(by: target, from: view.record?.content)
        guard !roles.isEmpty else { return }
        let voters = target.voters.map(\.name)
        if let host = voters.first(where: { view.agents[$0] == nil }) {
            throw OperationError(
                .refused,
                text: "AGENTS: every member needs new certificates, but the agent on \(host) is unreachable. Start it: "
                    + "\(Remedy.startAgent(host: host, unit: view.instance.unit))\nIf the host is lost, keep mode external until you have "
                    + "replaced or removed its member.")
        }
        let issuer = try CertificateProvisioner.issuer(for: voters.joined(separator: ", "), target, view, coordinator.environment)
        for role in roles {
            let own = try issuer.trustedFingerprints(role)
            let bundles = VoterBundles(role, view).digests
            if let host = bundles.filter({ !$0.value.allSatisfy(own.contains) }).keys.min() {
                let present = "/etc/covey/\(target.name)/tls/\(role.bundle) on \(host)"
                let advice =
                    role.settings(target).files.map { "Append that file to \($0.certificate), and remove its CAs only afterwards" }
                    ?? "Use mode files, or first rotate to Covey's CA alone"
                throw OperationError(
                    .refused,
                    text: "CERT: the members would no longer trust the CAs in \(present). \(advice): docs/how-to/use-your-own-ca.md")
            }
            guard target.engine.binary != nil, let ca = issuer.fingerprint(role) else { continue }
            if let host = bundles.filter({ !$0.value.contains(ca) }).keys.min() {
                throw OperationError(
                    .refused,
                    text:
                        "CERT: etcd on \(host) does not trust the new \(role.rawValue) CA, and reads CAs only at its start. Add it to the "
                        + "external \(role.bundle) on each host, and run with the unchanged inventory: \(Remedy.restart(host: nil))")
            }
            for host in voters where !hasExpiredCertificates(host, view, now: coordinator.environment.runtime.now) {
                try await CertificateRenewal.checkEtcdHasLoaded(ca, role, on: host, coordinator)
            }
        }
        try CertificateProvisioner.checkCanProvision(voters, target, view, coordinator.environment)
    }

    /// Such a host cannot probe its ports, and has no working connection to keep.
    private static func hasExpiredCertificates(_ host: String, _ view: ClusterView, now: Int64) -> Bool {
        view.agents[host]?.certificates.contains { $0.notAfter < now } == true
    }

    package var phases: [Phase] {
        let provisioner = CertificateProvisioner(operation)
        // No member presents a new certificate before all of them accept it.
        let trust = Phase("trust", "every member has the new CA bundle") {
            let view = await operation.observe(.hosts)
            let issuer = try CertificateProvisioner.issuer(for: "the cluster", operation.inventory, view, operation.environment)
            for role in CARole.takenOver(by: operation.inventory, from: operation.record) {
                for host in operation.voters where !Self.hasExpiredCertificates(host, view, now: operation.runtime.now) {
                    try await provisioner.trust(issuer.bundle(role), for: CAKind(role), on: host)
                }
            }
        }
        return [trust]
            + operation.voters.map { host in
                Phase("renew \(host)", "the new certificates are in place") {
                    try await provisioner.provision([host], isForced: true)
                    try await provisioner.verifyServedCertificates(host)
                }
            }
    }
}
