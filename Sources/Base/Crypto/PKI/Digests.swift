// HMAC and random bytes from OpenSSL.

import COpenSSL
import Primitives

/// HMAC-SHA-256.
package enum HMACSHA256 {
    package static func hmac(_ key: [UInt8], _ bytes: [UInt8]) -> [UInt8] {
        var code = [UInt8](repeating: 0, count: 32)
        var count: UInt32 = 0
        // An empty key is allowed, but a null pointer is not.
        let place = key.isEmpty ? [0] : key
        let isDone = unsafe HMAC(EVP_sha256(), place, Int32(key.count), bytes, bytes.count, &code, &count) != nil
        invariant(isDone && count == 32, "OpenSSL provides HMAC-SHA-256")
        return code
    }
}

package enum ConstantTimeComparison {
    /// Compares in constant time, so that timing does not reveal where the bytes differ.
    package static func equal(_ a: [UInt8], _ b: [UInt8]) -> Bool {
        unsafe a.count == b.count && CRYPTO_memcmp(a, b, a.count) == 0
    }
}

package enum SecureRandom {
    /// Random bytes from the operating system, through OpenSSL's generator.
    package static func bytes(_ count: Int) -> [UInt8] {
        var bytes = [UInt8](repeating: 0, count: count)
        // Keys and tokens would be predictable without randomness, so a failure stops the process.
        invariant(unsafe RAND_bytes(&bytes, Int32(count)) == 1, "random bytes: \(OpenSSLErrorQueue.take())")
        return bytes
    }

    package static func uint64() -> UInt64 { bytes(8).reduce(0) { $0 << 8 | UInt64($1) } }
}
