// Verifies a certificate chain against a trust bundle for a given time and set of usages, before the certificate is deployed.

import COpenSSL
import Primitives

package enum CertificateChainVerifier {
    /// `chain` is the leaf followed by its intermediates. Returns the first verification error; nil if the chain is valid. If
    /// `time` is nil, validity dates are ignored.
    package static func verificationError(
        _ chain: [Certificate], trusted: [Certificate], usages: [CertificateTemplate.ExtendedKeyUsage], at time: Int64?
    ) -> String? {
        guard let leaf = chain.first else { return "there is no certificate" }
        for usage in usages {
            let purpose = usage == .server ? X509_PURPOSE_SSL_SERVER : X509_PURPOSE_SSL_CLIENT
            if let reason = verificationError(leaf, chain, trusted, purpose, time) {
                return usages.count > 1 ? "as a \(usage == .server ? "server" : "client"): \(reason)" : reason
            }
        }
        return nil
    }

    private static func verificationError(
        _ leaf: Certificate, _ chain: [Certificate], _ trusted: [Certificate], _ purpose: Int32, _ time: Int64?
    ) -> String? {
        ERR_clear_error()
        defer { ERR_clear_error() }
        guard let store = unsafe X509_STORE_new(), let context = unsafe X509_STORE_CTX_new() else {
            unreachable("no memory for a certificate store: \(OpenSSLErrorQueue.take())")
        }
        // The stack does not own the certificates. `chain` keeps them alive.
        let between = unsafe covey_certificates_new()
        defer {
            unsafe X509_STORE_CTX_free(context)
            unsafe X509_STORE_free(store)
            unsafe covey_certificates_free(between)
            withExtendedLifetime((chain, trusted)) {}
        }
        unsafe GoVerificationRules.apply(to: store)
        for certificate in trusted { unsafe X509_STORE_add_cert(store, certificate.pointer) }
        for certificate in chain.dropFirst() { _ = unsafe covey_certificates_push(between, certificate.pointer) }
        guard unsafe X509_STORE_CTX_init(context, store, leaf.pointer, between) == 1 else { return OpenSSLErrorQueue.take() }
        let rules = unsafe X509_STORE_CTX_get0_param(context)
        if let time {
            unsafe X509_VERIFY_PARAM_set_time(rules, Int(time))
        } else {
            unsafe X509_VERIFY_PARAM_set_flags(rules, UInt(X509_V_FLAG_NO_CHECK_TIME))
        }
        unsafe X509_VERIFY_PARAM_set_purpose(rules, purpose)
        guard unsafe SelfIssuedCertificateVerifier.verify(context, purpose: purpose) != 1 else { return nil }
        let code = unsafe X509_STORE_CTX_get_error(context)
        return unsafe String(cString: X509_verify_cert_error_string(Int(code)))
    }
}
