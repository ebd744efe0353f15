// Signs manifests and segment headers, and verifies them against the agent CA (ADR 32). A signed document is a JSON object that ends with:
//
//     "signer": {"certificate": the agent's, "key": the backup worker's public key, "endorsement": the agent's signature of that key}
//     "signature": the worker's signature of the object without this field

import Crypto
import JSON
import Linux
import Primitives

private enum SignedMessage {
    static func endorsement(of key: String) -> [UInt8] { Array("covey backup key\0\(key)".utf8) }
    static func document(_ members: [JSONValue.Member]) -> [UInt8] { Array("covey backup\0\(JSONValue.object(members).text())".utf8) }
}

private func text(_ bytes: [UInt8]) -> String { String(decoding: bytes, as: UTF8.self) }

/// What the agent gives the backup worker: a key to sign with, and what it needs to verify the files of other hosts.
package struct BackupCredentials: Sendable {
    package static let fileName = "backup-signer.json"

    package let json: JSONValue
    private let key: PrivateKey
    private let signer: JSONValue
    package let trust: BackupTrust

    /// Generates a key, and endorses it with the agent's.
    package init(agent: Certificate, agentKey: PrivateKey, trust: BackupTrust) throws(PKIError) {
        let key = try PrivateKey.generate()
        let endorsement = try DetachedSignature.make(agentKey, SignedMessage.endorsement(of: text(key.publicPEM)))
        signer = .object([
            .init("certificate", .string(text(agent.pem))), .init("key", .string(text(key.publicPEM))),
            .init("endorsement", .string(Base64.encode(endorsement))),
        ])
        json = .object([
            .init("privateKey", .string(text(key.pem))), .init("signer", signer), .init("cas", .string(text(trust.cas.flatMap(\.pem)))),
            .init("distrustedHosts", .array(trust.distrustedHosts.map { .string($0) })),
        ])
        (self.key, self.trust) = (key, trust)
    }

    package init(_ bytes: [UInt8], source: String) throws(PKIError) {
        // Invalid JSON is reported below.
        guard let json = try? JSONValue(parsing: bytes), let key = json["privateKey"]?.string, let signer = json["signer"],
            let cas = json["cas"]?.string, let hosts = json["distrustedHosts"]?.array
        else { throw .library(what: source, reason: "is damaged; the agent replaces it") }
        (self.json, self.signer, self.key) = (json, signer, try PrivateKey(pem: Array(key.utf8), source: source))
        trust = BackupTrust(cas: try Certificate.chain(pem: Array(cas.utf8), source: source), distrustedHosts: hosts.compactMap(\.string))
    }

    package func isCurrent(agent: Certificate, trust other: BackupTrust) -> Bool {
        signer["certificate"]?.string == text(agent.pem) && trust.cas.map(\.fingerprint) == other.cas.map(\.fingerprint)
            && trust.distrustedHosts == other.distrustedHosts
    }

    package func sign(_ document: JSONValue) throws(ArchiveError) -> JSONValue {
        let members = (document.members ?? []) + [.init("signer", signer)]
        do throws(PKIError) {
            let signature = try DetachedSignature.make(key, SignedMessage.document(members))
            return .object(members + [.init("signature", .string(Base64.encode(signature)))])
        } catch { throw .failed("cannot sign: \(error)") }
    }
}

/// Whose signatures count.
package final class BackupTrust: Sendable {
    package let cas: [Certificate]
    package let distrustedHosts: [String]
    /// Whether the cluster has listed the agent's certificate; nil admits any certificate of the CAs.
    package let isListed: (@Sendable (Certificate) -> Bool)?
    /// Signatures are not checked at all.
    package let acceptsUnsigned: Bool
    /// Verifying a certificate is slow, and thousands of segments have the same signer.
    private let signers = Mutex<[String: PrivateKey]>([:])

    package init(
        cas: [Certificate], distrustedHosts: [String] = [], acceptsUnsigned: Bool = false,
        isListed: (@Sendable (Certificate) -> Bool)? = nil
    ) {
        self.isListed = isListed
        (self.cas, self.distrustedHosts, self.acceptsUnsigned) = (cas, distrustedHosts, acceptsUnsigned)
    }

    package struct Rejection: Error {
        package var reason: String
        var isUnlisted = false
    }

    package func check(_ document: JSONValue) throws(Rejection) {
        if acceptsUnsigned { return }
        guard let members = document.members, let last = members.last, last.name == "signature",
            let signature = last.value.string.flatMap({ Base64.decode($0.utf8) }), let signer = document["signer"]
        else { throw Rejection(reason: "it is not signed") }
        guard DetachedSignature.isValid(try key(of: signer), SignedMessage.document(members.dropLast()), signature) else {
            throw Rejection(reason: "it was changed after it was signed")
        }
    }

    /// False for a document that has any other fault.
    func isSignedByDistrustedHost(_ document: JSONValue) -> Bool {
        func isAccepted(by trust: BackupTrust) -> Bool { (try? trust.check(document)) != nil }
        guard !distrustedHosts.isEmpty || isListed != nil else { return false }
        return !isAccepted(by: self) && isAccepted(by: BackupTrust(cas: cas))
    }

    private func key(of signer: JSONValue) throws(Rejection) -> PrivateKey {
        let id = signer.text()
        if let known = signers.withLock({ $0[id] }) { return known }
        guard !cas.isEmpty else { throw Rejection(reason: "this machine lacks the cluster's agent CA") }
        // Whatever cannot be parsed is not a valid signer.
        guard let pem = signer["certificate"]?.string, let agent = try? Certificate.chain(pem: Array(pem.utf8)).first,
            let keyText = signer["key"]?.string, let key = try? PrivateKey.publicKey(pem: Array(keyText.utf8)),
            let endorsement = signer["endorsement"]?.string.flatMap({ Base64.decode($0.utf8) }),
            DetachedSignature.isValid(agent.publicKey, SignedMessage.endorsement(of: keyText), endorsement)
        else { throw Rejection(reason: "its signer is invalid") }
        guard !agent.isCA, CertificateChainVerifier.verificationError([agent], trusted: cas, usages: [.client], at: nil) == nil,
            agent.commonName.hasPrefix("agent:")
        else { throw Rejection(reason: "its signer is not a host of an agent CA that this machine knows") }
        if let host = distrustedHosts.first(where: { agent.commonName == "agent:" + $0 }) {
            throw Rejection(reason: "it was signed by \(host), which is evicted or excluded")
        }
        guard isListed?(agent) != false else {
            throw Rejection(reason: "it was signed by a machine that the cluster has never listed (\(agent.commonName))", isUnlisted: true)
        }
        signers.withLock { $0[id] = key }
        return key
    }
}
