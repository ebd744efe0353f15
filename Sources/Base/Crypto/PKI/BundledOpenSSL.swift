// Initializes the OpenSSL that is linked into the binary.

import COpenSSL

package enum BundledOpenSSL {
    /// Must be called before anything else uses OpenSSL.
    ///
    /// The host's openssl.cnf is for the host's OpenSSL, and may require providers that this one cannot load. The tables are not freed at
    /// the exit, because other threads may still be in the middle of a handshake.
    package static func initialize() {
        _ = OPENSSL_init_crypto(UInt64(OPENSSL_INIT_NO_LOAD_CONFIG | OPENSSL_INIT_NO_ATEXIT), nil)
    }
}
