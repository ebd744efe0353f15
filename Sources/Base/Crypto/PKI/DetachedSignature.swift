// Signatures that are stored apart from the signed bytes, made with an Ed25519, ECDSA or RSA key. The openssl command can check an
// Ed25519 signature, too: openssl pkeyutl -verify -pubin -inkey KEY.pub -rawin -in FILE -sigfile FILE.sig.raw

import COpenSSL
import Primitives

package enum DetachedSignature {
    /// The size of an Ed25519 signature. ECDSA signatures are DER and vary in size.
    package static let size = 64

    package static func make(_ key: PrivateKey, _ bytes: [UInt8]) throws(PKIError) -> [UInt8] {
        guard key.isEd25519 || key.isEC || key.isRSA else { throw .unsupportedKey(algorithm: "Ed25519, ECDSA or RSA") }
        ERR_clear_error()
        guard let context = unsafe EVP_MD_CTX_new() else { throw .library(what: "cannot sign", reason: OpenSSLErrorQueue.take()) }
        defer { unsafe EVP_MD_CTX_free(context) }
        var count = unsafe Int(EVP_PKEY_get_size(key.pointer))
        var signature = [UInt8](repeating: 0, count: count)
        guard unsafe EVP_DigestSignInit(context, nil, CertificateBuilder.digest(for: key), nil, key.pointer) == 1,
            unsafe EVP_DigestSign(context, &signature, &count, bytes, bytes.count) == 1
        else { throw .library(what: "cannot sign", reason: OpenSSLErrorQueue.take()) }
        return Array(signature.prefix(count))
    }

    package static func isValid(_ key: PrivateKey, _ bytes: [UInt8], _ signature: [UInt8]) -> Bool {
        guard key.isEd25519 || key.isEC || key.isRSA, !signature.isEmpty, let context = unsafe EVP_MD_CTX_new() else { return false }
        ERR_clear_error()
        defer {
            unsafe EVP_MD_CTX_free(context)
            ERR_clear_error()
        }
        return unsafe EVP_DigestVerifyInit(context, nil, CertificateBuilder.digest(for: key), nil, key.pointer) == 1
            && EVP_DigestVerify(context, signature, signature.count, bytes, bytes.count) == 1
    }
}

/// Converts an Ed25519 public key to and from its one-line text form: `ed25519:` followed by its 32 bytes in base64.
package enum Ed25519PublicKeyEncoding {
    private static let prefix = "ed25519:"
    /// The DER prefix before the 32 key bytes in an Ed25519 SubjectPublicKeyInfo (RFC 8410).
    private static let header: [UInt8] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00]

    package static func text(_ key: PrivateKey) throws(PKIError) -> String {
        guard key.isEd25519 else { throw .unsupportedKey(algorithm: "Ed25519") }
        let lines = String(decoding: key.publicPEM, as: UTF8.self).split(separator: "\n").filter { !$0.hasPrefix("-----") }
        guard let der = Base64.decode(lines.joined().utf8), der.count == 44, Array(der.prefix(12)) == header else {
            throw .library(what: "cannot write a public key", reason: "unexpected DER encoding")
        }
        return prefix + Base64.encode(Array(der.dropFirst(12)))
    }

    /// Parses a public key; nil if the text is not a valid `ed25519:` key.
    package static func key(_ text: String) -> PrivateKey? {
        guard text.hasPrefix(prefix), let bytes = Base64.decode(text.dropFirst(prefix.count).utf8), bytes.count == 32 else {
            return nil
        }
        let pem = "-----BEGIN PUBLIC KEY-----\n\(Base64.encode(header + bytes))\n-----END PUBLIC KEY-----\n"
        // Any 32 bytes are accepted here. An invalid key fails later, when a signature is verified.
        return try? PrivateKey.publicKey(pem: Array(pem.utf8), source: "key")
    }
}
