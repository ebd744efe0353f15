// The kinds of certificates on a host: what each contains, who issues it, and whether an existing one can still be used. Names and
// addresses always come from the inventory; those in a request are ignored.

import CLI
import Crypto
import Inventory
import Planner

package enum CertificateKind: String, Sendable, CaseIterable {
    case server, peer, client

    /// Those that a cluster has: a side without TLS needs none.
    package static func inUse(_ inventory: Inventory) -> [CertificateKind] { allCases.filter { !$0.ca.settings(inventory).isNone } }

    /// The authority that signs the certificate, which everybody who is shown it must trust.
    package var ca: CARole { self == .peer ? .peer : .client }
    package var usages: [CertificateTemplate.ExtendedKeyUsage] { self == .client ? [.client] : [.server, .client] }

    package func names(_ host: Inventory.Host, _ inventory: Inventory) -> [String] {
        // Of a member somebody else has set up: it serves with them already, and only that others reach it there is certain.
        if host.unit != nil && ca.settings(inventory).externalDirectory != nil { return self == .client ? [] : [host.address] }
        var names: [String]
        switch self {
        case .server:
            names = [host.address, host.name, "localhost", "127.0.0.1", "::1"] + (inventory.extraNames[host.name] ?? [])
        case .peer:
            // Members check the address from which they are dialled. When one machine plays several hosts, that is always
            // 127.0.0.1.
            names = [host.address, host.name] + (AddressText.isLoopback(host.address) ? ["127.0.0.1"] : [])
        case .client: names = []
        }
        var seen: Set<String> = []
        return names.filter { seen.insert($0).inserted }
    }

    package func profile(_ host: Inventory.Host, _ inventory: Inventory, now: Int64) -> CertificateTemplate {
        var profile = CertificateTemplate(
            commonName: self == .client ? "covey-health" : host.name, organizations: [inventory.name],
            hosts: names(host, inventory), usages: usages, now: now,
            validitySeconds: inventory.leafLifetime / GoDuration.second)
        profile.units = [Certificate.hostUnit]
        return profile
    }

    /// What is wrong with a certificate of this kind on this host; nil when it is fine. `key`: nil when somebody else keeps it.
    package func problem(
        _ chain: [Certificate], _ key: PrivateKey?, trusted: [Certificate], _ host: Inventory.Host,
        _ inventory: Inventory, now: Int64
    ) -> String? {
        guard let leaf = chain.first else { return "is missing" }
        if let key, !leaf.belongs(to: key) { return "does not match its private key" }
        if leaf.notAfter <= now { return "has expired" }
        if leaf.notBefore > now { return "is not valid yet; check for clock skew" }
        if let missing = names(host, inventory).first(where: { !leaf.isValid(forHost: $0) }) { return "is not valid for \(missing)" }
        return CertificateChainVerifier.verificationError(chain, trusted: trusted, usages: usages, at: now)
    }
}
