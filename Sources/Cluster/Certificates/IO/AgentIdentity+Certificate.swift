// The contents of an agent's certificate, and the check of an existing one.

import Crypto
import Inventory
import Rules

extension AgentIdentity {
    /// The certificate is valid for as long as `ca`.
    package static func profile(_ host: Inventory.Host, _ inventory: Inventory, ca: Certificate, now: Int64) -> CertificateTemplate {
        var profile = CertificateTemplate(
            commonName: commonName(host.name), organizations: [inventory.name], hosts: [host.address, host.name], now: now,
            validitySeconds: ca.notAfter - now)
        profile.setUnits(uid: inventory.uid, host: host.name)
        profile.backdate(for: .agent)
        return profile
    }

    /// Why this host's certificate cannot be used; nil if it can.
    package static func problem(
        _ chain: [Certificate], _ key: PrivateKey?, trusted: [Certificate], _ host: HostRecord, now: Int64
    ) -> String? {
        guard let leaf = chain.first else { return "cannot be read" }
        guard let key else { return "has no private key on this host" }
        if !leaf.belongs(to: key) { return "does not match its private key" }
        if leaf.notAfter <= now { return "has expired" }
        if leaf.notBefore > now { return "is not valid yet; check for clock skew" }
        if leaf.commonName != commonName(host.name) { return "was issued to \(leaf.commonName)" }
        if leaf.clusterUID != host.uid { return "was issued for cluster \(leaf.clusterUID ?? "(none)"), not for \(host.uid)" }
        if !leaf.isValid(forHost: host.address) { return "is not valid for \(host.address)" }
        return CertificateChainVerifier.verificationError(chain, trusted: trusted, usages: [.server, .client], at: now)
    }
}
