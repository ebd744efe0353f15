// An open file, on which every system call is checked. `FileSystem` has the operations on paths.

import CLinux
import Glibc

/// Closes a descriptor that may hold a `flock`. Closing alone would not release the lock while a child process, which another thread is
/// just starting, has a copy of the descriptor.
package func unlockAndClose(_ descriptor: Int32) {
    flock(descriptor, LOCK_UN)
    close(descriptor)
}

/// Owns a file descriptor. After writing, call `close()` to see its error; otherwise `deinit` closes the file.
package struct DiskFile: ~Copyable {
    /// -1 after `close()`, so that later calls fail with `EBADF`.
    package private(set) var descriptor: Int32
    /// The path, for error messages.
    package var path: String
    /// True if writes use `O_DIRECT`. Their memory, offset and length must then be aligned to disk blocks.
    package private(set) var bypassesCache = false

    package init(opening path: String, _ flags: Int32, mode: mode_t = 0o600) throws(SystemError) {
        descriptor = try FileSystem.openDescriptor(path, flags, mode: mode)
        self.path = path
    }

    deinit { if descriptor >= 0 { Glibc.close(descriptor) } }

    /// Closes the file and checks the result, because some file systems, such as NFS, report write errors only on close.
    package mutating func close() throws(SystemError) {
        defer { descriptor = -1 }
        // Linux releases the descriptor even if the call is interrupted.
        guard Glibc.close(descriptor) == 0 || errno == EINTR else { throw SystemError("close", path) }
    }

    package func status() throws(SystemError) -> stat {
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else { throw SystemError("stat", path) }
        return status
    }

    package func size() throws(SystemError) -> Int { Int(try status().st_size) }

    /// Whether another process holds an exclusive `flock` on the file.
    package func isLocked() throws(SystemError) -> Bool {
        if flock(descriptor, LOCK_SH | LOCK_NB) == 0, flock(descriptor, LOCK_UN) == 0 { return false }
        guard errno == EWOULDBLOCK else { throw SystemError("flock", path) }
        return true
    }

    /// Turns direct I/O on or off. If the file system refuses, the setting stays as it was.
    package mutating func bypassCache(_ bypass: Bool = true) {
        if covey_bypass_cache(descriptor, bypass ? 1 : 0) == 0 { bypassesCache = bypass }
    }

    // MARK: Writing

    /// Writes all of `bytes` at the current position, which is the end for a file opened with `O_APPEND`.
    package func append(_ bytes: [UInt8]) throws(SystemError) {
        var done = 0
        while done < bytes.count {
            let count = unsafe bytes[done...].withUnsafeBytes { unsafe Glibc.write(descriptor, $0.baseAddress, $0.count) }
            if count < 0 && errno == EINTR { continue }
            guard count > 0 else { throw SystemError("write", path, code: count == 0 ? EIO : errno) }
            done += count
        }
    }

    /// Writes all of `bytes[range]`, or throws.
    package func write(_ bytes: [UInt8], _ range: Range<Int>, at offset: Int, _ failpoint: Failpoint? = nil) throws(SystemError) {
        let injected = try InjectedWriteFault(failpoint, range, path)
        let error = unsafe bytes.withUnsafeBytes { buffer in
            unsafe write(UnsafeRawBufferPointer(rebasing: buffer[injected.range]), at: offset)
        }
        if error != 0 { throw SystemError("write", path, code: error) }
        if let error = injected.error { throw error }
    }

    /// Writes the whole buffer, continuing after short writes. Returns 0 or an errno value.
    package func write(_ bytes: UnsafeRawBufferPointer, at offset: Int) -> Int32 {
        var done = 0
        while done < bytes.count {
            let count = unsafe pwrite(
                descriptor, bytes.baseAddress.unsafelyUnwrapped + done, bytes.count - done, offset + done)
            if count > 0 {
                done += count
            } else if count == 0 {
                return EIO
            } else if errno != EINTR {
                return errno
            }
        }
        return 0
    }

    /// Makes the data durable, with only the metadata that is needed to read it back.
    package func syncData(_ failpoint: Failpoint? = nil) throws(SystemError) {
        if case .fail(let errno) = failpoint?.hit() ?? .proceed { throw SystemError("fdatasync", path, code: errno) }
        guard fdatasync(descriptor) == 0 else { throw SystemError("fdatasync", path, code: errno) }
    }

    /// Makes the data and all metadata durable. For a directory, the data is its entries.
    package func sync() throws(SystemError) {
        guard fsync(descriptor) == 0 else { throw SystemError("fsync", path) }
    }

    /// Frees the blocks of a deleted file in small steps. Closing it would free them at once, which stalls a disk that discards blocks for
    /// half a second per gigabyte. A file that still has a name, for example in a copy made with `cp -l`, is left alone.
    package func freeGradually() throws(SystemError) {
        guard try status().st_nlink == 0 else { return }
        for size in stride(from: try size(), to: 0, by: -(2 << 20)).dropFirst() {
            let began = Clock.monotonic()
            try truncate(to: size)
            usleep(UInt32(min(2 * (Clock.monotonic() - began) / 1000, 5_000)))
        }
    }

    package func truncate(to size: Int) throws(SystemError) {
        guard ftruncate(descriptor, size) == 0 else { throw SystemError("truncate", path, code: errno) }
    }

    /// Reserves the space now, so that a full disk is noticed here and not by a later write. The new part reads as zeros.
    /// A file system that cannot reserve space gets a sparse file.
    package func allocate(_ size: Int) throws(SystemError) {
        let status = covey_allocate(descriptor, Int64(size))
        if status == 0 { return }
        guard status == EOPNOTSUPP || status == ENOSYS || status == EINVAL else { throw SystemError("fallocate", path, code: status) }
        if try self.size() < size { try truncate(to: size) }
    }

    // MARK: Reading

    /// Reads up to `bytesMax` bytes from the current position. Returns nil at the end of the file.
    package func readChunk(bytesMax: Int) throws(SystemError) -> [UInt8]? {
        var failure: Int32 = 0
        let chunk = unsafe [UInt8](unsafeUninitializedCapacity: bytesMax) { buffer, count in
            var result: Int
            repeat { result = unsafe Glibc.read(descriptor, buffer.baseAddress, bytesMax) } while result < 0 && errno == EINTR
            if result < 0 { failure = errno } else { count = result }
        }
        if failure != 0 { throw SystemError("read", path, code: failure) }
        return chunk.isEmpty ? nil : chunk
    }

    /// Reads a whole regular file into a single allocation.
    package func readAll() throws(SystemError) -> [UInt8] { try read(0..<size()) }

    /// Reads exactly this range. Fails with `EIO` if the file ends before it does.
    package func read(_ part: Range<Int>) throws(SystemError) -> [UInt8] {
        let bytes = try readAvailable(part)
        guard bytes.count == part.count else { throw SystemError("read", path, code: EIO) }
        return bytes
    }

    /// Reads this range, or less if the file ends before it does.
    package func readAvailable(_ part: Range<Int>) throws(SystemError) -> [UInt8] {
        var failure: Int32 = 0
        let bytes = unsafe [UInt8](unsafeUninitializedCapacity: part.count) { buffer, count in
            while count < part.count {
                let got = unsafe pread(
                    descriptor, buffer.baseAddress.unsafelyUnwrapped + count, part.count - count, part.lowerBound + count)
                if got > 0 {
                    count += got
                } else if got == 0 {
                    break
                } else if errno != EINTR {
                    failure = errno
                    break
                }
            }
        }
        if failure != 0 { throw SystemError("read", path, code: failure) }
        return bytes
    }
}

/// Applies a failpoint to a write: the caller writes `range`, which may be shortened, and then throws `error` if there is one.
package struct InjectedWriteFault {
    package let range: Range<Int>
    package let error: SystemError?

    package init(_ failpoint: Failpoint?, _ range: Range<Int>, _ path: String) throws(SystemError) {
        switch failpoint?.hit() ?? .proceed {
        case .proceed:
            self.range = range
            error = nil
        case .fail(let errno): throw SystemError("write", path, code: errno)
        case .short(let count):
            self.range = range.lowerBound..<min(range.upperBound, range.lowerBound + count)
            error = SystemError("write", path, code: ENOSPC)
        }
    }
}
