// Decides handshakes by verifying the real certificates in the machines' files. Each file is parsed, and each pair verified, only once.

import AgentProtocol
import Crypto
import Primitives
import Rules

final class PEMFile {
    let certificates: [Certificate]
    let serials: [[UInt8]]
    let key: PrivateKey?
    let revocations: RevocationList?
    /// By trust bundle, why this chain is not valid; for a key, by chain, why it does not belong to it.
    fileprivate var verdicts: [ObjectIdentifier: String?] = [:]

    fileprivate init(_ bytes: [UInt8], path: String) {
        certificates = path.hasSuffix(".crt") ? (try? Certificate.chain(pem: bytes)) ?? [] : []
        serials = certificates.map(\.serial)
        key = path.hasSuffix(".key") ? try? PrivateKey(pem: bytes) : nil
        revocations = path.hasSuffix(".crl") ? try? RevocationList(bytes) : nil
    }

    fileprivate func verdict(on other: PEMFile, _ decide: () -> String?) -> String? {
        if let known = verdicts[ObjectIdentifier(other)] { return known }
        let verdict = decide()
        verdicts[ObjectIdentifier(other)] = .some(verdict)
        return verdict
    }
}

/// One side of a connection.
struct TLSIdentity {
    let chain: PEMFile
    var trusted: PEMFile
    let revocations: RevocationList?

    /// Why this side rejects the other. Without `time`, the connection is one that was established while the certificates were valid.
    func objection(to peer: TLSIdentity, at time: Int64? = nil) -> String? {
        if let revocations, peer.chain.serials.contains(where: revocations.contains) { return "certificate revoked" }
        if let time, peer.chain.certificates.contains(where: { $0.notBefore > time || $0.notAfter <= time }) {
            return "certificate has expired or is not yet valid"
        }
        return peer.chain.verdict(on: trusted) {
            CertificateChainVerifier.verificationError(peer.chain.certificates, trusted: trusted.certificates, usages: [.client], at: nil)
        }
    }

    /// A client does not read revocation lists.
    var asClient: TLSIdentity { TLSIdentity(chain: chain, trusted: trusted, revocations: nil) }

    func objection(toConnectingWith peer: TLSIdentity) -> String? { objection(to: peer) ?? peer.objection(to: self) }
}

final class PEMFiles {
    private var known: [[UInt8]: PEMFile] = [:]

    func file(_ path: String, in storage: Storage) -> PEMFile? {
        guard let inode = storage.inode(path) else { return nil }
        if let parsed = inode.parsed { return parsed }
        let file = known[inode.bytes] ?? PEMFile(inode.bytes, path: path)
        (known[inode.bytes], inode.parsed) = (file, file)
        return file
    }

    /// Nil if a file is missing or damaged, or if the key does not belong to the certificate.
    func identity(certificate: String, key: String, trusted: String, revocations: String? = nil, in storage: Storage) -> TLSIdentity? {
        guard let chain = file(certificate, in: storage), let leaf = chain.certificates.first, let keyFile = file(key, in: storage),
            let key = keyFile.key, let bundle = file(trusted, in: storage), !bundle.certificates.isEmpty,
            keyFile.verdict(on: chain, { leaf.belongs(to: key) ? nil : "mismatch" }) == nil
        else { return nil }
        let list = revocations.flatMap { file($0, in: storage)?.revocations }
        return revocations != nil && list == nil ? nil : TLSIdentity(chain: chain, trusted: bundle, revocations: list)
    }
}

/// A keyed checksum in place of ECDSA. A process can sign only as itself.
struct SimulatedSignatures: SignatureScheme {
    static let expiredOperator = Principal.operator("expired")

    let principal: Principal
    let uid: String
    /// For an agent, the host whose certificate it signs with.
    weak var host: SimulatedHost?

    var serial: String { host?.agentSerial ?? Self.serial(of: principal) }

    static func serial(of principal: Principal) -> String { Hexadecimal.encode(Array(principal.description.utf8)) }

    private func checksum(_ certificate: [UInt8], _ message: [UInt8]) -> [UInt8] {
        var hasher = Hasher()
        hasher.combine(uid)
        certificate.withUnsafeBytes { hasher.combine(bytes: $0) }
        message.withUnsafeBytes { hasher.combine(bytes: $0) }
        return withUnsafeBytes(of: hasher.finalize()) { Array($0) }
    }

    func sign(_ message: [UInt8]) -> AgentPB.Signature {
        let certificate = Array("\(principal) \(serial)".utf8)
        return AgentPB.Signature(certificate: certificate, value: checksum(certificate, message))
    }

    func signer(of signature: AgentPB.Signature, over message: [UInt8]) -> Signer? {
        guard signature.value == checksum(signature.certificate, message) else { return nil }
        let words = signature.certificate.split(separator: 0x20).map { String(decoding: $0, as: UTF8.self) }
        return Principal(commonName: words[0]).map { Signer($0, serial: words[1], hasExpired: $0 == Self.expiredOperator) }
    }
}
