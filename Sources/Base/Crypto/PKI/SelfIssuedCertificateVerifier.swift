// Verifies certificates whose subject equals their issuer's, for example a CA "O=etcd" that issued certificates "O=etcd".
//
// Go's tools omit the issuer's key identifier from such certificates, so OpenSSL compares the names and treats them as self-signed. etcd
// accepts them, so existing clusters have them. This code checks the signature instead: if a trusted CA signed the certificate, the chain
// may end there. Validity, usage and names are checked as usual.

import COpenSSL

package enum SelfIssuedCertificateVerifier {
    /// Like `X509_verify_cert`, but also accepts a self-issued leaf. Its CA must be allowed to issue for `purpose`.
    package static func verify(_ context: OpaquePointer, purpose: Int32) -> Int32 {
        unsafe GoVerificationRules.apply(to: context, purpose: purpose)
        guard let leaf = unsafe X509_STORE_CTX_get0_cert(context), let issuer = unsafe findIssuer(of: leaf, context, purpose) else {
            return unsafe X509_verify_cert(context)
        }
        let itself = unsafe covey_certificates_new()
        defer { unsafe covey_certificates_free(itself) }
        _ = unsafe covey_certificates_push(itself, leaf)
        unsafe X509_STORE_CTX_set0_trusted_stack(context, itself)
        unsafe X509_VERIFY_PARAM_set_flags(X509_STORE_CTX_get0_param(context), UInt(X509_V_FLAG_PARTIAL_CHAIN))
        let verdict = unsafe X509_verify_cert(context)
        guard verdict == 1 else { return verdict }
        // Set the verified chain as a normal verification would. The chain holds a reference to each of its certificates.
        let chain = unsafe covey_certificates_new()
        unsafe X509_up_ref(leaf)
        unsafe X509_up_ref(issuer.pointer)
        _ = unsafe covey_certificates_push(chain, leaf)
        _ = unsafe covey_certificates_push(chain, issuer.pointer)
        unsafe X509_STORE_CTX_set0_verified_chain(context, chain)
        return verdict
    }

    /// Finds a CA that is trusted, valid now, and has signed a self-issued leaf.
    private static func findIssuer(of leaf: OpaquePointer, _ context: OpaquePointer, _ purpose: Int32) -> Certificate? {
        let name = unsafe X509_get_issuer_name(leaf)
        // A signature mismatch here must not stay in OpenSSL's error queue, where it would look like an error of the TLS session.
        defer { ERR_clear_error() }
        guard unsafe X509_NAME_cmp(X509_get_subject_name(leaf), name) == 0, unsafe X509_self_signed(leaf, 1) != 1,
            unsafe isSignedStrongly(leaf),
            let found = unsafe X509_STORE_CTX_get1_certs(context, name)
        else { return nil }
        defer { unsafe covey_certificates_release(found) }
        let rules = unsafe X509_STORE_CTX_get0_param(context)
        for index in unsafe 0..<covey_certificates_count(found) {
            guard let issuer = unsafe covey_certificates_at(found, index) else { continue }
            guard unsafe X509_check_issued(issuer, leaf) == X509_V_OK else { continue }
            guard unsafe X509_check_purpose(issuer, purpose, 1) > 0 else { continue }
            // Skip CAs with name constraints: OpenSSL checks those only for a full chain, and here the leaf is verified alone.
            guard unsafe X509_get_ext_by_NID(issuer, NID_name_constraints, -1) < 0 else { continue }
            guard unsafe X509_cmp_timeframe(rules, X509_get0_notBefore(issuer), X509_get0_notAfter(issuer)) == 0 else { continue }
            if unsafe X509_verify(leaf, X509_get0_pubkey(issuer)) == 1 { return unsafe Certificate(shared: issuer) }
        }
        return nil
    }

    /// Whether the leaf's signature has at least 112 bits of security. OpenSSL skips this check for the last certificate of a chain, and
    /// here the leaf is the last.
    private static func isSignedStrongly(_ leaf: OpaquePointer) -> Bool {
        var bits: Int32 = 0
        return unsafe X509_get_signature_info(leaf, nil, nil, &bits, nil) == 1 && bits >= 112
    }
}
