// The subject and validity rules that all of a cluster's certificates share.

import Crypto
import Rules

extension Certificate {
    fileprivate static let clusterUnitPrefix = "cluster:"

    /// The UID in the subject's `OU=cluster:UID`.
    package var clusterUID: String? {
        units.first { $0.hasPrefix(Self.clusterUnitPrefix) }.map { String($0.dropFirst(Self.clusterUnitPrefix.count)) }
    }
}

extension CertificateTemplate {
    /// Names the cluster, and the host if the certificate belongs to one.
    package mutating func setUnits(uid: String?, host: String? = nil) {
        units = [uid.map { Certificate.clusterUnitPrefix + $0 }, host.map { Certificate.hostUnitPrefix + $0 }].compactMap { $0 }
    }

    /// The user may have one CA for clients and peers. A peer port accepts a certificate without names from anywhere, but one with an
    /// address only from there, and no connection comes from 0.0.0.0 (ADR 55).
    /// Returns false if the CA's name constraints forbid that address.
    @discardableResult
    mutating func excludeFromPeerPorts(issuer: CertificateAuthority) throws(PKIError) -> Bool {
        var marked = self
        marked.hosts = ["0.0.0.0"]
        let trial = try issuer.issue(marked, for: PrivateKey.generate())
        guard CertificateChainVerifier.verificationError([trial], trusted: [issuer.certificate], usages: [.client], at: nil) == nil else {
            return false
        }
        self = marked
        return true
    }

    /// CAs and the agent CA's certificates are valid from 1970. A clock that is ahead when they are created then does no lasting harm, and
    /// a host whose clock was reset can still be managed.
    package mutating func backdate(for ca: CAKind) {
        if isCA || ca == .agent { notBefore = 86_400 }
    }
}

extension CertificateAuthority {
    /// Creates a self-signed CA for a cluster.
    package static func root(
        _ kind: CAKind, name: String, organizations: [String], uid: String?, now: Int64, seconds: Int64
    ) throws(PKIError) -> CertificateAuthority {
        var profile = CertificateTemplate(
            commonName: name, organizations: organizations, usages: [], isCA: true, now: now, validitySeconds: seconds)
        profile.setUnits(uid: uid)
        profile.backdate(for: kind)
        let key = try PrivateKey.generate()
        return try CertificateAuthority(certificate: Certificate.selfSigned(profile, key), key: key)
    }
}
