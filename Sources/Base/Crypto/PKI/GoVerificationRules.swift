// Where OpenSSL refuses certificates that Go accepts. Clients that etcd has served must still connect after a migration.

import COpenSSL

enum GoVerificationRules {
    /// OpenSSL also checks a leaf's key usage and Netscape type, and does not know `anyExtendedKeyUsage`. The template in Kubernetes' guide
    /// to manual certificates, for one, lacks `digitalSignature`.
    static func checkOnlyExtendedKeyUsage(_ context: OpaquePointer, purpose: Int32) {
        if purpose == X509_PURPOSE_SSL_CLIENT {
            unsafe X509_STORE_CTX_set_verify_cb(context) { unsafe GoVerificationRules.review($0, $1, usage: XKU_SSL_CLIENT) }
        } else {
            unsafe X509_STORE_CTX_set_verify_cb(context) { unsafe GoVerificationRules.review($0, $1, usage: XKU_SSL_SERVER) }
        }
    }

    /// Returns OpenSSL's verdict on one check, unless that has refused a leaf for its purpose although the extended key usage fits.
    private static func review(_ verdict: Int32, _ context: OpaquePointer?, usage: Int32) -> Int32 {
        guard verdict == 0, unsafe X509_STORE_CTX_get_error(context) == X509_V_ERR_INVALID_PURPOSE,
            unsafe X509_STORE_CTX_get_error_depth(context) == 0, let leaf = unsafe X509_STORE_CTX_get0_cert(context)
        else { return verdict }
        // Each host has the key of an intermediate CA, whose certificate must not serve as an identity.
        let flags = unsafe X509_get_extension_flags(leaf)
        let isIntermediateCA = flags & UInt32(EXFLAG_CA) != 0 && flags & UInt32(EXFLAG_SS) == 0
        // A certificate without the extension has all usages.
        guard !isIntermediateCA, unsafe X509_get_extended_key_usage(leaf) & UInt32(usage | XKU_ANYEKU) != 0 else { return verdict }
        unsafe X509_STORE_CTX_set_error(context, X509_V_OK)
        return 1
    }

    /// Whether Go would try this trusted CA as the leaf's issuer, while OpenSSL might not. It has the right name, and is one of `count`.
    static func isOverlooked(_ issuer: OpaquePointer, among count: Int32, asIssuerOf leaf: OpaquePointer) -> Bool {
        switch unsafe X509_check_issued(issuer, leaf) {
        // For Go, the leaf's authorityKeyIdentifier is only a hint. It no longer fits once the CA was extended with the same key.
        case X509_V_ERR_AKID_SKID_MISMATCH, X509_V_ERR_AKID_ISSUER_SERIAL_MISMATCH: return true
        case X509_V_OK:
            // Without an identifier, OpenSSL tries only the first CA of a name, and takes a leaf with that name for self-signed.
            let isSelfIssued = unsafe X509_NAME_cmp(X509_get_subject_name(leaf), X509_get_issuer_name(leaf)) == 0
            let hasIdentifier = unsafe X509_get0_authority_key_id(leaf) != nil
            return isSelfIssued || count > 1 && !hasIdentifier
        default: return false
        }
    }
}
