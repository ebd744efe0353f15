// Intermediate CAs on hosts: name constraints, revocation of whole chains, and signatures with certificate keys.

import Crypto
import Primitives
import TLS
import Testing

struct IntermediateCATests {
    private let directory = CertificateDirectory()
    private let root: CertificateAuthority

    init() throws { root = try directory.ca() }

    private func intermediate(permitting hosts: [String] = ["127.0.0.1", "localhost"]) throws -> CertificateAuthority {
        let key = try PrivateKey.generate()
        var template = CertificateTemplate(commonName: "kv1 CA", usages: [], isCA: true, now: directory.now, validitySeconds: 600)
        template.permittedHosts = hosts
        return try CertificateAuthority(certificate: root.issue(template, for: key), key: key)
    }

    /// Writes a leaf with its intermediate CA, and returns the CA's serial number.
    private func issueChain(_ name: String) throws -> [UInt8] {
        let ca = try intermediate()
        try directory.write("\(name).pem", try directory.issue(ca, name).pem + ca.certificate.pem)
        return ca.certificate.serial
    }

    private func revoke(_ serials: [[UInt8]]) throws {
        try directory.write("crl", try root.revoke(serials, number: 1, now: directory.now, validitySeconds: 60).der)
    }

    private func checkingRevocation(_ configuration: TLSConfiguration) throws -> TLSContext {
        var configuration = configuration
        configuration.revocationFile = directory.file("crl")
        return try TLSContext(configuration)
    }

    private func connect(_ client: TLSContext, _ server: TLSContext, ticket: TLSSessionTicket? = nil) -> TLSPair {
        var pair = TLSPair(client.makeClientSession(host: "127.0.0.1", ticket: ticket), server.makeServerSession())
        pair.run()
        return pair
    }

    @Test(
        arguments: [
            (["kv1", "10.0.0.1", "::1"], ["kv1", "10.0.0.1", "::1"], true), (["kv1", "10.0.0.1"], [], true),
            (["kv1", "10.0.0.1"], ["kv2"], false), (["kv1", "10.0.0.1"], ["10.0.0.2"], false), (["10.0.0.1"], ["::1"], false),
            (["kv1"], ["10.0.0.1"], false), (["kv1"], ["::1"], false), (["10.0.0.1"], ["kv1"], false), (["10.0.0.1"], [], true),
            (["*.a.org"], ["*.a.org"], true), (["*.a.org"], ["a.org"], false),
        ] as [([String], [String], Bool)])
    func `a constrained CA certifies only its own hosts`(_ permitted: [String], _ hosts: [String], _ isValid: Bool) throws {
        let ca = try intermediate(permitting: permitted)
        let chain = [try directory.issue(ca, "root", hosts: hosts), ca.certificate]
        let error = CertificateChainVerifier.verificationError(chain, trusted: [root.certificate], usages: [.client], at: directory.now)
        #expect(isValid ? error == nil : error?.contains("subtree violation") == true, "\(error ?? "valid")")
    }

    @Test(arguments: ["", "*", "*.", ".org", "a*.org", "a,b"]) func `a malformed permitted host is rejected`(_ host: String) {
        #expect(throws: PKIError.self) { try intermediate(permitting: [host]) }
    }

    @Test func `a template sets the serial number and the host`() throws {
        var template = CertificateTemplate(commonName: "root", now: directory.now, validitySeconds: 60)
        template.serial = [0x80, 1]
        template.units = ["cluster:1", "host:kv1"]
        let certificate = try root.issue(template, for: PrivateKey.generate())
        #expect(certificate.serial == [0x80, 1] && certificate.hostName == "kv1" && root.certificate.hostName == nil)
    }

    @Test func `verification without a time ignores only the dates`() throws {
        let chain = [try directory.issue(root, "expired", validity: -10)]
        func error(_ ca: CertificateAuthority, at time: Int64?) -> String? {
            CertificateChainVerifier.verificationError(chain, trusted: [ca.certificate], usages: [.client], at: time)
        }
        let other = try directory.ca("other")
        #expect(error(root, at: directory.now) != nil && error(root, at: nil) == nil && error(other, at: nil) != nil)
    }

    @Test(arguments: [PrivateKey.Kind.p256, .p384, .ed25519])
    func `a certificate verifies signatures made with its key`(_ kind: PrivateKey.Kind) throws {
        let certificate = try directory.issue(root, "signer", kind: kind)
        let signature = try DetachedSignature.make(PrivateKey.load(directory.file("signer.key")), [1, 2])
        #expect(DetachedSignature.isValid(certificate.publicKey, [1, 2], signature))
        #expect(!DetachedSignature.isValid(certificate.publicKey, [1, 3], signature))
        #expect(!DetachedSignature.isValid(root.certificate.publicKey, [1, 2], signature))
    }

    @Test(arguments: ["client", "server"]) func `revoking an intermediate CA ends open and new connections`(_ revoked: String) throws {
        let (clientCA, serverCA) = (try issueChain("client"), try issueChain("server"))
        try revoke([])
        let (client, server) = (try checkingRevocation(directory.client("client")), try checkingRevocation(directory.server(ca: "ca")))
        let open = connect(client, server)
        #expect(open.outcome == "established / established")
        let serial = revoked == "client" ? clientCA : serverCA
        try revoke([serial])
        #expect(open.server.isRevoked == (revoked == "client") && open.client.isRevoked == (revoked == "server"))
        let next = connect(client, server)
        #expect((revoked == "client" ? next.server : next.client).reason == .certificate(.revoked(serial: Hexadecimal.encode(serial))))
    }

    @Test func `a revoked serial number that a trusted CA also has ends no other connection`() throws {
        _ = (try issueChain("client"), try issueChain("server"))
        try revoke([root.certificate.serial])
        let pair = connect(try TLSContext(directory.client("client")), try checkingRevocation(directory.server(ca: "ca")))
        #expect(pair.outcome == "established / established" && !pair.server.isRevoked)
    }

    @Test func `a session ticket does not bypass a revoked intermediate CA`() throws {
        let serial = try issueChain("server")
        try revoke([])
        let (client, server) = (try checkingRevocation(directory.client()), try TLSContext(directory.server()))
        let ticket = try #require(connect(client, server).client.ticket)
        try revoke([serial])
        #expect(connect(client, server, ticket: ticket).client.reason == .certificate(.revoked(serial: Hexadecimal.encode(serial))))
    }
}
