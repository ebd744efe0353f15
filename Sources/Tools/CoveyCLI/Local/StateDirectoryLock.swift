import Glibc
import Linux

/// Ensures that only one `covey up` at a time works on a directory. The kernel releases the lock however the process ends.
struct StateDirectoryLock: ~Copyable {
    private let descriptor: Int32

    enum Failure: Error { case held(by: String), system(SystemError) }

    init(_ path: String) throws(Failure) {
        let descriptor: Int32
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_RDWR | O_CREAT) } catch { throw .system(error) }
        guard flock(descriptor, LOCK_EX | LOCK_NB) == 0 else {
            let holder = Self.holder(descriptor)
            let code = errno
            close(descriptor)
            if code == EWOULDBLOCK || !holder.isEmpty { throw .held(by: holder) }
            throw .system(SystemError("lock", path, code: code))
        }
        let text = "\(getpid())\n"
        // The process ID only improves another command's error message. The lock is the flock.
        if ftruncate(descriptor, 0) == 0 {
            _ = unsafe text.utf8.withContiguousStorageIfAvailable { unsafe pwrite(descriptor, $0.baseAddress, $0.count, 0) }
        }
        self.descriptor = descriptor
    }

    deinit { unlockAndClose(descriptor) }

    /// The id of the process that holds the lock, as text; empty when there is none.
    static func holder(of path: String) throws(SystemError) -> String {
        let opened = try FileSystem.ifExists { () throws(SystemError) in try FileSystem.openDescriptor(path, O_RDWR) }
        guard let descriptor = opened else { return "" }
        defer { unlockAndClose(descriptor) }
        if flock(descriptor, LOCK_SH | LOCK_NB) == 0 { return "" }
        return holder(descriptor)
    }

    private static func holder(_ descriptor: Int32) -> String {
        var buffer = [UInt8](repeating: 0, count: 32)
        let count = unsafe pread(descriptor, &buffer, buffer.count, 0)
        return String(decoding: buffer.prefix(max(count, 0)).filter { $0 != 0x0a }, as: UTF8.self)
    }
}
