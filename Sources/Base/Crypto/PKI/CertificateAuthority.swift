// Creates certificates: self-signed ones, CAs, and those that a CA issues for keys and signing requests.
//
//     let ca = try CertificateAuthority.create(name: "prod-eu", validitySeconds: 10 * year, now: now)
//     let key = try PrivateKey.generate()
//     let leaf = try ca.issue(CertificateTemplate(commonName: "m1", hosts: ["10.0.0.1", "m1.local"], ...), for: key)

import COpenSSL
import Linux
import Primitives

/// The content of a new certificate.
package struct CertificateTemplate: Sendable, Equatable {
    package enum ExtendedKeyUsage: String, Sendable { case server = "serverAuth", client = "clientAuth" }

    package var commonName = ""
    package var organizations: [String] = []
    package var units: [String] = []
    /// The subject alternative names: DNS names and IP addresses.
    package var hosts: [String] = []
    package var usages: [ExtendedKeyUsage] = [.server, .client]
    package var isCA = false
    /// The maximum number of intermediate CAs between this one and a leaf; nil for no limit.
    package var pathLength: Int?
    /// Name constraints for a CA: the subject of every certificate it issues must begin with these organizations and units. OpenSSL
    /// enforces this. Go does not, but it still accepts the certificate because the extension is not critical.
    package var permittedSubject: (organizations: [String], units: [String])? {
        get { constraint.map { ($0.organizations, $0.units) } }
        set { constraint = newValue.map { NameConstraint(organizations: $0.organizations, units: $0.units) } }
    }
    private struct NameConstraint: Sendable, Equatable { var organizations, units: [String] }
    private var constraint: NameConstraint?
    /// Seconds since 1970.
    package var notBefore: Int64
    package var notAfter: Int64

    /// The validity begins five minutes before `now`, to allow for clock skew.
    package init(
        commonName: String = "", organizations: [String] = [], hosts: [String] = [], usages: [ExtendedKeyUsage] = [.server, .client],
        isCA: Bool = false, now: Int64, validitySeconds: Int64
    ) {
        self.commonName = commonName
        self.organizations = organizations
        self.hosts = hosts
        self.usages = usages
        self.isCA = isCA
        notBefore = now - 300
        notAfter = now + validitySeconds
    }
}

package struct CertificateAuthority: Sendable {
    package let certificate: Certificate
    package let key: PrivateKey

    package init(certificate: Certificate, key: PrivateKey) throws(PKIError) {
        guard certificate.belongs(to: key) else {
            throw .mismatch(certificate: certificate.subject, key: key.algorithm)
        }
        self.certificate = certificate
        self.key = key
    }

    /// Creates a self-signed root.
    package static func create(
        name: String, organizations: [String] = [], kind: PrivateKey.Kind = .p256, now: Int64, validitySeconds: Int64
    ) throws(PKIError) -> CertificateAuthority {
        let key = try PrivateKey.generate(kind)
        let profile = CertificateTemplate(
            commonName: name, organizations: organizations, usages: [], isCA: true, now: now,
            validitySeconds: validitySeconds)
        return try CertificateAuthority(certificate: Certificate.selfSigned(profile, key), key: key)
    }

    package func issue(_ profile: CertificateTemplate, for key: PrivateKey) throws(PKIError) -> Certificate {
        try CertificateBuilder.build(profile, subjectKey: key, issuer: certificate, issuerKey: self.key)
    }

    /// Issues a certificate for the key in a verified signing request. All other contents come from `profile`, because the names in the
    /// request are not trusted.
    package func issue(_ profile: CertificateTemplate, for request: CertificateSigningRequest) throws(PKIError) -> Certificate {
        try issue(profile, for: request.publicKey)
    }

    /// Creates a signed list of revoked serial numbers.
    package func revoke(
        _ serials: [[UInt8]], number: UInt64, now: Int64, validitySeconds: Int64
    ) throws(PKIError) -> RevocationList {
        try RevocationList.create(self, serials, number: number, now: now, validitySeconds: validitySeconds)
    }
}

extension Certificate {
    package static func selfSigned(_ profile: CertificateTemplate, _ key: PrivateKey) throws(PKIError) -> Certificate {
        try CertificateBuilder.build(profile, subjectKey: key, issuer: nil, issuerKey: key)
    }
}

enum CertificateBuilder {
    static func build(
        _ profile: CertificateTemplate, subjectKey: PrivateKey, issuer: Certificate?, issuerKey: PrivateKey
    ) throws(PKIError) -> Certificate {
        ERR_clear_error()
        guard let pointer = unsafe X509_new() else { throw failure("certificate") }
        let certificate = unsafe Certificate(owned: pointer)
        unsafe X509_set_version(pointer, 2)
        // A random serial number is unique without a counter. Its top bits are then fixed so that it is positive in DER and has no leading
        // zero.
        var serial = SecureRandom.bytes(16)
        serial[0] = serial[0] & 0x7f | 0x40
        unsafe setSerial(X509_get_serialNumber(pointer), serial)
        unsafe ASN1_TIME_set(X509_getm_notBefore(pointer), Int(profile.notBefore))
        unsafe ASN1_TIME_set(X509_getm_notAfter(pointer), Int(profile.notAfter))
        guard unsafe X509_set_pubkey(pointer, subjectKey.pointer) == 1 else { throw failure("public key") }
        let subject = unsafe X509_get_subject_name(pointer)
        unsafe fillName(subject, profile.commonName, profile.organizations, profile.units)
        let issuerName = unsafe issuer.map { unsafe X509_get_subject_name($0.pointer) } ?? subject
        unsafe X509_set_issuer_name(pointer, issuerName)
        for (kind, value) in try extensions(profile, hasIssuer: issuer != nil) {
            let made = unsafe covey_extension(issuer?.pointer ?? pointer, pointer, kind, value)
            guard let made = unsafe made else { throw failure("extension \(value)") }
            defer { unsafe X509_EXTENSION_free(made) }
            guard unsafe X509_add_ext(pointer, made, -1) == 1 else { throw failure("extension \(value)") }
        }
        guard unsafe X509_sign(pointer, issuerKey.pointer, digest(for: issuerKey)) > 0 else { throw failure("signature") }
        return certificate
    }

    static func failure(_ what: String) -> PKIError {
        .library(what: "cannot create a certificate (\(what))", reason: OpenSSLErrorQueue.take())
    }

    static func setSerial(_ integer: UnsafeMutablePointer<ASN1_INTEGER>?, _ bytes: [UInt8]) {
        let number = unsafe BN_bin2bn(bytes, Int32(bytes.count), nil)
        unsafe BN_to_ASN1_INTEGER(number, integer)
        unsafe BN_free(number)
    }

    static func fillName(_ name: OpaquePointer?, _ commonName: String, _ organizations: [String], _ units: [String] = []) {
        func add(_ field: String, _ value: String) {
            let bytes = Array(value.utf8)
            unsafe X509_NAME_add_entry_by_txt(name, field, V_ASN1_UTF8STRING, bytes, Int32(bytes.count), -1, 0)
        }
        for organization in organizations { add("O", organization) }
        for unit in units { add("OU", unit) }
        if !commonName.isEmpty { add("CN", commonName) }
    }

    /// The signature digest that matches the key's strength; nil for Ed25519, which has a built-in digest.
    static func digest(for key: PrivateKey) -> OpaquePointer? {
        if key.isEd25519 { return nil }
        guard key.isEC else { return unsafe EVP_sha256() }
        return unsafe key.bits > 384 ? EVP_sha512() : key.bits > 256 ? EVP_sha384() : EVP_sha256()
    }

    private static func extensions(
        _ profile: CertificateTemplate, hasIssuer: Bool
    ) throws(PKIError) -> [(Int32, String)] {
        var all: [(Int32, String)] = [
            (NID_basic_constraints, basicConstraints(profile)),
            (NID_key_usage, keyUsage(profile)),
            (NID_subject_key_identifier, "hash"),
        ]
        if hasIssuer { all.append((NID_authority_key_identifier, "keyid")) }
        if !profile.usages.isEmpty {
            all.append((NID_ext_key_usage, profile.usages.map(\.rawValue).joined(separator: ",")))
        }
        if !profile.hosts.isEmpty { all.append((NID_subject_alt_name, try alternativeNames(profile.hosts))) }
        if let only = profile.permittedSubject { all.append((NID_name_constraints, nameConstraints(only.organizations, only.units))) }
        return all
    }

    /// Encodes `NameConstraints` with one permitted directory name (RFC 5280, 4.2.1.10) as DER, because OpenSSL's text syntax for this
    /// needs a configuration file.
    private static func nameConstraints(_ organizations: [String], _ units: [String]) -> String {
        let name = unsafe X509_NAME_new()
        defer { unsafe X509_NAME_free(name) }
        unsafe fillName(name, "", organizations, units)
        func wrapped(_ tag: UInt8, _ content: [UInt8]) -> [UInt8] {
            let count = content.count
            let length =
                count < 0x80 ? [UInt8(count)] : count < 0x100 ? [0x81, UInt8(count)] : [0x82, UInt8(count >> 8), UInt8(count & 0xff)]
            return [tag] + length + content
        }
        // The ASN.1 nesting: permittedSubtrees ([0], implicit) contains one GeneralSubtree, which contains a directoryName ([4], explicit).
        let subtree = wrapped(0x30, wrapped(0xa4, unsafe MemoryBIO.der { unsafe i2d_X509_NAME(name, $0) }))
        return "DER:" + Hexadecimal.encode(wrapped(0x30, wrapped(0xa0, subtree)))
    }

    private static func basicConstraints(_ profile: CertificateTemplate) -> String {
        guard profile.isCA else { return "critical,CA:FALSE" }
        return "critical,CA:TRUE" + (profile.pathLength.map { ",pathlen:\($0)" } ?? "")
    }

    private static func keyUsage(_ profile: CertificateTemplate) -> String {
        profile.isCA
            ? profile.usages.isEmpty
                ? "critical,keyCertSign,cRLSign" : "critical,digitalSignature,keyEncipherment,keyCertSign,cRLSign"
            : "critical,digitalSignature,keyEncipherment"
    }

    /// Formats the subject alternative names in OpenSSL's configuration syntax. Hosts must not contain that syntax's special characters.
    static func alternativeNames(_ hosts: [String]) throws(PKIError) -> String {
        var parts: [String] = []
        for host in hosts {
            if let address = IPAddressText.parse(host) {
                parts.append("IP:\(IPAddressText.format(address))")
            } else {
                let allowed =
                    !host.isEmpty
                    && host.utf8.allSatisfy { byte in
                        switch byte {
                        case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d, 0x2e, 0x5f, 0x2a: true
                        default: false
                        }
                    }
                guard allowed else { throw .library(what: "host \"\(host)\"", reason: "is neither a DNS name nor an IP address") }
                parts.append("DNS:\(host)")
            }
        }
        return parts.joined(separator: ",")
    }
}
