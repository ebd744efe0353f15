// The file of a saved index, beside the store that it belongs to. It begins with a number that the store knows (`IndexMark`), and each
// portion has a checksum. So it need not be synced: what a loss of power leaves of it is recognised, and so is the file of another store.
//
//     portion = { their number u64 LE, their crc32c u64 LE, the bytes }

import CLinux
import Glibc
import Linux
import MVCC
import Primitives

// Safe to share: only one thread has it at a time. Who is done with it hands it on.
package final class IndexFile: SavedIndexWriter, SavedIndexReader, @unchecked Sendable {
    let number: Bytes
    private var path: String
    private let descriptor: Int32
    private var failure: StoreError?
    private var unwritten = 0

    private init(_ path: String, _ descriptor: Int32, _ number: Bytes) {
        self.path = path
        self.descriptor = descriptor
        self.number = number
    }

    deinit { close(descriptor) }

    private static func path(_ folder: String) -> String { folder + "/index" }
    private static func newPath(_ folder: String) -> String { folder + "/index.new" }

    static func remove(_ folder: String) { for path in [path(folder), newPath(folder)] { _ = unsafe unlink(path) } }

    /// Zero when there is none.
    static func byteCount(_ folder: String) -> Int {
        var status = stat()
        return unsafe stat(path(folder), &status) == 0 ? Int(status.st_size) : 0
    }

    // MARK: Writing

    static func create(_ folder: String) throws(StoreError) -> IndexFile {
        let path = newPath(folder)
        // Somebody may still write another one, which nobody will use.
        _ = unsafe unlink(path)
        let descriptor = unsafe covey_open(path, O_WRONLY | O_CREAT | O_EXCL, 0o600)
        guard descriptor >= 0 else { throw .failed(call: "create", path: path, code: errno) }
        let number = IndexMark.newNumber()
        let file = IndexFile(path, descriptor, number)
        file.write(number.rawSpan)
        return file
    }

    /// The system keeps hundreds of megabytes in memory and then writes them at once, which others would feel.
    private static let writebackBytes = 8 << 20

    package func write(_ bytes: RawSpan) {
        var crc = CRC32C()
        crc.update(bytes)
        let head = [UInt64(bytes.byteCount).littleEndian, UInt64(crc.value).littleEndian]
        append(unsafe head.span.bytes)
        append(bytes)
        unwritten += bytes.byteCount
        if unwritten >= Self.writebackBytes {
            unwritten = 0
            _ = covey_start_writeback(descriptor)
        }
    }

    private func append(_ bytes: RawSpan) {
        var done = 0
        while failure == nil && done < bytes.byteCount {
            let rest = bytes.extracting(done..<bytes.byteCount)
            // It reads `rest` and keeps nothing.
            let count = unsafe rest.withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count >= 0 { done += count } else if errno != EINTR { failure = .failed(call: "write", path: path, code: errno) }
        }
    }

    /// Everything is written. Removes the file if something could not be.
    package func finish() throws(StoreError) {
        guard let failure else { return }
        giveUp()
        throw failure
    }

    /// For a file that nobody will use.
    package func giveUp() { _ = unsafe unlink(path) }

    /// It takes the place of the one before.
    func publish(in folder: String) throws(StoreError) {
        let place = IndexFile.path(folder)
        guard unsafe rename(path, place) == 0 else { throw .failed(call: "rename", path: path, code: errno) }
        path = place
    }

    // MARK: Reading

    /// Nil when there is no file with this number.
    static func open(_ folder: String, number: Bytes) -> IndexFile? {
        let path = path(folder)
        let descriptor = unsafe covey_open(path, O_RDONLY, 0)
        guard descriptor >= 0 else { return nil }
        let file = IndexFile(path, descriptor, number)
        var found = Bytes(repeating: 0, count: number.count)
        // The memory is the array's own.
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
