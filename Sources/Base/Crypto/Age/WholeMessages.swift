// For messages that fit in memory.

import Primitives

extension AgeEncryptor {
    package static func encrypt(_ plaintext: [UInt8], to recipients: [AgeRecipient]) -> [UInt8] {
        let encryptor = AgeEncryptor(to: recipients)
        var ciphertext: [UInt8] = []
        encryptor.encrypt(plaintext.rawSpan, into: &ciphertext)
        encryptor.finish(into: &ciphertext)
        return ciphertext
    }
}

extension AgeDecryptor {
    package static func decrypt(_ ciphertext: [UInt8], with identities: [AgeIdentity]) throws(AgeError) -> [UInt8] {
        let decryptor = AgeDecryptor(identities)
        var plaintext: [UInt8] = []
        try decryptor.decrypt(ciphertext.rawSpan, into: &plaintext)
        try decryptor.finish(into: &plaintext)
        return plaintext
    }
}
