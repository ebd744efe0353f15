import Glibc
import Linux

/// A lock that this process shares with all its descendants, which inherit the descriptor. It is free when the last of them has ended.
struct ProcessTreeLock: ~Copyable {
    private let descriptor: Int32

    /// Waits until the processes that held the lock before have ended. Returns nil if some still run after the timeout.
    static func acquire(_ path: String, timeout: UInt64, whileWaiting: () -> Void) throws(SystemError) -> ProcessTreeLock? {
        let original = try FileSystem.openDescriptor(path, O_RDWR | O_CREAT)
        defer { close(original) }
        let end = Clock.monotonic() + timeout
        while flock(original, LOCK_EX | LOCK_NB) != 0 {
            guard errno == EWOULDBLOCK else { throw SystemError("lock", path) }
            guard Clock.monotonic() < end else { return nil }
            whileWaiting()
            usleep(20_000)
        }
        // Unlike the original, a duplicate stays open across `exec`.
        let inherited = dup(original)
        guard inherited >= 0 else { throw SystemError("duplicate the descriptor of", path) }
        return ProcessTreeLock(descriptor: inherited)
    }

    deinit { close(descriptor) }
}
