// The kinds of certificates on a host: what each contains, who issues it, and whether an existing one can still be used. Names and
// addresses always come from the inventory; those in a request are ignored.

import CLI
import Crypto
import Inventory
import Rules

package enum CertificateKind: String, Sendable, CaseIterable {
    case server, peer, client

    /// A role without TLS needs no certificates.
    package static func inUse(_ inventory: Inventory) -> [CertificateKind] { allCases.filter { !$0.ca.settings(inventory).isNone } }

    /// The CA that issues this kind of certificate.
    package var ca: CARole { self == .peer ? .peer : .client }
    package var usages: [CertificateTemplate.ExtendedKeyUsage] { self == .client ? [.client] : [.server, .client] }

    package func names(_ host: Inventory.Host, _ inventory: Inventory) -> [String] {
        // An adopted member already has certificates, which only need to be valid for the address that others use.
        if host.unit != nil && ca.settings(inventory).externalDirectory != nil { return self == .client ? [] : [host.address(ca)] }
        var names: [String]
        switch self {
        case .server:
            names = [host.address, host.name] + Self.loopbackNames + (inventory.extraNames[host.name] ?? [])
        case .peer:
            // Members check the source address of peer connections. If all hosts share one machine, that is 127.0.0.1.
            names = [host.peerAddress, host.name] + (AddressText.isLoopback(host.peerAddress) ? ["127.0.0.1"] : [])
        case .client: names = []
        }
        var seen: Set<String> = []
        return names.filter { seen.insert($0).inserted }
    }

    /// Covey calls a member only by its address, so it does not reject a certificate of the user's that lacks the other usual names.
    package func requiredNames(_ host: Inventory.Host, _ inventory: Inventory) -> [String] {
        let all = names(host, inventory)
        guard ca.settings(inventory).externalDirectory != nil else { return all }
        let optional = [host.name] + (self == .server ? Self.loopbackNames : [])
        return all.filter { $0 == host.address(ca) || !optional.contains($0) }
    }

    private static let loopbackNames = ["localhost", "127.0.0.1", "::1"]

    /// The names in a server's certificate besides those of the hosts, such as a load balancer's.
    package static func otherNames(in certificate: Certificate, _ inventory: Inventory) -> [String] {
        let usual = inventory.hosts.flatMap { [$0.name, $0.address, $0.peerAddress] } + loopbackNames
        let addresses = usual.compactMap(IPAddressText.parse)
        return certificate.dnsNames.map { $0.lowercased() }.filter { !usual.contains($0) }
            + certificate.ipAddresses.filter { !addresses.contains($0) && $0.contains { $0 != 0 } }.map(IPAddressText.format)
    }

    package func profile(_ host: Inventory.Host, _ inventory: Inventory, now: Int64) -> CertificateTemplate {
        var profile = CertificateTemplate(
            commonName: self == .client ? OperatorCertificateGrant.root : host.name, organizations: [inventory.name],
            hosts: names(host, inventory), usages: usages, now: now,
            validitySeconds: inventory.leafLifetime / GoDuration.second)
        profile.setUnits(uid: inventory.uid, host: host.name)
        return profile
    }

    /// The names that a host's intermediate CA for this role may certify: exactly those of the host's own certificates.
    package static func intermediateNames(_ role: CARole, _ host: Inventory.Host, _ inventory: Inventory) -> [String] {
        (role == .peer ? CertificateKind.peer : .server).names(host, inventory)
    }

    /// The first name of the host that its intermediate CA may not certify; nil if it covers them all. It issues trial certificates,
    /// so that the constraints are interpreted as in a handshake.
    package static func nameNotCovered(
        by intermediate: CertificateAuthority, _ role: CARole, _ host: Inventory.Host, _ inventory: Inventory
    ) throws(PKIError) -> String? {
        let key = try PrivateKey.generate()
        for name in intermediateNames(role, host, inventory) {
            // The trial certificate has long expired, and is verified without its dates.
            let trial = try intermediate.issue(
                CertificateTemplate(commonName: "trial", hosts: [name], now: 300, validitySeconds: 0), for: key)
            let error = CertificateChainVerifier.verificationError([trial], trusted: [intermediate.certificate], usages: [.server], at: nil)
            if error != nil { return name }
        }
        return nil
    }

    /// Why the certificate cannot be used on this host; nil if it can. `key` is nil if the key is on another machine.
    package func problem(
        _ chain: [Certificate], _ key: PrivateKey?, trusted: [Certificate], _ host: Inventory.Host,
        _ inventory: Inventory, now: Int64, names: [String]? = nil
    ) -> String? {
        guard let leaf = chain.first else { return "is missing" }
        if let key, !leaf.belongs(to: key) { return "does not match its private key" }
        if leaf.notAfter <= now { return "has expired" }
        if leaf.notBefore > now { return "is not valid yet; check for clock skew" }
        if let missing = (names ?? requiredNames(host, inventory)).first(where: { !leaf.isValid(forHost: $0) }) {
            return "is not valid for \(missing)"
        }
        return CertificateChainVerifier.verificationError(chain, trusted: trusted, usages: usages, at: now)
    }
}
