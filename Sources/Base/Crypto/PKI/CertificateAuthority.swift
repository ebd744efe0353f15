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
    /// Name constraints for a CA: the DNS names and IP addresses that it may certify; empty for no constraints. If only one of the two
    /// kinds is listed, the other is excluded entirely. A DNS name also permits its subdomains, and `*.example.org` permits all subdomains
    /// of `example.org`. If a leaf has no DNS name and its common name contains a dot, OpenSSL checks the common name as a DNS name.
    package var permittedHosts: [String] = []
    /// False leaves IP addresses unconstrained. BoringSSL rejects a leaf with an address if its CA has any constraint on addresses.
    package var constrainsAddresses = true
    /// The serial number, unsigned and big-endian; nil for a random one.
    package var serial: [UInt8]?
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
        var random = SecureRandom.bytes(16)
        random[0] = random[0] & 0x7f | 0x40
        unsafe setSerial(X509_get_serialNumber(pointer), profile.serial ?? random)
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
        if !profile.permittedHosts.isEmpty { all.append((NID_name_constraints, try nameConstraints(profile))) }
        return all
    }

    /// Encodes `NameConstraints` (RFC 5280, 4.2.1.10) as DER, because OpenSSL's text syntax cannot express the empty DNS name.
    private static func nameConstraints(_ profile: CertificateTemplate) throws(PKIError) -> String {
        func element(_ tag: UInt8, _ content: [UInt8]) -> [UInt8] {
            if content.count < 0x80 { return [tag, UInt8(content.count)] + content }
            let length = Array((0..<8).reversed().map { UInt8(truncatingIfNeeded: content.count >> (8 * $0)) }.drop { $0 == 0 })
            return [tag, 0x80 | UInt8(length.count)] + length + content
        }
        // A GeneralSubtree contains a dNSName ([2]), or an iPAddress ([7]) that consists of an address and its mask.
        func dnsSubtree(_ name: String) -> [UInt8] { element(0x30, element(0x82, Array(name.utf8))) }
        func ipSubtree(_ address: [UInt8], mask: UInt8) -> [UInt8] { element(0x30, element(0x87, address + address.map { _ in mask })) }
        var names: [UInt8] = []
        var addresses: [UInt8] = []
        for host in profile.permittedHosts {
            if let address = IPAddressText.parse(host) {
                if profile.constrainsAddresses { addresses += ipSubtree(address, mask: 0xff) }
                continue
            }
            // A constraint with a leading dot matches only subdomains.
            let isWildcard = host.hasPrefix("*.")
            let domain = isWildcard ? String(host.dropFirst(2)) : host
            let labels = domain.split(separator: ".", omittingEmptySubsequences: false)
            guard hasOnlyDNSCharacters(domain), labels.allSatisfy({ !$0.isEmpty && !$0.contains("*") }) else { throw invalidHost(host) }
            names += dnsSubtree(isWildcard ? "." + domain : domain)
        }
        // A kind of name without any subtree would be unconstrained. The empty DNS name and the zero mask match everything.
        var excluded = names.isEmpty ? dnsSubtree("") : []
        if addresses.isEmpty && profile.constrainsAddresses {
            excluded += [4, 16].flatMap { ipSubtree([UInt8](repeating: 0, count: $0), mask: 0) }
        }
        let permitted = names + addresses
        let subtrees = (permitted.isEmpty ? [] : element(0xa0, permitted)) + (excluded.isEmpty ? [] : element(0xa1, excluded))
        return "critical,DER:" + Hexadecimal.encode(element(0x30, subtrees))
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
                guard !host.isEmpty, hasOnlyDNSCharacters(host) else { throw invalidHost(host) }
                parts.append("DNS:\(host)")
            }
        }
        return parts.joined(separator: ",")
    }

    private static func hasOnlyDNSCharacters(_ host: String) -> Bool {
        host.utf8.allSatisfy { byte in
            switch byte {
            case 0x30...0x39, 0x41...0x5a, 0x61...0x7a, 0x2d, 0x2e, 0x5f, 0x2a: true
            default: false
            }
        }
    }

    private static func invalidHost(_ host: String) -> PKIError {
        .library(what: "host \"\(host)\"", reason: "is neither a DNS name nor an IP address")
    }
}
