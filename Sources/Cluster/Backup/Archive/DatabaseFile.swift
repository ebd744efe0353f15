// Reads an etcd snapshot file in place on the local disk, whatever its size.

import BackupModel
import Crypto
import Digest
import Formats
import Glibc
import Linux
import Primitives
import Protobuf

package final class DatabaseFile {
    package let path: String
    package let bytes: Int
    private let descriptor: Int32

    package init(_ path: String) throws(ArchiveError) {
        self.path = path
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_RDONLY) } catch { throw .disk(error) }
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else {
            let error = SystemError("stat", path)
            close(descriptor)
            throw .disk(error)
        }
        bytes = Int(status.st_size)
    }

    deinit { close(descriptor) }

    package func image() throws(ArchiveError) -> BoltImage {
        let length = SnapshotFileLayout.layout(fileBytes: bytes).imageBytes
        do throws(BoltDamage) {
            return try BoltImage(fileBytes: length) { [self] (offset: Int, count: Int) throws(BoltDamage) -> Bytes in
                do throws(SystemError) { return try read(offset, max(0, min(count, length - offset))) } catch {
                    throw BoltDamage("it cannot be read at byte \(offset): \(error.reason)")
                }
            }
        } catch { throw .database(path: path, error) }
    }

    /// Returns fewer bytes only at the end of the file.
    package func read(_ offset: Int, _ count: Int) throws(SystemError) -> [UInt8] {
        var failure: SystemError?
        let bytes = unsafe [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            while filled < count, let base = buffer.baseAddress {
                let got = unsafe pread(descriptor, base + filled, count - filled, off_t(offset + filled))
                if got > 0 {
                    filled += got
                } else if got == 0 {
                    break
                } else if errno != EINTR {
                    failure = SystemError("read", path)
                    break
                }
            }
        }
        if let failure { throw failure }
        return bytes
    }

    /// Reads the facts about the database in one pass. It does not count keys, because only a member knows which of them exist.
    package func facts() throws(ArchiveError) -> SnapshotSummary {
        let image = try image()
        var facts = SnapshotSummary(revision: 1, compactRevision: 0)
        do throws(BoltDamage) {
            for (name, bucket) in try image.buckets() {
                switch String(decoding: name, as: UTF8.self) {
                case "key":
                    try image.forEach(bucket) { (key, _) throws(BoltDamage) in
                        guard key.byteCount >= 17 else { throw BoltDamage("a key of \(key.byteCount) bytes is not a revision") }
                        facts.revision = max(facts.revision, Self.number(key))
                        facts.records += 1
                    }
                case "meta":
                    try image.forEach(bucket) { (key, value) throws(BoltDamage) in
                        guard value.byteCount >= 8 else { return }
                        switch String(decoding: [UInt8](key), as: UTF8.self) {
                        case "finishedCompactRev": facts.compactRevision = Self.number(value)
                        case "consistent_index": facts.index = UInt64(clamping: Self.number(value))
                        case "term": facts.term = UInt64(clamping: Self.number(value))
                        default: break
                        }
                    }
                case "lease": try image.forEach(bucket) { (_, _) throws(BoltDamage) in facts.leases += 1 }
                case "alarm":
                    try image.forEach(bucket) { (key, _) throws(BoltDamage) in
                        guard let alarm = try? AlarmMember(decoding: [UInt8](key)) else { throw BoltDamage("an alarm cannot be decoded") }
                        let name = alarm.alarm == .nospace ? "NOSPACE" : alarm.alarm == .corrupt ? "CORRUPT" : "\(alarm.alarm.rawValue)"
                        if !facts.alarms.contains(name) { facts.alarms.append(name) }
                    }
                case "auth":
                    try image.forEach(bucket) { (key, value) throws(BoltDamage) in
                        let name = [UInt8](key)
                        if name == Array("authEnabled".utf8) { facts.usesAuth = [UInt8](value) == [1] }
                        if name == Array("authRevision".utf8) && value.byteCount == 8 { facts.authRevision = Self.number(value) }
                    }
                default: break
                }
            }
        } catch { throw .database(path: path, error) }
        // A compaction may have removed the newest record.
        facts.revision = max(facts.revision, facts.compactRevision)
        return facts
    }

    private static func number(_ bytes: RawSpan) -> Int64 {
        var number: Int64 = 0
        for i in 0..<8 { number = number << 8 | Int64(bytes[byte: i]) }
        return number
    }
}

/// Writes a new local file, and computes its length and digest while doing so.
package final class HashingFileWriter {
    /// At most one of these is set.
    private var file: AtomicFileWriter?
    private var unnamed: DiskFile?
    private let digest = SHA256Digest()
    private var bytes: Int64 = 0

    package convenience init(_ path: String) throws(ArchiveError) { try self.init(RestoreOutput(named: path)) }

    init(_ output: RestoreOutput) throws(ArchiveError) {
        do throws(SystemError) {
            if output.isNamed {
                file = try AtomicFileWriter(output.path, temporaryPath: output.path + ".part")
            } else {
                unnamed = try DiskFile(opening: output.path, O_WRONLY | O_TRUNC)
            }
        } catch { throw .disk(error) }
    }

    package func append(_ chunk: [UInt8]) throws(ArchiveError) {
        do throws(SystemError) {
            try file?.append(chunk)
            try unnamed?.append(chunk)
        } catch { throw .disk(error) }
        digest.update(chunk)
        bytes += Int64(chunk.count)
    }

    /// Syncs a named file and gives it its name. Without this call, it does not remain.
    package func finish() throws(ArchiveError) -> BackupManifest.StoredFile {
        do throws(SystemError) {
            try file?.finish()
            try unnamed?.close()
        } catch { throw .disk(error) }
        file = nil
        return BackupManifest.StoredFile(bytes: bytes, sha256: Hexadecimal.encode(digest.finish()))
    }
}
