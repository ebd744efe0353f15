import AgentProtocol
import Crypto
import IO
import Inventory
import InventorySupport
import Linux
import Primitives
import Protobuf
import Rules
import TestSupport
import Testing

/// Who can sign records, and what a host's intermediate CA can certify.
@Suite struct CertificateSignaturesTests {
    private let base = temporaryDirectory("signatures")
    private let message = Array("record".utf8)

    private func cluster(_ digit: String) throws -> (cas: ClusterCAs, signatures: CertificateSignatures) {
        let uid = String(repeating: digit, count: 32)
        let directory = try StateDirectory(base, cluster: "main", uid: uid)
        let cas = try ClusterCAs.creatingIfMissing(directory, InventoryDocument(parsing: threeHosts).withUID(uid).inventory)
        return (cas, try CertificateSignatures(CallerIdentity.toAgents(directory)))
    }

    @Test func `a signature is valid only for its message and its cluster`() throws {
        let (own, other) = (try cluster("a").signatures, try cluster("b").signatures)
        let signature = try own.sign(message)
        let signer = try #require(own.signer(of: signature, over: message))
        let serial = try Hexadecimal.encode(Certificate.chain(pem: signature.certificate)[0].serial)
        #expect(signer.principal == .operator("") && signer.serial == serial)
        #expect(own.signer(of: signature, over: message + [0]) == nil && other.signer(of: signature, over: message) == nil)
        #expect(own.signer(of: AgentPB.Signature(), over: message) == nil)
    }

    @Test func `an expired certificate can sign, but one from an intermediate CA cannot`() throws {
        let (cas, signatures) = try cluster("a")
        let (key, caKey) = (try PrivateKey.generate(), try PrivateKey.generate())
        func signer(_ chain: Certificate...) throws -> Principal? {
            let signature = AgentPB.Signature(certificate: chain.flatMap(\.pem), value: try DetachedSignature.make(key, message))
            return signatures.signer(of: signature, over: message)?.principal
        }
        let leaf = CertificateTemplate(commonName: "agent:kv1", now: 1_000, validitySeconds: 1)
        #expect(try signer(cas.agents.issue(leaf, for: key)) == .agent(host: "kv1"))
        let profile = CertificateTemplate(commonName: "intermediate", usages: [], isCA: true, now: cas.now, validitySeconds: 600)
        let intermediate = try CertificateAuthority(certificate: cas.agents.issue(profile, for: caKey), key: caKey)
        #expect(try signer(intermediate.issue(leaf, for: key), intermediate.certificate) == nil)
    }

    @Test func `a changed CA bundle takes effect at once`() throws {
        let (own, other) = (try cluster("a"), try cluster("b"))
        try FileSystem.write(other.cas.bundle(.agent), to: CallerIdentity.toAgents(own.cas.directory).trustedCA, mode: 0o644)
        #expect(own.signatures.signer(of: try other.signatures.sign(message), over: message) != nil)
        #expect(own.signatures.signer(of: try own.signatures.sign(message), over: message) == nil)
    }

    @Test func `an agent's certificate names its cluster and host, is backdated, and lasts as long as the CA`() throws {
        let cas = try cluster("a").cas
        let request = try CertificateSigningRequest.create(key: .generate(), commonName: "agent:kv1")
        let leaf = try cas.issueAgent(cas.inventory.hosts[0], request.pem)
        #expect(leaf.clusterUID == cas.inventory.uid && leaf.hostName == "kv1" && leaf.notAfter == cas.agents.certificate.notAfter)
        let error = CertificateChainVerifier.verificationError(
            [leaf], trusted: [cas.agents.certificate], usages: [.server, .client], at: cas.now - 300 * 86_400)
        #expect(error == nil)
    }

    @Test(arguments: CertificateKind.allCases) func `an intermediate CA certifies only its own host`(kind: CertificateKind) throws {
        let (cas, key) = (try cluster("a").cas, try PrivateKey.generate())
        let (inventory, own, other) = (cas.inventory, cas.inventory.hosts[0], cas.inventory.hosts[1])
        let request = try CertificateSigningRequest.create(key: key, commonName: own.name)
        let ca = try CertificateAuthority(certificate: cas.issueIntermediateCA(kind.ca, own, request.pem), key: key)
        let trusted = try Certificate.chain(pem: cas.bundle(CAKind(kind.ca)))
        func problem(_ host: Inventory.Host) throws -> String? {
            let leaf = try ca.issue(kind.profile(host, inventory, now: cas.now), for: PrivateKey.generate())
            return kind.problem([leaf, ca.certificate], nil, trusted: trusted, host, inventory, now: cas.now)
        }
        #expect(try problem(own) == nil && CertificateKind.nameNotCovered(by: ca, kind.ca, own, inventory) == nil)
        #expect(try CertificateKind.nameNotCovered(by: ca, kind.ca, other, inventory) == (kind == .peer ? other.address : other.name))
        #expect(ca.certificate.constrainsAddresses == (kind == .peer))
        // A client certificate has no names to constrain.
        if kind != .client { #expect(try problem(other) != nil) }
    }
}
