// The header of an age file. It contains the file key, wrapped once for each recipient, and a MAC over the whole header.
// https://age-encryption.org/v1
//
//     age-encryption.org/v1
//     -> X25519 <a share made for this file>
//     <the file's key, encrypted>
//     --- <authentication code>

import Primitives

struct AgeHeader {
    struct Stanza: Equatable {
        var arguments: [String]
        var body: [UInt8]
    }

    static let version = "age-encryption.org/v1"
    private static let purpose = "age-encryption.org/v1/X25519"
    /// The maximum size of a header. For comparison, one with twenty recipients needs 2 KiB.
    static let bytesMax = 64 << 10
    static let fileKeyBytes = 16

    var stanzas: [Stanza]
    var mac: [UInt8]

    // MARK: Writing

    static func make(_ fileKey: [UInt8], to recipients: [AgeRecipient]) -> [UInt8] {
        var text = version + "\n"
        for recipient in recipients {
            let secret = SecureRandom.bytes(32)
            let share = X25519.publicKey(of: secret)
            guard let shared = X25519.shared(secret, with: recipient.key) else {
                unreachable("Recipient.init rejects low-order points")
            }
            let key = KeyDerivation.key(shared, salt: share + recipient.key, for: purpose)
            text += "-> X25519 \(unpadded(share))\n\(unpadded(ChaCha20Poly1305.encrypt(fileKey, key, nonce: ChaCha20Poly1305.zero)))\n"
        }
        text += "---"
        let code = HMACSHA256.hmac(KeyDerivation.key(fileKey, salt: [], for: "header"), Array(text.utf8))
        return Array("\(text) \(unpadded(code))\n".utf8)
    }

    private static func unpadded(_ bytes: [UInt8]) -> String { String(Base64.encode(bytes).prefix { $0 != "=" }) }

    // MARK: Reading

    /// Parses the header. Returns nil if more bytes are needed. `count` is the offset at which the payload begins.
    static func read(_ bytes: [UInt8]) throws(AgeError) -> (header: AgeHeader, count: Int)? {
        let first = Array(version.utf8) + [0x0a]
        guard bytes.prefix(first.count).elementsEqual(first.prefix(bytes.count)) else {
            throw bytes.starts(with: Array("-----BEGIN AGE".utf8)) ? .armored : .notEncrypted
        }
        guard bytes.count > first.count else { return nil }
        var at = first.count
        var header = AgeHeader(stanzas: [], mac: [])
        while let end = bytes[at...].firstIndex(of: 0x0a) {
            let line = String(decoding: bytes[at..<end], as: UTF8.self)
            at = end + 1
            if line.hasPrefix("--- ") {
                guard let code = decoded(line.dropFirst(4)), code.count == 32 else { throw .badHeader }
                header.mac = code
                return (header, at)
            }
            let words = line.split(separator: " ", omittingEmptySubsequences: false).map(String.init)
            guard words.first == "->", words.count > 1, !words.contains("") else { throw .badHeader }
            guard let body = try body(bytes, &at) else { break }
            header.stanzas.append(Stanza(arguments: Array(words.dropFirst()), body: body))
        }
        guard bytes.count <= bytesMax else { throw .badHeader }
        return nil
    }

    /// Decodes a stanza's body: base64 lines of 64 characters, ended by a shorter (possibly empty) line. Nil if more bytes are needed.
    private static func body(_ bytes: [UInt8], _ at: inout Int) throws(AgeError) -> [UInt8]? {
        var body: [UInt8] = []
        while let end = bytes[at...].firstIndex(of: 0x0a) {
            guard end - at <= 64, let part = decoded(String(decoding: bytes[at..<end], as: UTF8.self)[...]) else { throw .badHeader }
            body += part
            let isLast = end - at < 64
            at = end + 1
            if isLast { return body }
        }
        return nil
    }

    /// Accepts only canonical base64 without padding.
    private static func decoded(_ text: Substring) -> [UInt8]? {
        guard !text.contains("="), let bytes = Base64.decode(text.utf8, lenient: true), unpadded(bytes) == text else { return nil }
        return bytes
    }

    /// Unwraps the file key and verifies the header's MAC. `text`: the exact bytes of the header, up to and including `---`.
    func fileKey(_ identities: [AgeIdentity], text: [UInt8]) throws(AgeError) -> [UInt8] {
        for stanza in stanzas where stanza.arguments.first == "X25519" {
            guard stanza.arguments.count == 2, let share = Self.decoded(stanza.arguments[1][...]), share.count == 32,
                stanza.body.count == 32
            else { throw .badHeader }
            for identity in identities {
                guard let shared = X25519.shared(identity.key, with: share) else { throw .badHeader }
                let key = KeyDerivation.key(shared, salt: share + identity.recipient.key, for: Self.purpose)
                guard let fileKey = ChaCha20Poly1305.decrypt(stanza.body, key, nonce: ChaCha20Poly1305.zero) else { continue }
                let wanted = HMACSHA256.hmac(KeyDerivation.key(fileKey, salt: [], for: "header"), text)
                guard ConstantTimeComparison.equal(wanted, mac) else { throw .badHeader }
                return fileKey
            }
        }
        throw .wrongKey(recipients: stanzas.count, tried: identities.map(\.recipient.description))
    }
}

package enum AgeError: Error, Equatable, Sendable, CustomStringConvertible {
    case notEncrypted
    /// The file is ASCII-armored.
    case armored
    case badHeader
    case wrongKey(recipients: Int, tried: [String])
    /// A chunk failed authentication.
    case damaged(chunk: UInt64)
    case truncated

    package var description: String {
        switch self {
        case .notEncrypted: "the file is not encrypted: it has no age header"
        case .armored: "the file is ASCII-armored; decode it first with age -d, or with base64 -d on the lines between BEGIN and END"
        case .badHeader: "the age header is damaged"
        case .wrongKey(let recipients, let tried):
            "no key can decrypt the file, which is encrypted to \(recipients) recipient(s); keys tried: "
                + (tried.isEmpty ? "none" : tried.joined(separator: ", "))
        case .damaged(let chunk): "the file is damaged at byte \(chunk * UInt64(ChaCha20Poly1305.chunkBytes)) of its content"
        case .truncated: "the encrypted file is truncated"
        }
    }
}
