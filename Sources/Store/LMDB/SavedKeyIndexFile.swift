// The file in the store's directory that holds a saved key index. It starts with an ID that the store also records
// (`SavedKeyIndexMetadata`), and each chunk has a checksum. The file therefore needs no fsync: a torn file, or another store's file, is
// detected when it is read.
//
//     chunk = { byte count u64 LE, crc32c u64 LE, the bytes }

import CLinux
import Glibc
import Linux
import MVCC
import Primitives

// Sendable: one thread at a time uses the file, and then hands it to the next.
package final class SavedKeyIndexFile: SavedKeyIndexWriter, SavedKeyIndexReader, @unchecked Sendable {
    let number: Bytes
    private var path: String
    private let descriptor: Int32
    private var failure: StoreError?
    private var bytesSinceWriteback = 0

    private init(_ path: String, _ descriptor: Int32, _ number: Bytes) {
        self.path = path
        self.descriptor = descriptor
        self.number = number
    }

    deinit { close(descriptor) }

    private static func path(_ directory: String) -> String { directory + "/index" }
    private static func newPath(_ directory: String) -> String { directory + "/index.new" }

    static func remove(_ directory: String) { for path in [path(directory), newPath(directory)] { FileSystem.removeBestEffort(path) } }

    /// Zero when there is none that can be used. The index is then rebuilt from the store.
    static func byteCount(_ directory: String) -> Int {
        bestEffort { try FileSystem.status(path(directory)).size } ?? 0
    }

    // MARK: Writing

    static func create(_ directory: String) throws(StoreError) -> SavedKeyIndexFile {
        let path = newPath(directory)
        // An abandoned save may still be writing to a file of this name.
        FileSystem.removeBestEffort(path)
        let descriptor: Int32
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_WRONLY | O_CREAT | O_EXCL) } catch {
            throw .failed(call: "create", path: path, code: error.code)
        }
        let number = SavedKeyIndexMetadata.newID()
        let file = SavedKeyIndexFile(path, descriptor, number)
        file.write(number.rawSpan)
        return file
    }

    /// Start writeback this often. Otherwise the kernel would flush hundreds of megabytes at once and delay other writes.
    private static let writebackBytes = 8 << 20

    package func write(_ bytes: RawSpan) {
        var crc = CRC32C()
        crc.update(bytes)
        let head = [UInt64(bytes.byteCount).littleEndian, UInt64(crc.value).littleEndian]
        append(unsafe head.span.bytes)
        append(bytes)
        bytesSinceWriteback += bytes.byteCount
        if bytesSinceWriteback >= Self.writebackBytes {
            bytesSinceWriteback = 0
            _ = covey_start_writeback(descriptor)
        }
    }

    private func append(_ bytes: RawSpan) {
        var done = 0
        while failure == nil && done < bytes.byteCount {
            let rest = bytes.extracting(done..<bytes.byteCount)
            // `write` only reads the buffer and does not retain it.
            let count = unsafe rest.withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count >= 0 { done += count } else if errno != EINTR { failure = .failed(call: "write", path: path, code: errno) }
        }
    }

    /// Call this after the last write. If a write failed, removes the file and throws.
    package func finish() throws(StoreError) {
        guard let failure else { return }
        discard()
        throw failure
    }

    /// Removes a file that will not be used.
    package func discard() { FileSystem.removeBestEffort(path) }

    /// Replaces the previous saved index with this file.
    func publish(in directory: String) throws(StoreError) {
        let place = SavedKeyIndexFile.path(directory)
        try onFiles { () throws(SystemError) in try FileSystem.rename(path, to: place) }
        path = place
    }

    // MARK: Reading

    /// Opens the saved index file for reading; nil if it is missing or its ID is not `number`.
    static func open(_ directory: String, number: Bytes) -> SavedKeyIndexFile? {
        let path = path(directory)
        // The file is only a cache: without it, the index is rebuilt from the store.
        guard let descriptor = bestEffort({ try FileSystem.openDescriptor(path, O_RDONLY) }) else { return nil }
        let file = SavedKeyIndexFile(path, descriptor, number)
        var found = Bytes(repeating: 0, count: number.count)
        // Safe: `read` writes only within the array's own storage.
        let isRead = unsafe found.withUnsafeMutableBytes { unsafe file.read(into: $0) }
        return isRead && found == number ? file : nil
    }

    package func read(into memory: UnsafeMutableRawBufferPointer) -> Bool {
        var head = [UInt64](repeating: 0, count: 2)
        guard unsafe head.withUnsafeMutableBytes({ unsafe fill($0) }), UInt64(littleEndian: head[0]) == UInt64(memory.count),
            unsafe fill(memory)
        else { return false }
        var crc = CRC32C()
        crc.update(unsafe RawSpan(_unsafeBytes: UnsafeRawBufferPointer(memory)))
        return UInt64(littleEndian: head[1]) == UInt64(crc.value)
    }

    private func fill(_ memory: UnsafeMutableRawBufferPointer) -> Bool {
        var done = 0
        while done < memory.count {
            let count = unsafe Glibc.read(descriptor, memory.baseAddress! + done, memory.count - done)
            if count > 0 { done += count } else if count == 0 || errno != EINTR { return false }
        }
        return true
    }
}
