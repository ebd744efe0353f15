// Prevents OpenSSL from freeing its tables when the process ends. Other threads may still be in the middle of a handshake and would
// use freed memory. The kernel reclaims everything anyway.

import COpenSSL

package enum OpenSSLExitCleanup {
    /// Must be called before anything else uses OpenSSL.
    package static func disableCleanup() {
        _ = OPENSSL_init_crypto(UInt64(OPENSSL_INIT_NO_ATEXIT), nil)
    }
}
