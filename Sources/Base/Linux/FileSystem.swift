// File operations on paths. Failures are thrown as `SystemError`, with the call and the path. See `DiskFile` for open files, and
// `AtomicFileWriter` for contents that do not fit in memory.
//
// An error never means "absent": the functions named `...IfExists` and the `exists` family return a negative result only when the kernel
// reports that there is no such file. Code that must continue after an error uses `bestEffort`, `mayExist` or `isAccessible`.

import CLinux
import Glibc
import Primitives

/// Runs a file operation whose failure is harmless, such as reading an optional statistic from `/proc`. Returns nil if it fails.
@discardableResult
package func bestEffort<Value>(_ body: () throws -> Value) -> Value? { try? body() }

package enum FileSystem {
    // MARK: Inspecting

    package static func status(_ path: String, followingLinks: Bool = true) throws(SystemError) -> FileStatus {
        var status = stat()
        let result = if followingLinks { unsafe stat(path, &status) } else { unsafe lstat(path, &status) }
        guard result == 0 else { throw SystemError("stat", path) }
        return FileStatus(status)
    }

    /// Nil if nothing exists at `path`. That includes a path below a regular file (`ENOTDIR`), because tools probe paths that may
    /// name either a file or a directory.
    package static func statusIfExists(_ path: String, followingLinks: Bool = true) throws(SystemError) -> FileStatus? {
        do throws(SystemError) { return try status(path, followingLinks: followingLinks) } catch {
            guard error.code == ENOENT || error.code == ENOTDIR else { throw error }
            return nil
        }
    }

    /// Follows symbolic links.
    package static func exists(_ path: String) throws(SystemError) -> Bool { try statusIfExists(path) != nil }

    /// Like `exists`, but does not follow a final symbolic link, so a dangling link counts.
    package static func entryExists(_ path: String) throws(SystemError) -> Bool { try statusIfExists(path, followingLinks: false) != nil }

    package static func isDirectory(_ path: String) throws(SystemError) -> Bool { try statusIfExists(path)?.isDirectory == true }

    /// False only if the path is known not to exist. Use it where "present" is the safe assumption, or where the next operation on the
    /// path reports the error.
    package static func mayExist(_ path: String) -> Bool { bestEffort { try exists(path) } ?? true }

    /// True only if the path exists and this process can reach it. Use it to choose among locations, never to prove that a file is absent.
    package static func isAccessible(_ path: String) -> Bool { bestEffort { try exists(path) } ?? false }

    /// The target of a symbolic link. Empty if the path does not exist or is not a link.
    package static func linkTarget(_ path: String) throws(SystemError) -> String {
        var buffer = [CChar](repeating: 0, count: 4096)
        let count = unsafe readlink(path, &buffer, buffer.count)
        guard count >= 0 else {
            guard errno == ENOENT || errno == EINVAL else { throw SystemError("readlink", path) }
            return ""
        }
        return String(decoding: buffer[..<count].map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    package static func size(_ path: String) throws(SystemError) -> Int { try DiskFile(opening: path, O_RDONLY).size() }

    /// The sorted entries of a directory, without `.` and `..`.
    package static func names(in path: String) throws(SystemError) -> [String] {
        guard let directory = unsafe opendir(path) else { throw SystemError("open", path) }
        defer { unsafe closedir(directory) }
        var names: [String] = []
        while true {
            // Only errno distinguishes a failure from the end of the directory.
            errno = 0
            guard let entry = unsafe readdir(directory) else {
                guard errno == 0 else { throw SystemError("readdir", path) }
                return names.sorted()
            }
            let name = unsafe withUnsafePointer(to: &entry.pointee.d_name) {
                unsafe $0.withMemoryRebound(to: CChar.self, capacity: 256) { unsafe String(cString: $0) }
            }
            if name != ".", name != ".." { names.append(name) }
        }
    }

    /// Like `names(in:)`, but a missing directory counts as empty.
    package static func namesIfExists(in path: String) throws(SystemError) -> [String] {
        try ifExists { () throws(SystemError) in try names(in: path) } ?? []
    }

    /// Turns `ENOENT`, and no other error, into nil.
    package static func ifExists<Value>(_ body: () throws(SystemError) -> Value) throws(SystemError) -> Value? {
        do throws(SystemError) { return try body() } catch {
            guard error.code == ENOENT else { throw error }
            return nil
        }
    }

    /// A mounted file system.
    package struct Volume {
        /// Space reserved for root does not count.
        package var freeBytes: UInt64
        /// Zero if the file system reports no size, as ramfs and some FUSE drivers do.
        package var sizeBytes: UInt64
        package var isMountedNoexec: Bool
    }

    package static func volume(of path: String) throws(SystemError) -> Volume {
        var status = statvfs()
        guard unsafe statvfs(path, &status) == 0 else { throw SystemError("statvfs", path) }
        let noexec: UInt = 8  // ST_NOEXEC
        return Volume(
            freeBytes: UInt64(status.f_bavail) * UInt64(status.f_frsize), sizeBytes: UInt64(status.f_blocks) * UInt64(status.f_frsize),
            isMountedNoexec: status.f_flag & noexec != 0)
    }

    /// The magic number of the file system's type, as listed in statfs(2).
    package static func volumeType(of path: String) throws(SystemError) -> UInt32 {
        let type = unsafe covey_file_system(path)
        guard type != 0 else { throw SystemError("statfs", path) }
        return type
    }

    package static func parent(of path: String) -> String {
        guard let slash = path.lastIndex(of: "/") else { return "." }
        return slash == path.startIndex ? "/" : String(path[..<slash])
    }

    /// Opens a file with `O_CLOEXEC`, for owners that do their own I/O on the descriptor and close it. Others use `DiskFile`.
    package static func openDescriptor(_ path: String, _ flags: Int32, mode: mode_t = 0o600) throws(SystemError) -> Int32 {
        let descriptor = unsafe covey_open(path, flags, mode)
        guard descriptor >= 0 else { throw SystemError("open", path) }
        return descriptor
    }

    // MARK: Reading

    package struct Contents {
        package var bytes: [UInt8]
        /// The `st_mode` of the file that was read.
        package var mode: UInt32
    }

    /// Enough for any certificate, configuration file or record.
    package static let defaultBytesMax = 16 << 20

    /// Reads to the end of the file, which may also be a pipe or in `/proc`. Fails with `EFBIG` beyond `bytesMax`.
    package static func read(_ path: String, bytesMax: Int = defaultBytesMax) throws(SystemError) -> [UInt8] {
        try readWithMode(path, bytesMax: bytesMax).bytes
    }

    /// Like `read`, but nil if the file does not exist.
    package static func readIfExists(_ path: String) throws(SystemError) -> [UInt8]? {
        try ifExists { () throws(SystemError) in try read(path) }
    }

    /// Like `read`. The mode comes from the same descriptor, so it cannot belong to a file that replaced this one.
    package static func readWithMode(_ path: String, bytesMax: Int = defaultBytesMax) throws(SystemError) -> Contents {
        let file = try DiskFile(opening: path, O_RDONLY)
        let status = try file.status()
        var bytes: [UInt8] = []
        if status.st_mode & S_IFMT == S_IFREG { bytes.reserveCapacity(min(Int(status.st_size), bytesMax)) }
        while let chunk = try file.readChunk(bytesMax: 64 << 10) {
            guard chunk.count <= bytesMax - bytes.count else { throw SystemError("read", path, code: EFBIG) }
            bytes += chunk
        }
        return Contents(bytes: bytes, mode: status.st_mode)
    }

    package static func read(_ path: String, _ range: Range<Int>) throws(SystemError) -> [UInt8] {
        try DiskFile(opening: path, O_RDONLY).read(range)
    }

    // MARK: Writing

    /// Replaces a file atomically, with exactly this mode. The temporary name is random, so concurrent writers are safe. A power
    /// failure may bring back the old file until the caller has called `syncParent(of:)`.
    package static func write(_ bytes: [UInt8], to path: String, mode: UInt32) throws(SystemError) {
        let temporary = "\(path).\(Hexadecimal.encode((0..<4).map { _ in UInt8.random(in: 0...255) })).tmp"
        var file: DiskFile
        do throws(SystemError) { file = try DiskFile(opening: temporary, O_WRONLY | O_CREAT | O_EXCL, mode: mode) } catch {
            throw SystemError("create", temporary, code: error.code)
        }
        do throws(SystemError) {
            // The umask may have cleared bits of the mode.
            guard fchmod(file.descriptor, mode) == 0 else { throw SystemError("chmod", temporary) }
            try file.write(bytes, bytes.indices, at: 0)
            try file.sync()
            try file.close()
            guard unsafe Glibc.rename(temporary, path) == 0 else { throw SystemError("rename", path) }
        } catch {
            removeBestEffort(temporary)  // the first error is the one to report
            throw error
        }
    }

    /// Replaces a private file (mode 600) atomically and durably. The temporary file is `path.tmp`, so there must be only one writer.
    package static func replace(
        _ path: String, with bytes: [UInt8], _ writing: Failpoint? = nil, _ renaming: Failpoint? = nil
    ) throws(SystemError) {
        let temporary = path + ".tmp"
        do throws(SystemError) {
            var file = try DiskFile(opening: temporary, O_WRONLY | O_CREAT | O_TRUNC)
            try file.write(bytes, bytes.indices, at: 0, writing)
            try file.syncData()
            try file.close()
            try rename(temporary, to: path, renaming)
        } catch {
            removeBestEffort(temporary)  // the first error is the one to report
            throw error
        }
        try syncParent(of: path)
    }

    /// Replaces a file atomically for its readers, without waiting for the disk. Use it only for contents that a crash may destroy.
    package static func writeUnsynced(_ bytes: [UInt8], to path: String, mode: UInt32) throws(SystemError) {
        var file = try DiskFile(opening: path + ".new", O_WRONLY | O_CREAT | O_TRUNC, mode: mode)
        try file.write(bytes, bytes.indices, at: 0)
        try file.close()
        try rename(path + ".new", to: path)
    }

    /// Copies a file atomically and durably. The umask applies to `mode`.
    package static func copy(_ from: String, to: String, mode: UInt32 = 0o600) throws(SystemError) {
        let source = try DiskFile(opening: from, O_RDONLY)
        var target = try AtomicFileWriter(to, temporaryPath: to + ".tmp", mode: mode)
        while let chunk = try source.readChunk(bytesMax: 1 << 20) { try target.append(chunk) }
        try target.finish()
    }

    package static func rename(_ from: String, to: String, _ failpoint: Failpoint? = nil) throws(SystemError) {
        if case .fail(let errno) = failpoint?.hit() ?? .proceed { throw SystemError("rename", from, code: errno) }
        guard unsafe Glibc.rename(from, to) == 0 else { throw SystemError("rename", from, code: errno) }
    }

    // MARK: Links, modes and owners

    package static func makeSymbolicLink(_ path: String, to target: String) throws(SystemError) {
        guard unsafe symlink(target, path) == 0 else { throw SystemError("link", path) }
    }

    package static func makeHardLink(_ path: String, to target: String) throws(SystemError) {
        guard unsafe link(target, path) == 0 else { throw SystemError("link", path) }
    }

    package static func setMode(_ path: String, _ mode: UInt32) throws(SystemError) {
        guard unsafe chmod(path, mode) == 0 else { throw SystemError("chmod", path) }
    }

    /// Does not follow a final symbolic link.
    package static func setOwner(_ path: String, user: UInt32, group: UInt32) throws(SystemError) {
        guard unsafe lchown(path, user, group) == 0 else { throw SystemError("chown", path) }
    }

    // MARK: Syncing

    package static func syncFile(_ path: String) throws(SystemError) { try DiskFile(opening: path, O_RDONLY).sync() }

    /// Makes the entries of a directory durable. This is needed after creating, renaming or removing a file.
    package static func syncDirectory(_ path: String) throws(SystemError) {
        try DiskFile(opening: path, O_RDONLY | O_DIRECTORY).sync()
    }

    /// Makes the creation, renaming or removal of `path` durable.
    package static func syncParent(of path: String) throws(SystemError) { try syncDirectory(parent(of: path)) }

    // MARK: Creating directories

    /// Creates a private directory (mode 700). Returns false if it already exists.
    @discardableResult
    package static func makeDirectory(_ path: String) throws(SystemError) -> Bool {
        if unsafe mkdir(path, 0o700) == 0 { return true }
        let code = errno
        guard code == EEXIST, try isDirectory(path) else { throw SystemError("mkdir", path, code: code) }
        return false
    }

    /// Creates a directory and its missing parents, unless something exists at `path`. The umask applies to `mode`.
    package static func makeDirectories(_ path: String, mode: UInt32 = 0o700) throws(SystemError) {
        if isAccessible(path) { return }  // otherwise mkdir reports the error
        if let slash = path.lastIndex(of: "/"), slash > path.startIndex { try makeDirectories(String(path[..<slash]), mode: mode) }
        guard unsafe mkdir(path, mode) == 0 || errno == EEXIST else { throw SystemError("mkdir", path) }
    }

    // MARK: Removing. All of these succeed if the path does not exist.

    package static func remove(_ path: String) throws(SystemError) {
        guard unsafe unlink(path) != 0 else { return }
        let code = errno
        // A read-only file system reports EROFS even for a name that does not exist.
        if code == ENOENT || code == EROFS && !mayExist(path) { return }
        throw SystemError("remove", path, code: code)
    }

    /// Removes a temporary file whose survival only costs space.
    package static func removeBestEffort(_ path: String) { bestEffort { try remove(path) } }

    /// Fails if the directory is not empty.
    package static func removeEmptyDirectory(_ path: String) throws(SystemError) {
        guard unsafe rmdir(path) == 0 || errno == ENOENT else { throw SystemError("rmdir", path) }
    }

    /// Removes a file and syncs its directory.
    package static func removeDurably(_ path: String) throws(SystemError) {
        try remove(path)
        if try exists(parent(of: path)) { try syncParent(of: path) }
    }

    /// Removes a directory and the files in it. Fails if it has a subdirectory.
    package static func removeFlatDirectory(_ path: String) throws(SystemError) {
        guard try entryExists(path) else { return }
        for name in try names(in: path) { try remove(path + "/" + name) }
        try removeEmptyDirectory(path)
    }

    /// Removes a file, or a directory recursively. Symbolic links are removed, not followed.
    package static func removeTree(_ path: String) throws(SystemError) {
        guard let status = try statusIfExists(path, followingLinks: false) else { return }
        guard status.isDirectory else { return try remove(path) }
        for name in try names(in: path) { try removeTree(path + "/" + name) }
        try removeEmptyDirectory(path)
    }
}
