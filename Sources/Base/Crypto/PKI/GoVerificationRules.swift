// Where OpenSSL refuses certificates that Go accepts. Clients that etcd has served must still connect after a migration.

import COpenSSL

package enum GoVerificationRules {
    /// Anyone can present a chain, and its length must not decide how many signatures are checked.
    private static let searchedChainMax: Int32 = 10

    /// Makes a store of trusted CAs build chains as Go does.
    package static func apply(to store: OpaquePointer?) {
        unsafe X509_STORE_set_check_issued(store) { unsafe GoVerificationRules.isSigned($1, by: $2, $0) ? 1 : 0 }
        // Every certificate in the bundle is trusted, even if it is not a root.
        unsafe X509_STORE_set_flags(store, UInt(X509_V_FLAG_PARTIAL_CHAIN))
    }

    /// Prepares one verification.
    static func apply(to context: OpaquePointer, purpose: Int32) {
        let rules = unsafe X509_STORE_CTX_get0_param(context)
        // RSA keys need 1,024 bits. Signatures with SHA-1 or MD5 are still refused.
        unsafe X509_VERIFY_PARAM_set_auth_level(rules, 1)
        // A common name such as john.doe is no host name, so name constraints do not concern it.
        let hostFlags = unsafe X509_VERIFY_PARAM_get_hostflags(rules)
        unsafe X509_VERIFY_PARAM_set_hostflags(rules, hostFlags | UInt32(X509_CHECK_FLAG_NEVER_CHECK_SUBJECT))
        if purpose == X509_PURPOSE_SSL_CLIENT {
            unsafe X509_STORE_CTX_set_verify_cb(context) { unsafe GoVerificationRules.review($0, $1, usage: XKU_SSL_CLIENT) }
        } else {
            unsafe X509_STORE_CTX_set_verify_cb(context) { unsafe GoVerificationRules.review($0, $1, usage: XKU_SSL_SERVER) }
        }
    }

    /// Only chooses an issuer; OpenSSL then checks the chain as usual. For Go, the signature decides, and the authorityKeyIdentifier is
    /// a hint. It no longer fits once the CA was extended with the same key, and without it, OpenSSL tries only the first CA of a name.
    private static func isSigned(_ subject: OpaquePointer?, by issuer: OpaquePointer?, _ context: OpaquePointer?) -> Bool {
        let verdict = unsafe X509_check_issued(issuer, subject)
        switch verdict {
        case X509_V_OK where unsafe X509_get0_authority_key_id(subject) != nil: return true
        case X509_V_OK, X509_V_ERR_AKID_SKID_MISMATCH, X509_V_ERR_AKID_ISSUER_SERIAL_MISMATCH:
            guard unsafe covey_certificates_count(X509_STORE_CTX_get0_untrusted(context)) <= searchedChainMax else {
                return verdict == X509_V_OK
            }
            // A mismatch must not stay in OpenSSL's error queue, where it would look like an error of the TLS session.
            ERR_set_mark()
            defer { ERR_pop_to_mark() }
            return unsafe X509_verify(subject, X509_get0_pubkey(issuer)) == 1
        default: return false
        }
    }

    /// Returns OpenSSL's verdict on one check, unless that has refused a certificate for its purpose although the extended key usage fits.
    /// OpenSSL also checks a leaf's key usage and Netscape type, and does not know `anyExtendedKeyUsage`. The template in Kubernetes' guide
    /// to manual certificates, for one, lacks `digitalSignature`.
    private static func review(_ verdict: Int32, _ context: OpaquePointer?, usage: Int32) -> Int32 {
        guard verdict == 0, unsafe X509_STORE_CTX_get_error(context) == X509_V_ERR_INVALID_PURPOSE,
            let certificate = unsafe X509_STORE_CTX_get_current_cert(context)
        else { return verdict }
        // Each host has the key of an intermediate CA, whose certificate must not serve as an identity.
        let flags = unsafe X509_get_extension_flags(certificate)
        let isIntermediateCA = flags & UInt32(EXFLAG_CA) != 0 && flags & UInt32(EXFLAG_SS) == 0
        let fitsPosition = unsafe X509_STORE_CTX_get_error_depth(context) == 0 ? !isIntermediateCA : X509_check_ca(certificate) == 1
        // A certificate without the extension has all usages.
        guard fitsPosition, unsafe X509_get_extended_key_usage(certificate) & UInt32(usage | XKU_ANYEKU) != 0 else { return verdict }
        unsafe X509_STORE_CTX_set_error(context, X509_V_OK)
        return 1
    }
}
