// Signs records and ballots with the key of an operator's or an agent's certificate, and verifies signatures against the agent CA.

import AgentProtocol
import Crypto
import Linux
import Primitives
import Protobuf
import Rules

package final class CertificateSignatures: SignatureScheme {
    private struct Material {
        var stamp: [[Int64]]
        var trusted: [Certificate]
        var certificate: Certificate
        var key: PrivateKey

        init(_ credentials: TLSCredentials) throws(PKIError) {
            stamp = credentials.stamp
            trusted = try Certificate.load(credentials.trustedCA)
            certificate = try Certificate.load(credentials.certificate)[0]
            key = try PrivateKey.load(credentials.key)
        }
    }

    private static let certificateBytesMax = 8 << 10

    package let principal: Principal
    private let credentials: TLSCredentials
    private let formerCAs: [Certificate]
    private let material: Mutex<Material>

    /// `formerCAs` are for records that were stored before a routine rotation.
    package init(_ credentials: TLSCredentials, formerCAs: [Certificate] = []) throws(PKIError) {
        self.formerCAs = formerCAs
        let material = try Material(credentials)
        guard let principal = Principal(commonName: material.certificate.commonName) else {
            throw .library(what: credentials.certificate, reason: "is not the certificate of an operator or an agent")
        }
        self.principal = principal
        self.credentials = credentials
        self.material = Mutex(material)
    }

    private func current() throws(PKIError) -> Material {
        let cached = material.withLock { $0 }
        if cached.stamp == credentials.stamp { return cached }
        let loaded = try Material(credentials)
        material.withLock { $0 = loaded }
        return loaded
    }

    package func sign(_ message: [UInt8]) throws(RecordError) -> AgentPB.Signature {
        do throws(PKIError) {
            let own = try current()
            guard own.certificate.belongs(to: own.key) else { throw .mismatch(certificate: credentials.certificate, key: credentials.key) }
            guard own.certificate.commonName == principal.description else {
                throw .library(what: credentials.certificate, reason: "is no longer the certificate of \(principal)")
            }
            return AgentPB.Signature(certificate: own.certificate.pem, value: try DetachedSignature.make(own.key, message))
        } catch { throw RecordError("cannot sign: \(error)") }
    }

    package func signer(of signature: AgentPB.Signature, over message: [UInt8]) -> Signer? {
        // No signature is valid while the bundle is unreadable. Intermediate CAs in the signature are ignored.
        guard signature.certificate.count <= Self.certificateBytesMax, let trusted = try? current().trusted,
            let leaf = try? Certificate.chain(pem: signature.certificate)[0], !leaf.isCA,
            CertificateChainVerifier.verificationError([leaf], trusted: trusted + formerCAs, usages: [.client], at: nil) == nil,
            let principal = Principal(commonName: leaf.commonName), DetachedSignature.isValid(leaf.publicKey, message, signature.value)
        else { return nil }
        return Signer(principal, serial: Hexadecimal.encode(leaf.serial), hasExpired: leaf.notAfter < Int64(Clock.wall() / 1_000_000_000))
    }
}
