// File operations on paths. Failures are thrown as `SystemError`, with the call and the path. See `DiskFile` for open files, and
// `AtomicFileWriter` for contents that do not fit in memory.
//
// An error never means "absent": the functions named `...IfExists` and the `exists` family return a negative result only when the kernel
// reports that there is no such file. Code that must continue after an error uses `bestEffort`, `mayExist` or `isAccessible`.

import CLinux
import Glibc
import Primitives
import Synchronization

/// Runs a file operation whose failure is harmless, such as reading an optional statistic from `/proc`. Returns nil if it fails.
@discardableResult
package func bestEffort<Value>(_ body: () throws -> Value) -> Value? { try? body() }

package enum FileSystem {
    // MARK: Distrusting other users

    private static let processDistrusts = Atomic(false)
    private static let taskDistrusts = TaskLocal(wrappedValue: false)

    static var distrustsOtherUsers: Bool { processDistrusts.load(ordering: .relaxed) || taskDistrusts.get() }

    /// For privileged processes, to be called first. From then on, operations on paths fail with `EPERM` instead of following a link,
    /// changing a hard-linked file or opening a FIFO or device that another user may have planted. `ResolvedPath` has the rules.
    package static func distrustOtherUsers() { processDistrusts.store(true, ordering: .relaxed) }

    /// Like `distrustOtherUsers()`, but only for the current task or thread while `body` runs.
    package static func distrustingOtherUsers<Value>(_ body: () throws -> Value) rethrows -> Value {
        try taskDistrusts.withValue(true, operation: body)
    }

    /// Passes `body` a path to the same file that is safe to give to a system call that follows links.
    private static func withSafePath<Value>(
        _ call: String, _ path: String, _ body: (String) throws(SystemError) -> Value
    ) throws(SystemError) -> Value {
        guard distrustsOtherUsers else { return try body(path) }
        return try ResolvedPath(call, path, following: true, readOnly: true).pin().withProcPath(body)
    }

    // MARK: Inspecting

    package static func status(_ path: String, followingLinks: Bool = true) throws(SystemError) -> FileStatus {
        if distrustsOtherUsers {
            let entry = try ResolvedPath("stat", path, following: followingLinks, readOnly: true)
            return FileStatus(try entry.pin(allowingLink: !followingLinks).status)
        }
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
        let count: Int
        do throws(SystemError) {
            count = try ResolvedPath("readlink", path, readOnly: true).perform { unsafe readlinkat($0, $1, &buffer, 4096) }
        } catch {
            guard error.code == ENOENT || error.code == EINVAL else { throw error }
            return ""
        }
        return String(decoding: buffer[..<count].map { UInt8(bitPattern: $0) }, as: UTF8.self)
    }

    package static func size(_ path: String) throws(SystemError) -> Int { try DiskFile(opening: path, O_RDONLY).size() }

    /// The sorted entries of a directory, without `.` and `..`.
    package static func names(in path: String) throws(SystemError) -> [String] {
        try names(closing: openDescriptor(path, O_RDONLY | O_DIRECTORY), path)
    }

    static func names(closing descriptor: Int32, _ path: String) throws(SystemError) -> [String] {
        guard let directory = unsafe fdopendir(descriptor) else {
            let error = SystemError("open", path)
            close(descriptor)
            throw error
        }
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
        /// Nil if their number is not limited, as on btrfs.
        package var freeInodes: UInt64?

        package var lacksInodes: Bool { freeInodes.map { $0 < 256 } ?? false }

        package init(freeBytes: UInt64, sizeBytes: UInt64, isMountedNoexec: Bool, freeInodes: UInt64? = nil) {
            self.freeInodes = freeInodes
            self.freeBytes = freeBytes
            self.sizeBytes = sizeBytes
            self.isMountedNoexec = isMountedNoexec
        }
    }

    package static func volume(of path: String) throws(SystemError) -> Volume {
        var status = statvfs()
        try withSafePath("statvfs", path) { safe throws(SystemError) in
            guard unsafe statvfs(safe, &status) == 0 else { throw SystemError("statvfs", path) }
        }
        let noexec: UInt = 8  // ST_NOEXEC
        return Volume(
            freeBytes: UInt64(status.f_bavail) * UInt64(status.f_frsize), sizeBytes: UInt64(status.f_blocks) * UInt64(status.f_frsize),
            isMountedNoexec: status.f_flag & noexec != 0, freeInodes: status.f_files == 0 ? nil : UInt64(status.f_favail))
    }

    package static func hasAccessControlList(_ path: String) throws(SystemError) -> Bool {
        try withSafePath("getxattr", path) { safe throws(SystemError) in
            if unsafe getxattr(safe, "system.posix_acl_access", nil, 0) >= 0 { return true }
            guard errno == ENODATA || errno == ENOTSUP else { throw SystemError("getxattr", path) }
            return false
        }
    }

    /// The magic number of the file system's type, as listed in statfs(2).
    package static func volumeType(of path: String) throws(SystemError) -> UInt32 {
        try withSafePath("statfs", path) { safe throws(SystemError) in
            let type = unsafe covey_file_system(safe)
            guard type != 0 else { throw SystemError("statfs", path) }
            return type
        }
    }

    package static func parent(of path: String) -> String {
        guard let slash = path.lastIndex(of: "/") else { return "." }
        return slash == path.startIndex ? "/" : String(path[..<slash])
    }

    /// Opens a file with `O_CLOEXEC`, for owners that do their own I/O on the descriptor and close it. Others use `DiskFile`.
    package static func openDescriptor(_ path: String, _ flags: Int32, mode: mode_t = 0o600) throws(SystemError) -> Int32 {
        if distrustsOtherUsers {
            let following = flags & (O_NOFOLLOW | O_EXCL) == 0
            let readOnly = flags & (O_WRONLY | O_RDWR | O_CREAT | O_TRUNC) == 0
            return try ResolvedPath("open", path, following: following, readOnly: readOnly).open(flags, mode: mode)
        }
        let descriptor = unsafe covey_open(path, flags, mode)
        guard descriptor >= 0 else { throw SystemError("open", path) }
        return descriptor
    }

    // MARK: Reading

    package struct Contents {
        package var bytes: [UInt8]
        /// The `st_mode` of the file that was read.
        package var mode: UInt32

        package init(bytes: [UInt8], mode: UInt32) { (self.bytes, self.mode) = (bytes, mode) }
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

    /// Opens an empty temporary file with a fixed name. An existing file there may be another user's, so it is not reused if they are
    /// distrusted.
    static func createTemporary(_ path: String, mode: UInt32 = 0o600) throws(SystemError) -> DiskFile {
        guard distrustsOtherUsers else { return try DiskFile(opening: path, O_WRONLY | O_CREAT | O_TRUNC, mode: mode) }
        try remove(path)
        return try DiskFile(opening: path, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode: mode)
    }

    /// Replaces a file atomically, with exactly this mode. The temporary name is random, so concurrent writers are safe. A power
    /// failure may bring back the old file until the caller has called `syncParent(of:)`.
    package static func write(_ bytes: [UInt8], to path: String, mode: UInt32) throws(SystemError) {
        let temporary = "\(path).\(Hexadecimal.encode((0..<4).map { _ in UInt8.random(in: 0...255) })).tmp"
        var file: DiskFile
        do throws(SystemError) { file = try DiskFile(opening: temporary, O_WRONLY | O_CREAT | O_EXCL, mode: mode) } catch {
            throw SystemError("create", temporary, code: error.code, detail: error.detail)
        }
        do throws(SystemError) {
            // The umask may have cleared bits of the mode.
            guard fchmod(file.descriptor, mode) == 0 else { throw SystemError("chmod", temporary) }
            try file.write(bytes, bytes.indices, at: 0)
            try file.sync()
            try file.close()
            try moveIntoPlace(temporary, path)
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
            var file = try createTemporary(temporary)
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
        var file = try createTemporary(path + ".new", mode: mode)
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
        if distrustsOtherUsers {
            return try ResolvedPath("rename", from).perform(to: ResolvedPath("rename", to)) { unsafe renameat($0, $1, $2, $3) }
        }
        guard unsafe Glibc.rename(from, to) == 0 else { throw SystemError("rename", from, code: errno) }
    }

    /// Like `rename`, but an error names the destination.
    static func moveIntoPlace(_ temporary: String, _ path: String) throws(SystemError) {
        do throws(SystemError) { try rename(temporary, to: path) } catch {
            throw SystemError("rename", path, code: error.code, detail: error.detail)
        }
    }

    // MARK: Links, modes and owners

    package static func makeSymbolicLink(_ path: String, to target: String) throws(SystemError) {
        try ResolvedPath("link", path).perform { unsafe symlinkat(target, $0, $1) }
    }

    package static func makeHardLink(_ path: String, to target: String) throws(SystemError) {
        try ResolvedPath("link", path).perform(to: ResolvedPath("link", target)) { unsafe linkat($2, $3, $0, $1, 0) }
    }

    package static func setMode(_ path: String, _ mode: UInt32) throws(SystemError) {
        func change(_ safe: String) throws(SystemError) { guard unsafe chmod(safe, mode) == 0 else { throw SystemError("chmod", path) } }
        guard distrustsOtherUsers else { return try change(path) }
        let entry = try ResolvedPath("chmod", path, following: true)
        let file = try entry.pin()
        try entry.requireSingleLink(file.status)
        try file.withProcPath(change)
    }

    /// Does not follow a final symbolic link.
    package static func setOwner(_ path: String, user: UInt32, group: UInt32) throws(SystemError) {
        let entry = try ResolvedPath("chown", path)
        try entry.setOwner(of: entry.pin(allowingLink: true), user: user, group: group)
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
        do throws(SystemError) { try ResolvedPath("mkdir", path).perform { unsafe mkdirat($0, $1, 0o700) } } catch {
            guard error.code == EEXIST, try isDirectory(path) else { throw error }
            return false
        }
        return true
    }

    /// Creates a directory and its missing parents, unless something exists at `path`. The umask applies to `mode`.
    package static func makeDirectories(_ path: String, mode: UInt32 = 0o700) throws(SystemError) {
        if isAccessible(path) { return }  // otherwise mkdir reports the error
        if let slash = path.lastIndex(of: "/"), slash > path.startIndex { try makeDirectories(String(path[..<slash]), mode: mode) }
        do throws(SystemError) { try ResolvedPath("mkdir", path).perform { unsafe mkdirat($0, $1, mode) } } catch {
            guard error.code == EEXIST else { throw error }
            if distrustsOtherUsers { _ = try exists(path) }  // throws if the entry is an untrusted link
        }
    }

    // MARK: Removing. All of these succeed if the path does not exist.

    package static func remove(_ path: String) throws(SystemError) {
        do throws(SystemError) { try ResolvedPath("remove", path).perform { unsafe unlinkat($0, $1, 0) } } catch {
            // A read-only file system reports EROFS even for a name that does not exist.
            guard error.code == ENOENT || error.code == EROFS && !mayExist(path) else { throw error }
        }
    }

    /// Removes a temporary file whose survival only costs space.
    package static func removeBestEffort(_ path: String) { bestEffort { try remove(path) } }

    /// Like `removeBestEffort`, for a large file that nobody reads any more. It blocks for longer, but does not stall the disk.
    package static func removeGradually(_ path: String) {
        var file: DiskFile?
        bestEffort { file = try DiskFile(opening: path, O_WRONLY) }
        removeBestEffort(path)
        bestEffort {
            // A crash must not bring the name back for a truncated file.
            try syncParent(of: path)
            try file?.freeGradually()
        }
    }

    /// Fails if the directory is not empty.
    package static func removeEmptyDirectory(_ path: String) throws(SystemError) {
        _ = try ifExists { () throws(SystemError) in try ResolvedPath("rmdir", path).perform { unsafe unlinkat($0, $1, AT_REMOVEDIR) } }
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
}
