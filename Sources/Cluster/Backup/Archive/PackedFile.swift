// Compresses and then encrypts the files in a target. `age -d -i KEY FILE | zstd -d` restores one. Both directions use constant memory.

import BackupModel
import BackupTargets
import Crypto
import Digest
import Primitives
import Zstandard

/// Writes a file into a target.
package final class PackedWriter {
    private let upload: any TargetUpload
    private let compressor: ZstandardCompressor
    private let sealer: Sealer?
    private let digest = SHA256Digest()
    private var bytes: Int64 = 0
    private var compressed: [UInt8] = []
    private var sealed: [UInt8] = []

    /// Without recipients the file is only compressed.
    package init(_ target: any BackupTarget, _ name: String, to recipients: [Recipient], level: Int = 3) throws(ArchiveError) {
        do throws(TargetError) { upload = try target.write(name) } catch { throw .target(error) }
        compressor = ZstandardCompressor(level: level)
        sealer = recipients.isEmpty ? nil : Sealer(to: recipients)
    }

    package func append(_ piece: [UInt8]) throws(ArchiveError) {
        compressor.compress(piece.rawSpan, into: &compressed)
        try pass()
    }

    /// Returns the length and digest of the file in the target.
    package func finish() throws(ArchiveError) -> BackupManifest.Stored {
        compressor.finish(into: &compressed)
        try pass()
        sealer?.finish(into: &sealed)
        try send()
        do throws(TargetError) { try upload.finish() } catch { throw .target(error) }
        return BackupManifest.Stored(bytes: bytes, sha256: Hexadecimal.encode(digest.finish()))
    }

    package func abandon() { upload.abandon() }

    private func pass() throws(ArchiveError) {
        if let sealer {
            if !compressed.isEmpty {
                let whole = compressed
                sealer.seal(whole.rawSpan, into: &sealed)
            }
            compressed.removeAll(keepingCapacity: true)
        } else {
            swap(&compressed, &sealed)
        }
        try send()
    }

    private func send() throws(ArchiveError) {
        if sealed.isEmpty { return }
        var piece: [UInt8] = []
        swap(&piece, &sealed)
        digest.update(piece)
        bytes += Int64(piece.count)
        do throws(TargetError) { try upload.append(piece.rawSpan) } catch { throw .target(error) }
        // The buffer is reused.
        piece.removeAll(keepingCapacity: true)
        swap(&piece, &sealed)
    }
}

/// Reads a file back from a target.
package final class PackedReader {
    private let target: any BackupTarget
    private let name: String
    private let unsealer: Unsealer?
    private let decompressor = ZstandardDecompressor()
    private let digest = SHA256Digest()
    private var offset: Int64 = 0
    private var opened: [UInt8] = []
    private var taken = 0
    private var isAtEnd = false
    private static let pieceBytes = 8 << 20

    /// The length and digest of what was read; set at the end of the file.
    package private(set) var stored: BackupManifest.Stored?

    package init(_ target: any BackupTarget, _ name: String, with identities: [AgeIdentity]) {
        self.target = target
        self.name = name
        unsealer = name.hasSuffix(".age") ? Unsealer(identities) : nil
    }

    /// Returns up to 128 KiB; nil at the end, after everything was found intact.
    package func next() throws(ArchiveError) -> [UInt8]? {
        var piece: [UInt8] = []
        while true {
            let isMore: Bool
            let input = opened
            do throws(ZstandardError) { isMore = try decompressor.decompress(input.rawSpan, at: &taken, into: &piece) } catch {
                throw .compressed(name: name, error)
            }
            if !piece.isEmpty { return piece }
            if isMore { continue }
            if isAtEnd {
                do throws(ZstandardError) { try decompressor.finish() } catch { throw .compressed(name: name, error) }
                return nil
            }
            try fetch()
        }
    }

    private func fetch() throws(ArchiveError) {
        opened.removeAll(keepingCapacity: true)
        taken = 0
        let piece: [UInt8]
        do throws(TargetError) { piece = try target.read(name, at: offset, count: Self.pieceBytes) } catch { throw .target(error) }
        offset += Int64(piece.count)
        digest.update(piece)
        do throws(SealError) {
            if let unsealer { try unsealer.open(piece.rawSpan, into: &opened) } else { opened = piece }
            // Only the last chunk is short. Reading past it would cost a second request for each of many small files.
            guard piece.count < Self.pieceBytes else { return }
            isAtEnd = true
            try unsealer?.finish(into: &opened)
            stored = BackupManifest.Stored(bytes: offset, sha256: Hexadecimal.encode(digest.finish()))
        } catch { throw .sealed(name: name, error) }
    }
}
