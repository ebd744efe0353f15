// The file operations of the log, with their errors and the failpoints that tests use.

import CLinux
import Glibc
import Linux
import Primitives

/// A system call on a file failed.
package struct DiskError: Error, Equatable, Sendable, CustomStringConvertible {
    package var call: String
    package var path: String
    package var errno: Int32

    package init(_ call: String, _ path: String, _ errno: Int32) {
        self.call = call
        self.path = path
        self.errno = errno
    }

    package var description: String { "\(call) \(path): \(text)" }

    private var text: String {
        guard let text = unsafe strerror(errno) else { return "error \(errno)" }
        return unsafe String(cString: text)
    }
}

/// The effect of a failpoint on a write: a part is written, and then this error follows.
struct InjectedWrite {
    let range: Range<Int>
    let error: DiskError?

    init(_ failpoint: Failpoint?, _ range: Range<Int>, _ path: String) throws(DiskError) {
        switch failpoint?.hit() ?? .proceed {
        case .proceed:
            self.range = range
            error = nil
        case .fail(let errno): throw DiskError("write", path, errno)
        case .short(let count):
            self.range = range.lowerBound..<min(range.upperBound, range.lowerBound + count)
            error = DiskError("write", path, ENOSPC)
        }
    }
}

/// An open file. It is closed when this value goes away.
struct DiskFile: ~Copyable {
    let descriptor: Int32
    /// The path, for error messages.
    var path: String
    /// Writes go directly from the caller's memory to the disk, so they must consist of whole `DiskBlocks` blocks.
    private(set) var bypassesCache = false

    init(opening path: String, _ flags: Int32, mode: mode_t = 0o600) throws(DiskError) {
        self.path = path
        descriptor = unsafe Glibc.open(path, flags | O_CLOEXEC, mode)
        guard descriptor >= 0 else { throw DiskError("open", path, errno) }
    }

    deinit { Glibc.close(descriptor) }

    func size() throws(DiskError) -> Int {
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else { throw DiskError("stat", path, errno) }
        return Int(status.st_size)
    }

    /// Asks the file system to write past the page cache. If it cannot do that, writes go through the cache.
    mutating func bypassCache() { bypassesCache = covey_bypass_cache(descriptor, 1) == 0 }

    /// Writes the whole range. If the disk takes only a part, it is full or failing.
    func write(
        _ bytes: [UInt8], _ range: Range<Int>, at offset: Int, _ failpoint: Failpoint? = nil
    ) throws(DiskError) {
        let injected = try InjectedWrite(failpoint, range, path)
        let error = unsafe bytes.withUnsafeBytes { buffer in
            unsafe write(UnsafeRawBufferPointer(rebasing: buffer[injected.range]), at: offset)
        }
        if error != 0 { throw DiskError("write", path, error) }
        if let error = injected.error { throw error }
    }

    /// Writes whole blocks at a multiple of the block size.
    mutating func write(_ blocks: borrowing DiskBlocks, _ range: Range<Int>, at offset: Int) throws(DiskError) {
        invariant(
            DiskBlocks.isBoundary(range.lowerBound) && DiskBlocks.isBoundary(range.upperBound) && DiskBlocks.isBoundary(offset),
            "whole blocks are written to where blocks begin")
        var error = unsafe blocks.withBytes(range) { unsafe write($0, at: offset) }
        if error == EINVAL, bypassesCache {
            // Some file systems report only now that they cannot write past the cache.
            bypassesCache = covey_bypass_cache(descriptor, 0) != 0
            error = unsafe blocks.withBytes(range) { unsafe write($0, at: offset) }
        }
        if error != 0 { throw DiskError("write", path, error) }
    }

    /// Returns 0 or an errno.
    private func write(_ bytes: UnsafeRawBufferPointer, at offset: Int) -> Int32 {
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

    /// When this returns, the data is on the disk, with all metadata that is needed to read it.
    func syncData(_ failpoint: Failpoint? = nil) throws(DiskError) {
        if case .fail(let errno) = failpoint?.hit() ?? .proceed { throw DiskError("fdatasync", path, errno) }
        guard fdatasync(descriptor) == 0 else { throw DiskError("fdatasync", path, errno) }
    }

    /// Makes the names in a folder durable.
    func syncNames() throws(DiskError) {
        guard fsync(descriptor) == 0 else { throw DiskError("fsync", path, errno) }
    }

    func truncate(to size: Int) throws(DiskError) {
        guard ftruncate(descriptor, size) == 0 else { throw DiskError("truncate", path, errno) }
    }

    /// Reserves the space now, so that a full disk is noticed here and not by a later write. The new part reads as zeros.
    /// A file system that cannot reserve space gets a sparse file.
    func allocate(_ size: Int) throws(DiskError) {
        let status = covey_allocate(descriptor, Int64(size))
        if status == 0 { return }
        guard status == EOPNOTSUPP || status == ENOSYS || status == EINVAL else { throw DiskError("fallocate", path, status) }
        if try self.size() < size { try truncate(to: size) }
    }

    func readAll() throws(DiskError) -> [UInt8] { try read(0..<size()) }

    /// Reads a part of the file. It is an error if the file has become shorter since it was opened.
    func read(_ part: Range<Int>) throws(DiskError) -> [UInt8] {
        var failure: Int32 = 0
        let bytes = unsafe [UInt8](unsafeUninitializedCapacity: part.count) { buffer, count in
            while count < part.count {
                let got = unsafe pread(
                    descriptor, buffer.baseAddress.unsafelyUnwrapped + count, part.count - count, part.lowerBound + count)
                if got > 0 {
                    count += got
                } else if got == 0 {
                    failure = EIO
                    break
                } else if errno != EINTR {
                    failure = errno
                    break
                }
            }
        }
        if failure != 0 { throw DiskError("read", path, failure) }
        return bytes
    }
}

/// File operations on paths.
package enum Disk {
    /// Makes the names in a folder durable. This is needed after creating, renaming or removing a file.
    package static func syncDirectory(_ path: String) throws(DiskError) {
        try DiskFile(opening: path, O_RDONLY | O_DIRECTORY).syncNames()
    }

    package static func rename(_ from: String, to: String, _ failpoint: Failpoint? = nil) throws(DiskError) {
        if case .fail(let errno) = failpoint?.hit() ?? .proceed { throw DiskError("rename", from, errno) }
        guard unsafe Glibc.rename(from, to) == 0 else { throw DiskError("rename", from, errno) }
    }

    /// It is no error if the file does not exist.
    package static func remove(_ path: String) throws(DiskError) {
        guard unsafe unlink(path) == 0 || errno == ENOENT else { throw DiskError("remove", path, errno) }
    }

    /// Removes a folder with its files. It is no error if the folder does not exist.
    package static func removeFolder(_ path: String) throws(DiskError) {
        guard exists(path) else { return }
        for name in try names(in: path) { try remove(path + "/" + name) }
        guard unsafe rmdir(path) == 0 else { throw DiskError("rmdir", path, errno) }
    }

    /// Creates a folder that only this user can read, unless it exists. Returns true when it was created.
    @discardableResult
    package static func makeDirectory(_ path: String) throws(DiskError) -> Bool {
        if unsafe mkdir(path, 0o700) == 0 { return true }
        guard errno == EEXIST, isDirectory(path) else { throw DiskError("mkdir", path, errno) }
        return false
    }

    package static func isDirectory(_ path: String) -> Bool {
        var status = stat()
        return unsafe stat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFDIR
    }

    package static func exists(_ path: String) -> Bool {
        var status = stat()
        return unsafe lstat(path, &status) == 0
    }

    /// The names in a folder, sorted, without `.` and `..`.
    package static func names(in path: String) throws(DiskError) -> [String] {
        guard let folder = unsafe opendir(path) else { throw DiskError("open", path, errno) }
        defer { unsafe closedir(folder) }
        var names: [String] = []
        while let entry = unsafe readdir(folder) {
            let name = unsafe withUnsafePointer(to: &entry.pointee.d_name) {
                unsafe $0.withMemoryRebound(to: CChar.self, capacity: 256) { unsafe String(cString: $0) }
            }
            if name != ".", name != ".." { names.append(name) }
        }
        return names.sorted()
    }

    package static func read(_ path: String) throws(DiskError) -> [UInt8] {
        try DiskFile(opening: path, O_RDONLY).readAll()
    }

    package static func read(_ path: String, _ part: Range<Int>) throws(DiskError) -> [UInt8] {
        try DiskFile(opening: path, O_RDONLY).read(part)
    }

    package static func size(_ path: String) throws(DiskError) -> Int { try DiskFile(opening: path, O_RDONLY).size() }

    /// Replaces a file so that a crash leaves either the old or the new one, but never a part.
    package static func replace(
        _ path: String, with bytes: [UInt8], _ saving: Failpoint? = nil, _ renaming: Failpoint? = nil
    ) throws(DiskError) {
        let temporary = path + ".tmp"
        do {
            let file = try DiskFile(opening: temporary, O_WRONLY | O_CREAT | O_TRUNC)
            try file.write(bytes, bytes.indices, at: 0, saving)
            try file.syncData()
            try rename(temporary, to: path, renaming)
        } catch {
            // Removing the unfinished file may fail as well. Only the first error matters.
            _ = unsafe unlink(temporary)
            throw error
        }
        try syncDirectory(parent(of: path))
    }

    package static func parent(of path: String) -> String {
        guard let slash = path.lastIndex(of: "/") else { return "." }
        return slash == path.startIndex ? "/" : String(path[..<slash])
    }
}
