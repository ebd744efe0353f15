// SHA-256 and SHA-1 from OpenSSL. The results depend only on the input, so pure modules may import this module.

import COpenSSL
import Primitives

/// Computes a SHA-256 digest incrementally.
@safe package final class SHA256Digest {
    package static let digestBytes = 32

    /// Owned by this object, and freed only in `deinit`.
    private let context: OpaquePointer

    package init() {
        unsafe context = EVP_MD_CTX_new()!
        let status = unsafe EVP_DigestInit_ex(context, EVP_sha256(), nil)
        invariant(status == 1, "OpenSSL provides SHA-256")
    }

    deinit { unsafe EVP_MD_CTX_free(context) }

    package func update(_ bytes: RawSpan) {
        let status = unsafe bytes.withUnsafeBytes { unsafe EVP_DigestUpdate(context, $0.baseAddress, $0.count) }
        invariant(status == 1, "OpenSSL updates a SHA-256 digest")
    }

    package func update(_ bytes: [UInt8]) { update(bytes.rawSpan) }

    /// Returns the digest of all input so far. It finalizes a copy of the state, so it may be called more than once.
    package func finish() -> [UInt8] {
        let copy = unsafe EVP_MD_CTX_new()
        defer { unsafe EVP_MD_CTX_free(copy) }
        var digest = [UInt8](repeating: 0, count: Self.digestBytes)
        let succeeded = unsafe EVP_MD_CTX_copy_ex(copy, context) == 1 && EVP_DigestFinal_ex(copy, &digest, nil) == 1
        invariant(succeeded, "OpenSSL finalizes a SHA-256 digest")
        return digest
    }

    package static func hash(_ bytes: [UInt8]) -> [UInt8] {
        let digest = SHA256Digest()
        digest.update(bytes)
        return digest.finish()
    }
}

/// SHA-1, for protocols that prescribe it: etcd's member and cluster IDs, and the WebSocket handshake. Do not use it for security.
package enum SHA1Digest {
    package static func hash(_ bytes: [UInt8]) -> [UInt8] {
        var digest = [UInt8](repeating: 0, count: 20)
        let status = unsafe EVP_Digest(bytes, bytes.count, &digest, nil, EVP_sha1(), nil)
        invariant(status == 1, "OpenSSL provides SHA-1")
        return digest
    }
}
