// File operations on paths. Failures are thrown as `SystemError`, with the call and the path. See `DiskFile` for open files, and
// `NewFile` for contents that do not fit in memory.

import Glibc
import Primitives

package enum FileSystem {
    // MARK: Inspecting

    /// Follows symbolic links. Also false if the path cannot be checked, for example without search permission.
    package static func exists(_ path: String) -> Bool { unsafe access(path, F_OK) == 0 }

    /// Like `exists`, but does not follow a final symbolic link, so a dangling link counts.
    package static func entryExists(_ path: String) -> Bool {
        var status = stat()
        return unsafe lstat(path, &status) == 0
    }

    package static func isDirectory(_ path: String) -> Bool {
        var status = stat()
        return unsafe stat(path, &status) == 0 && status.st_mode & S_IFMT == S_IFDIR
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

    /// Like `names(in:)`, but a missing or unreadable directory counts as empty. Do not use it to prove that a file is absent.
    package static func namesIfReadable(in path: String) -> [String] { (try? names(in: path)) ?? [] }

    package static func parent(of path: String) -> String {
        guard let slash = path.lastIndex(of: "/") else { return "." }
        return slash == path.startIndex ? "/" : String(path[..<slash])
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
            unsafe unlink(temporary)  // best effort: the first error is the one to report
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
            unsafe unlink(temporary)  // best effort: the first error is the one to report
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

    /// Copies a file atomically and durably. The copy has mode 600.
    package static func copy(_ from: String, to: String) throws(SystemError) {
        let source = try DiskFile(opening: from, O_RDONLY)
        var target = try NewFile(to, temporaryPath: to + ".tmp")
        while let chunk = try source.readChunk(bytesMax: 1 << 20) { try target.append(chunk) }
        try target.finish()
    }

    package static func rename(_ from: String, to: String, _ failpoint: Failpoint? = nil) throws(SystemError) {
        if case .fail(let errno) = failpoint?.hit() ?? .proceed { throw SystemError("rename", from, code: errno) }
        guard unsafe Glibc.rename(from, to) == 0 else { throw SystemError("rename", from, code: errno) }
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
        guard code == EEXIST, isDirectory(path) else { throw SystemError("mkdir", path, code: code) }
        return false
    }

    /// Creates a directory and its missing parents, unless something exists at `path`. The umask applies to `mode`.
    package static func makeDirectories(_ path: String, mode: UInt32 = 0o700) throws(SystemError) {
        if exists(path) { return }
        if let slash = path.lastIndex(of: "/"), slash > path.startIndex { try makeDirectories(String(path[..<slash]), mode: mode) }
        guard unsafe mkdir(path, mode) == 0 || errno == EEXIST else { throw SystemError("mkdir", path) }
    }

    // MARK: Removing. All of these succeed if the path does not exist.

    package static func remove(_ path: String) throws(SystemError) {
        guard unsafe unlink(path) == 0 || errno == ENOENT else { throw SystemError("remove", path) }
    }

    /// Removes a file and syncs its directory.
    package static func removeDurably(_ path: String) throws(SystemError) {
        try remove(path)
        if exists(parent(of: path)) { try syncParent(of: path) }
    }

    /// Removes a directory and the files in it. Fails if it has a subdirectory.
    package static func removeFlatDirectory(_ path: String) throws(SystemError) {
        guard entryExists(path) else { return }
        for name in try names(in: path) { try remove(path + "/" + name) }
        guard unsafe rmdir(path) == 0 else { throw SystemError("rmdir", path) }
    }

    /// Removes a file, or a directory recursively. Symbolic links are removed, not followed.
    package static func removeTree(_ path: String) throws(SystemError) {
        var status = stat()
        guard unsafe lstat(path, &status) == 0 else {
            if errno == ENOENT || errno == ENOTDIR { return }
            throw SystemError("stat", path)
        }
        guard status.st_mode & S_IFMT == S_IFDIR else { return try remove(path) }
        for name in try names(in: path) { try removeTree(path + "/" + name) }
        guard unsafe rmdir(path) == 0 || errno == ENOENT else { throw SystemError("rmdir", path) }
    }
}
