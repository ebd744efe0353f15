// X25519 keys in the format of `age`: public keys (recipients) encrypt, and secret keys (identities) decrypt.

import COpenSSL
import Linux
import Primitives

/// A public key: `age1...`.
package struct AgeRecipient: Hashable, Sendable, CustomStringConvertible {
    let key: [UInt8]

    init(key: [UInt8]) { self.key = key }

    /// Nil if the text is not a key, or is a low-order point, which would let anyone decrypt.
    package init?(_ text: String) {
        guard let key = AgeRecipientEncoding.key(text), X25519.shared([UInt8](repeating: 1, count: 32), with: key) != nil else {
            return nil
        }
        self.key = key
    }

    package var description: String { AgeRecipientEncoding.text(key) }
}

/// A secret key: `AGE-SECRET-KEY-1...`. `description` omits the secret, so that it is not printed by accident.
package struct AgeIdentity: Sendable, CustomStringConvertible {
    let key: [UInt8]
    package let recipient: AgeRecipient

    /// Any 32 secret bytes are a key.
    package init(key: [UInt8]) {
        self.key = key
        recipient = AgeRecipient(key: X25519.publicKey(of: key))
    }

    package static func generate() -> AgeIdentity { AgeIdentity(key: SecureRandom.bytes(32)) }

    package init?(_ text: String) {
        guard let key = AgeIdentityEncoding.key(text) else { return nil }
        self.init(key: key)
    }

    package var secretText: String { AgeIdentityEncoding.text(key) }
    package var description: String { "identity of \(recipient)" }

    /// Why a file of identities cannot be used.
    package enum KeyFileError: Error, Equatable, CustomStringConvertible {
        case unreadable(PKIError)
        case readableByOthers(path: String, mode: UInt32)
        case badLine(path: String, line: Int)
        case empty(path: String)

        package var description: String {
            switch self {
            case .unreadable(let error): "\(error)"
            case .readableByOthers(let path, let mode):
                "\(path) can be read by others (mode \(String(mode, radix: 8))); run: chmod 600 \(path)"
            case .badLine(let path, let line):
                "\(path), line \(line), is not a key; expected AGE-SECRET-KEY-1... from `age-keygen`, without a passphrase"
            case .empty(let path): "\(path) holds no key; expected a line that begins with AGE-SECRET-KEY-1"
            }
        }
    }

    /// Reads all keys in a file of `age-keygen`.
    package static func load(_ path: String) throws(KeyFileError) -> [AgeIdentity] {
        let file: FileSystem.Contents
        do throws(PKIError) { file = try PKIFileSystem.local.readWithMode(path) } catch { throw .unreadable(error) }
        if file.mode & 0o077 != 0 { throw .readableByOthers(path: path, mode: file.mode & 0o777) }
        let keys: [[UInt8]]
        do throws(AgeIdentityEncoding.InvalidLineError) {
            keys = try AgeIdentityEncoding.keys(file: String(decoding: file.bytes, as: UTF8.self))
        } catch { throw .badLine(path: path, line: error.number) }
        if keys.isEmpty { throw .empty(path: path) }
        return keys.map { AgeIdentity(key: $0) }
    }
}

enum X25519 {
    static func publicKey(of secret: [UInt8]) -> [UInt8] {
        let key = unsafe EVP_PKEY_new_raw_private_key(EVP_PKEY_X25519, nil, secret, secret.count)
        defer { unsafe EVP_PKEY_free(key) }
        var found = [UInt8](repeating: 0, count: 32)
        var count = 32
        let isDone = unsafe key != nil && EVP_PKEY_get_raw_public_key(key, &found, &count) == 1
        invariant(isDone && count == 32, "cannot derive an X25519 public key: \(OpenSSLErrorQueue.take())")
        return found
    }

    /// The shared secret; nil if `other` is a low-order point, which gives the same result for every secret key.
    static func shared(_ secret: [UInt8], with other: [UInt8]) -> [UInt8]? {
        ERR_clear_error()
        defer { ERR_clear_error() }
        let own = unsafe EVP_PKEY_new_raw_private_key(EVP_PKEY_X25519, nil, secret, secret.count)
        defer { unsafe EVP_PKEY_free(own) }
        let peer = unsafe EVP_PKEY_new_raw_public_key(EVP_PKEY_X25519, nil, other, other.count)
        defer { unsafe EVP_PKEY_free(peer) }
        let context = unsafe EVP_PKEY_CTX_new(own, nil)
        defer { unsafe EVP_PKEY_CTX_free(context) }
        var found = [UInt8](repeating: 0, count: 32)
        var count = 32
        guard unsafe EVP_PKEY_derive_init(context) == 1, unsafe EVP_PKEY_derive_set_peer(context, peer) == 1,
            unsafe EVP_PKEY_derive(context, &found, &count) == 1, count == 32, found.contains(where: { $0 != 0 })
        else { return nil }
        return found
    }
}

enum KeyDerivation {
    /// Derives 32 bytes with HKDF-SHA-256 (RFC 5869).
    static func key(_ secret: [UInt8], salt: [UInt8], for purpose: String) -> [UInt8] {
        HMACSHA256.hmac(HMACSHA256.hmac(salt, secret), Array(purpose.utf8) + [1])
    }
}
