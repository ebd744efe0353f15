// Writes a database to the disk as it arrives. Only one thread uses it, which may wait for the disk.

import Glibc
import LMDB
import Linux
import Primitives
import StateMachine

protocol SnapshotSink: AnyObject, Sendable {
    /// Returns how many bytes of the image these were.
    @discardableResult
    func write(_ bytes: Bytes) throws(PeerFailure) -> Int
    /// Called when everything has arrived. Makes the database durable.
    func finish() throws(PeerFailure)
    func remove()
    /// The finished database; valid after `finish`.
    var result: ReceivedSnapshotDatabase { get }
}

/// Writes the image to a file as it arrives, because the pages from etcd members come in no useful order.
// Sendable: it is sent to the writing thread and used only there, one call after the other.
final class SnapshotFileSink: SnapshotSink, @unchecked Sendable {
    private let path: String
    private let checks: Bool
    private var descriptor: Int32 = -1

    init(_ path: String, checks: Bool) {
        self.path = path
        self.checks = checks
    }

    deinit { if descriptor >= 0 { close(descriptor) } }

    @discardableResult
    func write(_ bytes: Bytes) throws(PeerFailure) -> Int {
        if descriptor < 0 { try create() }
        var done = 0
        while done < bytes.count {
            let count = unsafe bytes.withUnsafeBytes {
                unsafe Glibc.write(descriptor, $0.baseAddress! + done, bytes.count - done)
            }
            if count > 0 {
                done += count
            } else if errno != EINTR {
                throw failed("write")
            }
        }
        return done
    }

    func finish() throws(PeerFailure) {
        if descriptor < 0 { try create() }
        guard fsync(descriptor) == 0 else { throw failed("fsync") }
        guard close(descriptor) == 0 else { throw failed("close") }
        descriptor = -1
        // Validate the image now: once Raft has accepted the snapshot, the member cannot go back to its own store.
        guard checks else { return }
        var check = StoreRecordValidator()
        do throws(BoltImageImportError) {
            try BoltImageImporter.verify(path) { table, key, value in check.problem(table, key, value) }
        } catch { throw PeerFailure(description: "\(error)") }
    }

    func remove() {
        if descriptor >= 0 { close(descriptor) }
        descriptor = -1
        FileSystem.removeBestEffort(path)
    }

    var result: ReceivedSnapshotDatabase { .image(path: path) }

    private func failed(_ call: String) -> PeerFailure { PeerFailure(description: "\(SystemError(call, path))") }

    private func create() throws(PeerFailure) {
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_WRONLY | O_CREAT | O_EXCL) } catch {
            throw PeerFailure(description: "\(SystemError("create", path, code: error.code))")
        }
    }
}
