// Compresses and then encrypts the files in a target. `age -d -i KEY FILE | zstd -d` restores one. Both directions use constant memory.

import BackupModel
import BackupTargets
import Crypto
import Digest
import Primitives
import Zstandard

/// Writes a file into a target.
package final class PackedFileWriter {
    private let upload: any TargetUpload
    private let compressor: ZstandardCompressor
    private let encryptor: AgeEncryptor?
    private let digest = SHA256Digest()
    private var bytes: Int64 = 0
    private var compressed: [UInt8] = []
    private var output: [UInt8] = []

    /// Without recipients the file is only compressed.
    package init(_ upload: any TargetUpload, to recipients: [AgeRecipient], level: Int = 3) {
        self.upload = upload
        compressor = ZstandardCompressor(level: level)
        encryptor = recipients.isEmpty ? nil : AgeEncryptor(to: recipients)
    }

    /// Packs bytes in memory, quickly.
    package static func pack(_ bytes: [UInt8], to recipients: [AgeRecipient]) throws(ArchiveError) -> [UInt8] {
        final class Memory: TargetUpload {
            var bytes: [UInt8] = []
            func append(_ more: RawSpan) { bytes.append(more) }
            func finish() {}
            func abandon() {}
        }
        let memory = Memory()
        let writer = PackedFileWriter(memory, to: recipients, level: 1)
        try writer.append(bytes)
        _ = try writer.finish()
        return memory.bytes
    }

    package func append(_ chunk: [UInt8]) throws(ArchiveError) {
        compressor.compress(chunk.rawSpan, into: &compressed)
        try pass()
    }

    /// Returns the length and digest of the file in the target.
    package func finish() throws(ArchiveError) -> BackupManifest.StoredFile {
        compressor.finish(into: &compressed)
        try pass()
        encryptor?.finish(into: &output)
        try send()
        do throws(TargetError) { try upload.finish() } catch { throw .target(error) }
        return BackupManifest.StoredFile(bytes: bytes, sha256: Hexadecimal.encode(digest.finish()))
    }

    package func abandon() { upload.abandon() }

    private func pass() throws(ArchiveError) {
        if let encryptor {
            if !compressed.isEmpty {
                let whole = compressed
                encryptor.encrypt(whole.rawSpan, into: &output)
            }
            compressed.removeAll(keepingCapacity: true)
        } else {
            swap(&compressed, &output)
        }
        try send()
    }

    private func send() throws(ArchiveError) {
        if output.isEmpty { return }
        var chunk: [UInt8] = []
        swap(&chunk, &output)
        digest.update(chunk)
        bytes += Int64(chunk.count)
        do throws(TargetError) { try upload.append(chunk.rawSpan) } catch { throw .target(error) }
        // The buffer is reused.
        chunk.removeAll(keepingCapacity: true)
        swap(&chunk, &output)
    }
}

/// Reads a file back from a target.
package final class PackedFileReader {
    private let read: (_ offset: Int64, _ count: Int) throws(TargetError) -> [UInt8]
    private let name: String
    private let decryptor: AgeDecryptor?
    private let decompressor = ZstandardDecompressor()
    private let digest = SHA256Digest()
    private var offset: Int64 = 0
    private var opened: [UInt8] = []
    private var taken = 0
    private var isAtEnd = false
    private static let chunkBytes = 8 << 20

    /// The length and digest of what was read; set at the end of the file.
    package private(set) var stored: BackupManifest.StoredFile?

    package init(_ target: any BackupTarget, _ name: String, with identities: [AgeIdentity]) {
        read = { (offset, count) throws(TargetError) in try target.read(name, at: offset, count: count) }
        self.name = name
        decryptor = name.hasSuffix(".age") ? AgeDecryptor(identities) : nil
    }

    /// `identities` is nil if the bytes are not encrypted.
    init(_ bytes: [UInt8], _ name: String, with identities: [AgeIdentity]?) {
        read = { offset, count in Array(bytes.dropFirst(Int(offset)).prefix(count)) }
        self.name = name
        decryptor = identities.map { AgeDecryptor($0) }
    }

    func readAll(bytesMax: Int) throws(ArchiveError) -> [UInt8] {
        var bytes: [UInt8] = []
        while let chunk = try next() {
            bytes += chunk
            guard bytes.count <= bytesMax else { throw .damaged(name: name, what: "it exceeds the size limit") }
        }
        return bytes
    }

    /// Returns up to 128 KiB; nil at the end, after everything was found intact.
    package func next() throws(ArchiveError) -> [UInt8]? {
        var chunk: [UInt8] = []
        while true {
            let isMore: Bool
            let input = opened
            do throws(ZstandardError) { isMore = try decompressor.decompress(input.rawSpan, at: &taken, into: &chunk) } catch {
                throw .damaged(name: name, what: "\(error)")
            }
            if !chunk.isEmpty { return chunk }
            if isMore { continue }
            if isAtEnd {
                do throws(ZstandardError) { try decompressor.finish() } catch { throw .damaged(name: name, what: "\(error)") }
                return nil
            }
            try fetch()
        }
    }

    private func fetch() throws(ArchiveError) {
        opened.removeAll(keepingCapacity: true)
        taken = 0
        let chunk: [UInt8]
        do throws(TargetError) { chunk = try read(offset, Self.chunkBytes) } catch { throw .target(error) }
        offset += Int64(chunk.count)
        digest.update(chunk)
        do throws(AgeError) {
            if let decryptor { try decryptor.decrypt(chunk.rawSpan, into: &opened) } else { opened = chunk }
            // A short chunk marks the end of the file. Stopping here saves a second request for each small file.
            guard chunk.count < Self.chunkBytes else { return }
            isAtEnd = true
            try decryptor?.finish(into: &opened)
            stored = BackupManifest.StoredFile(bytes: offset, sha256: Hexadecimal.encode(digest.finish()))
        } catch { throw .decryption(name: name, error) }
    }
}
