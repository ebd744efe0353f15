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

    /// Like `X509_verify_cert`. If a leaf does not identify its issuer's key, OpenSSL tries only the first trusted CA of that name, which
    /// is the wrong one for half of the clients while a CA is replaced by its namesake.
    static func verifyWithSigningCA(_ context: OpaquePointer) -> Int32 {
        guard let leaf = unsafe X509_STORE_CTX_get0_cert(context), unsafe X509_get0_authority_key_id(leaf) == nil,
            let namesakes = unsafe X509_STORE_CTX_get1_certs(context, X509_get_issuer_name(leaf))
        else { return unsafe X509_verify_cert(context) }
        let signers = unsafe covey_certificates_new()
        defer {
            unsafe covey_certificates_free(signers)
            unsafe covey_certificates_release(namesakes)
        }
        let count = unsafe covey_certificates_count(namesakes)
        for index in 0..<count where count > 1 {
            guard let issuer = unsafe covey_certificates_at(namesakes, index) else { continue }
            if unsafe X509_verify(leaf, X509_get0_pubkey(issuer)) == 1 { _ = unsafe covey_certificates_push(signers, issuer) }
        }
        // A signature mismatch must not stay in the queue, where it would look like an error of the TLS session.
        ERR_clear_error()
        if unsafe covey_certificates_count(signers) > 0 { unsafe X509_STORE_CTX_set0_trusted_stack(context, signers) }
        return unsafe X509_verify_cert(context)
    }
}
