// The content of an agent's certificate, and the check whether an existing one can still be used.

import Crypto
import Inventory
import Planner

extension AgentIdentity {
    package static func profile(_ host: Inventory.Host, _ cluster: String, now: Int64) -> CertificateTemplate {
        var profile = CertificateTemplate(
            commonName: commonName(host.name), organizations: [cluster], hosts: [host.address, host.name], now: now,
            validitySeconds: lifetime)
        profile.units = [Certificate.hostUnit]
        return profile
    }

    /// What is wrong with this host's certificate; nil when it is fine.
    package static func problem(
        _ chain: [Certificate], _ key: PrivateKey?, trusted: [Certificate], _ host: HostRecord, now: Int64
    ) -> String? {
        guard let leaf = chain.first else { return "cannot be read" }
        guard let key else { return "has no private key on this host" }
        if !leaf.belongs(to: key) { return "does not match its private key" }
        if leaf.notAfter <= now { return "has expired" }
        if leaf.notBefore > now { return "is not valid yet; check for clock skew" }
        if leaf.commonName != commonName(host.name) { return "was issued to \(leaf.commonName)" }
        if !leaf.isValid(forHost: host.address) { return "is not valid for \(host.address)" }
        return CertificateChainVerifier.verificationError(chain, trusted: trusted, usages: [.server, .client], at: now)
    }
}
