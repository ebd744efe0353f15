// Streaming encryption and decryption in the format of `age`, in constant memory. `age -d -i KEY` decrypts the output of `AgeEncryptor`,
// and `AgeDecryptor` decrypts the output of `age -r RECIPIENT`.
//
// The content is split into chunks of 64 KiB. Each chunk's nonce contains its number and a last-chunk flag, so modified, reordered or
// removed chunks and truncation are all detected.

import COpenSSL
import Primitives

package final class AgeEncryptor {
    private let cipher: ChaCha20Poly1305
    private var pending: [UInt8] = []
    private var head: [UInt8]
    private var chunk: UInt64 = 0

    package init(to recipients: [AgeRecipient]) {
        invariant(!recipients.isEmpty, "encryption needs at least one recipient")
        let fileKey = SecureRandom.bytes(AgeHeader.fileKeyBytes)
        let nonce = SecureRandom.bytes(16)
        head = AgeHeader.make(fileKey, to: recipients) + nonce
        cipher = ChaCha20Poly1305(KeyDerivation.key(fileKey, salt: nonce, for: "payload"))
    }

    package func encrypt(_ bytes: RawSpan, into output: inout [UInt8]) {
        begin(&output)
        var at = 0
        while at < bytes.byteCount {
            // A full chunk is held back until more bytes arrive, because it may be the last.
            if pending.count == ChaCha20Poly1305.chunkBytes { close(isLast: false, &output) }
            let count = min(ChaCha20Poly1305.chunkBytes - pending.count, bytes.byteCount - at)
            pending.append(bytes.extracting(at..<at + count))
            at += count
        }
    }

    /// Encrypts the last chunk. Must be called exactly once, after all input.
    package func finish(into output: inout [UInt8]) {
        begin(&output)
        close(isLast: true, &output)
    }

    private func begin(_ output: inout [UInt8]) {
        output += head
        head = []
    }

    private func close(isLast: Bool, _ output: inout [UInt8]) {
        cipher.encrypt(pending, ChaCha20Poly1305.nonce(chunk, isLast: isLast), into: &output)
        pending.removeAll(keepingCapacity: true)
        chunk += 1
    }
}

package final class AgeDecryptor {
    private let identities: [AgeIdentity]
    private var cipher: ChaCha20Poly1305?
    private var pending: [UInt8] = []
    private var start = 0
    private var chunk: UInt64 = 0

    package init(_ identities: [AgeIdentity]) { self.identities = identities }

    /// Decrypts more input. Only chunks that pass authentication are appended to `output`.
    package func decrypt(_ bytes: RawSpan, into output: inout [UInt8]) throws(AgeError) {
        pending.append(bytes)
        if cipher == nil { cipher = try begin() }
        guard let cipher else { return }
        // The last chunk is known only at the end of the input, so a chunk is decrypted here only if more bytes follow it.
        while pending.count - start > ChaCha20Poly1305.encryptedChunkBytes {
            try decrypt(cipher, start..<start + ChaCha20Poly1305.encryptedChunkBytes, isLast: false, &output)
        }
        pending.removeSubrange(..<start)
        start = 0
    }

    package func finish(into output: inout [UInt8]) throws(AgeError) {
        if cipher == nil { cipher = try begin() }
        guard let cipher, pending.count - start >= ChaCha20Poly1305.tagBytes else { throw .truncated }
        // Only an empty file may have an empty chunk.
        if chunk > 0 && pending.count - start == ChaCha20Poly1305.tagBytes { throw .damaged(chunk: chunk) }
        do throws(AgeError) { try decrypt(cipher, start..<pending.count, isLast: true, &output) } catch {
            // The file is truncated if it ends after a complete chunk that is not marked as the last.
            var rest: [UInt8] = []
            let isCut = cipher.decrypt(pending[start...], ChaCha20Poly1305.nonce(chunk, isLast: false), into: &rest)
            throw isCut || pending.count - start < ChaCha20Poly1305.encryptedChunkBytes ? .truncated : error
        }
        pending = []
        start = 0
    }

    private func begin() throws(AgeError) -> ChaCha20Poly1305? {
        guard let (header, count) = try AgeHeader.read(pending), pending.count >= count + 16 else { return nil }
        // The MAC covers the header up to and including `---`. The last 45 bytes are a space, the 43-character MAC and a line break.
        let text = Array(pending[..<(count - 45)])
        let fileKey = try header.fileKey(identities, text: text)
        start = count + 16
        return ChaCha20Poly1305(KeyDerivation.key(fileKey, salt: Array(pending[count..<start]), for: "payload"))
    }

    private func decrypt(_ box: ChaCha20Poly1305, _ range: Range<Int>, isLast: Bool, _ output: inout [UInt8]) throws(AgeError) {
        guard box.decrypt(pending[range], ChaCha20Poly1305.nonce(chunk, isLast: isLast), into: &output) else {
            throw .damaged(chunk: chunk)
        }
        chunk += 1
        start = range.upperBound
    }
}

/// ChaCha20-Poly1305 with one key.
@safe final class ChaCha20Poly1305 {
    static let chunkBytes = 64 << 10
    static let tagBytes = 16
    static let encryptedChunkBytes = chunkBytes + tagBytes
    static let zero = [UInt8](repeating: 0, count: 12)

    private let key: [UInt8]
    private let context: OpaquePointer

    init(_ key: [UInt8]) {
        self.key = key
        guard let context = unsafe EVP_CIPHER_CTX_new() else { unreachable("cannot allocate a cipher context") }
        unsafe self.context = context
    }

    deinit { unsafe EVP_CIPHER_CTX_free(context) }

    /// The nonce is an 11-byte chunk number followed by one byte that marks the last chunk.
    static func nonce(_ chunk: UInt64, isLast: Bool) -> [UInt8] {
        [0, 0, 0] + (0..<8).map { UInt8(truncatingIfNeeded: chunk >> UInt64(56 - 8 * $0)) } + [isLast ? 1 : 0]
    }

    func encrypt(_ bytes: [UInt8], _ nonce: [UInt8], into output: inout [UInt8]) {
        var ciphertext = [UInt8](repeating: 0, count: bytes.count + Self.tagBytes)
        var (count, last): (Int32, Int32) = (0, 0)
        let isDone = unsafe ciphertext.withUnsafeMutableBufferPointer { target in
            guard let place = target.baseAddress else { return false }
            return unsafe EVP_EncryptInit_ex(context, EVP_chacha20_poly1305(), nil, key, nonce) == 1
                && EVP_EncryptUpdate(context, place, &count, bytes, Int32(bytes.count)) == 1
                && EVP_EncryptFinal_ex(context, place + Int(count), &last) == 1
                && EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_GET_TAG, Int32(Self.tagBytes), place + bytes.count) == 1
        }
        invariant(isDone && Int(count + last) == bytes.count, "encrypting bytes in memory cannot fail: \(OpenSSLErrorQueue.take())")
        output += ciphertext
    }

    /// Returns false and appends nothing if authentication fails.
    func decrypt(_ ciphertext: ArraySlice<UInt8>, _ nonce: [UInt8], into output: inout [UInt8]) -> Bool {
        guard ciphertext.count >= Self.tagBytes else { return false }
        let size = ciphertext.count - Self.tagBytes
        var code = Array(ciphertext.suffix(Self.tagBytes))
        // One extra byte, because an empty buffer has no address.
        var plain = [UInt8](repeating: 0, count: size + 1)
        var (count, last): (Int32, Int32) = (0, 0)
        let isRight = unsafe ciphertext.withUnsafeBufferPointer { source in
            unsafe plain.withUnsafeMutableBufferPointer { target in
                guard let place = target.baseAddress else { return false }
                return unsafe EVP_DecryptInit_ex(context, EVP_chacha20_poly1305(), nil, key, nonce) == 1
                    && EVP_DecryptUpdate(context, place, &count, source.baseAddress, Int32(size)) == 1
                    && EVP_CIPHER_CTX_ctrl(context, EVP_CTRL_AEAD_SET_TAG, Int32(Self.tagBytes), &code) == 1
                    && EVP_DecryptFinal_ex(context, place + Int(count), &last) == 1
            }
        }
        ERR_clear_error()
        guard isRight else { return false }
        output += plain[..<size]
        return true
    }

    static func encrypt(_ bytes: [UInt8], _ key: [UInt8], nonce: [UInt8]) -> [UInt8] {
        var output: [UInt8] = []
        ChaCha20Poly1305(key).encrypt(bytes, nonce, into: &output)
        return output
    }

    static func decrypt(_ bytes: [UInt8], _ key: [UInt8], nonce: [UInt8]) -> [UInt8]? {
        var output: [UInt8] = []
        return ChaCha20Poly1305(key).decrypt(bytes[...], nonce, into: &output) ? output : nil
    }
}
