// Obtains the member's certificates from a PKI outside Covey. See docs/adr/0036-certificate-issuers.md.

import Crypto
import Host
import IO
import Inventory
import Linux
import Operations
import Rules

struct IssuerError: Error, CustomStringConvertible {
    let description: String
    init(_ description: String) { self.description = description }
}

/// Everything that is needed to call the issuers outside the host's actor.
struct CertificateOrder: Sendable {
    private let kinds: [CertificateKind]
    private let inventory: Inventory
    private let me: Inventory.Host
    private let paths: ClusterPaths
    private let environment: HostEnvironment
    private var now: Int64 { environment.runtime.now }

    /// Kinds without an issuer are left out.
    init(_ kinds: [CertificateKind], _ inventory: Inventory, _ host: ManagedHost) throws(AgentError) {
        self.kinds = kinds.filter { host.certificates.hasIssuer($0, inventory) }
        (self.inventory, me, paths) = (inventory, try host.machine.entry(in: inventory), host.machine.paths)
        environment = host.machine.environment
    }

    /// Changes nothing on the host: the new keys exist only in the result.
    func obtain(_ roles: [CARole] = CARole.allCases) async throws(AgentError) -> [CertificateKind: ExternalCertificate] {
        var issued: [CertificateKind: ExternalCertificate] = [:]
        for kind in kinds where roles.contains(kind.ca) {
            do { issued[kind] = try await obtainCertificate(kind) } catch {
                throw AgentError(.refused, "\(me.name) got no \(kind.rawValue) certificate from its issuer: \(error)")
            }
        }
        return issued
    }

    private func obtainCertificate(_ kind: CertificateKind) async throws -> ExternalCertificate {
        let (key, names) = (try PrivateKey.generate(), kind.names(me, inventory))
        let profile = kind.profile(me, inventory, now: now)
        let request = IssuerRequest(
            kind: kind, commonName: profile.commonName, names: names, lifetimeSeconds: RenewalRules(inventory, me.name).lifetime,
            pem: try CertificateSigningRequest.create(key: key, commonName: profile.commonName, hosts: names).pem)
        let bundleFile = ExternalCertificate.bundleFile(kind, inventory, root: paths.root)
        let (bundle, response) = try await environment.runtime.offload { [environment] in
            Result { (try environment.disk.read(bundleFile), try environment.openIssuer(paths.agent.issuerFile(kind.ca)).sign(request)) }
        }.get()
        let trusted = try Certificate.chain(pem: bundle, source: bundleFile)
        let chain = try Certificate.chain(pem: response, source: "the response")
        let leaf = chain[0]
        // Not every issuer backdates, and its clock may be slightly ahead.
        if case let early = leaf.notBefore - now, (1...3).contains(early) { await environment.runtime.sleep(.seconds(early)) }
        if let problem = kind.problem(chain, key, trusted: trusted, me, inventory, now: now, names: names) {
            throw IssuerError("the certificate was rejected: \(problem)")
        }
        // With authentication on, the common name is the user.
        guard leaf.commonName == request.commonName else { throw IssuerError("the common name is not \(request.commonName)") }
        guard !leaf.isCA else { throw IssuerError("it returned a CA certificate") }
        // Renewal is scheduled by the certificate's own dates, so an earlier end of its CA would come without a warning.
        guard kind.problem(chain, key, trusted: trusted, me, inventory, now: leaf.notAfter - 1) == nil else {
            throw IssuerError("its CA expires before the certificate; renew the CA")
        }
        return ExternalCertificate(certificate: chain.flatMap(\.pem), key: key.pem, bundle: bundle)
    }
}
