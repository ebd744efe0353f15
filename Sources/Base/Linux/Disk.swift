// Files behind an interface, for code that the simulator runs (ADR 47). A conforming type has only primitive changes. The operations that
// everybody uses are written once on top of them, and are durable when they return.
//
// As with `FileSystem`, an error never means "absent".

import Glibc

/// A change that a power failure may undo until it has been synced.
package enum FileChange: Sendable {
    /// Atomically replaces the file with one whose contents are already durable. Only its name needs a sync.
    case replace(String, with: [UInt8], mode: UInt32)
    /// Like `replace`, with the contents of another file.
    case copy(String, to: String, mode: UInt32)
    /// Creates a private file if there is none.
    case append(String, [UInt8])
    case truncate(String, to: Int)
    case rename(String, to: String)
    case makeSymbolicLink(String, to: String)
    case makeHardLink(String, to: String)
    /// Succeeds if the path exists.
    case makeDirectory(String, mode: UInt32)
    /// The removals succeed if the path does not exist.
    case remove(String)
    case removeEmptyDirectory(String)
    case removeTree(String)
    case setMode(String, UInt32)
    case setOwner(String, user: UInt32, group: UInt32)
    /// Makes a file's contents and attributes durable, or a directory's entries.
    case sync(String)
}

/// `FileSystem` documents the functions of the same names.
package protocol Disk: Sendable {
    func status(_ path: String, followingLinks: Bool) throws(SystemError) -> FileStatus
    func linkTarget(_ path: String) throws(SystemError) -> String
    func names(in path: String) throws(SystemError) -> [String]
    func readWithMode(_ path: String, bytesMax: Int) throws(SystemError) -> FileSystem.Contents
    /// The result is shorter if the file ends within the range.
    func read(_ path: String, range: Range<Int>) throws(SystemError) -> [UInt8]
    func forEachChunk(of path: String, _ body: ([UInt8]) -> Void) throws(SystemError)
    /// Whether a process holds an exclusive `flock` on the file.
    func isLocked(_ path: String) throws(SystemError) -> Bool
    /// Holds an exclusive `flock` on the file, which is created if necessary, while `body` runs.
    func withLock(_ path: String, _ body: () throws(SystemError) -> Void) throws(SystemError)
    func volume(of path: String) throws(SystemError) -> FileSystem.Volume
    func volumeType(of path: String) throws(SystemError) -> UInt32
    func apply(_ change: FileChange) throws(SystemError)
    /// It syncs nothing, because a tree may be large. Returns whether anything changed.
    @discardableResult func setOwnerRecursively(_ path: String, user: UInt32, group: UInt32) throws(SystemError) -> Bool
}

// MARK: Reading

extension Disk {
    package func status(_ path: String) throws(SystemError) -> FileStatus { try status(path, followingLinks: true) }

    package func statusIfExists(_ path: String, followingLinks: Bool = true) throws(SystemError) -> FileStatus? {
        do throws(SystemError) { return try status(path, followingLinks: followingLinks) } catch {
            guard error.code == ENOENT || error.code == ENOTDIR else { throw error }
            return nil
        }
    }

    package func exists(_ path: String) throws(SystemError) -> Bool { try statusIfExists(path) != nil }
    package func entryExists(_ path: String) throws(SystemError) -> Bool { try statusIfExists(path, followingLinks: false) != nil }
    package func isDirectory(_ path: String) throws(SystemError) -> Bool { try statusIfExists(path)?.isDirectory == true }
    package func mayExist(_ path: String) -> Bool { bestEffort { try exists(path) } ?? true }
    package func isAccessible(_ path: String) -> Bool { bestEffort { try exists(path) } ?? false }

    package func namesIfExists(in path: String) throws(SystemError) -> [String] {
        try FileSystem.ifExists { () throws(SystemError) in try names(in: path) } ?? []
    }

    package func readWithMode(_ path: String) throws(SystemError) -> FileSystem.Contents {
        try readWithMode(path, bytesMax: FileSystem.defaultBytesMax)
    }

    package func read(_ path: String, bytesMax: Int = FileSystem.defaultBytesMax) throws(SystemError) -> [UInt8] {
        try readWithMode(path, bytesMax: bytesMax).bytes
    }

    package func readIfExists(_ path: String) throws(SystemError) -> [UInt8]? {
        try FileSystem.ifExists { () throws(SystemError) in try read(path) }
    }

    /// Nil if the path cannot be read, or if its file system reports no size.
    package func space(at path: String) -> FileSystem.Volume? {
        bestEffort { try volume(of: path) }.flatMap { $0.sizeBytes > 0 ? $0 : nil }
    }
}

// MARK: Durable changes

extension Disk {
    private func apply(_ change: FileChange, toEntry path: String) throws(SystemError) {
        try apply(change)
        try apply(.sync(FileSystem.parent(of: path)))
    }

    /// Replaces a file atomically, with exactly this mode.
    package func write(_ bytes: [UInt8], to path: String, mode: UInt32) throws(SystemError) {
        try apply(.replace(path, with: bytes, mode: mode), toEntry: path)
    }

    package func copy(_ from: String, to path: String, mode: UInt32) throws(SystemError) {
        try apply(.copy(from, to: path, mode: mode), toEntry: path)
    }

    /// Appends to a log whose first `length` bytes count. Anything after them is the torn end of an append that failed, and is cut off.
    package func append(_ bytes: [UInt8], to path: String, after length: Int) throws(SystemError) {
        if try statusIfExists(path)?.size ?? 0 > length { try apply(.truncate(path, to: length)) }
        try apply(.append(path, bytes))
        try apply(.sync(path))
        if length == 0 { try apply(.sync(FileSystem.parent(of: path))) }
    }

    /// The destination is synced first, so that a power failure cannot take both names.
    package func rename(_ from: String, to path: String) throws(SystemError) {
        try apply(.rename(from, to: path), toEntry: path)
        if case let source = FileSystem.parent(of: from), source != FileSystem.parent(of: path) { try apply(.sync(source)) }
    }

    /// Creates the link, or replaces it atomically.
    package func pointLink(_ path: String, to target: String) throws(SystemError) {
        try apply(.remove(path + ".new"))
        try apply(.makeSymbolicLink(path + ".new", to: target))
        try rename(path + ".new", to: path)
    }

    package func makeHardLink(_ path: String, to target: String) throws(SystemError) {
        try apply(.makeHardLink(path, to: target), toEntry: path)
    }

    /// Creates a directory and its missing parents, unless something exists at `path`. The umask applies to `mode`.
    package func makeDirectories(_ path: String, mode: UInt32 = 0o700) throws(SystemError) {
        if isAccessible(path) { return }  // otherwise creating it reports the error
        if let slash = path.lastIndex(of: "/"), slash > path.startIndex { try makeDirectories(String(path[..<slash]), mode: mode) }
        try apply(.makeDirectory(path, mode: mode), toEntry: path)
    }

    package func remove(_ path: String) throws(SystemError) { if try entryExists(path) { try apply(.remove(path), toEntry: path) } }

    package func removeTree(_ path: String) throws(SystemError) { if try entryExists(path) { try apply(.removeTree(path), toEntry: path) } }

    package func removeEmptyDirectory(_ path: String) throws(SystemError) {
        if try entryExists(path) { try apply(.removeEmptyDirectory(path), toEntry: path) }
    }

    package func setMode(_ path: String, _ mode: UInt32) throws(SystemError) {
        try apply(.setMode(path, mode))
        try apply(.sync(path))
    }

    package func setOwner(_ path: String, user: UInt32, group: UInt32) throws(SystemError) {
        try apply(.setOwner(path, user: user, group: group))
        try apply(.sync(path))
    }
}

/// The files of this machine.
package struct LinuxDisk: Disk {
    package init() {}

    package func status(_ path: String, followingLinks: Bool) throws(SystemError) -> FileStatus {
        try FileSystem.status(path, followingLinks: followingLinks)
    }

    package func linkTarget(_ path: String) throws(SystemError) -> String { try FileSystem.linkTarget(path) }
    package func names(in path: String) throws(SystemError) -> [String] { try FileSystem.names(in: path) }
    package func volume(of path: String) throws(SystemError) -> FileSystem.Volume { try FileSystem.volume(of: path) }
    package func volumeType(of path: String) throws(SystemError) -> UInt32 { try FileSystem.volumeType(of: path) }
    package func isLocked(_ path: String) throws(SystemError) -> Bool { try DiskFile(opening: path, O_RDONLY).isLocked() }

    package func readWithMode(_ path: String, bytesMax: Int) throws(SystemError) -> FileSystem.Contents {
        try FileSystem.readWithMode(path, bytesMax: bytesMax)
    }

    package func read(_ path: String, range: Range<Int>) throws(SystemError) -> [UInt8] {
        try DiskFile(opening: path, O_RDONLY).readAvailable(range)
    }

    package func forEachChunk(of path: String, _ body: ([UInt8]) -> Void) throws(SystemError) {
        let file = try DiskFile(opening: path, O_RDONLY)
        while let chunk = try file.readChunk(bytesMax: 1 << 20) { body(chunk) }
    }

    package func withLock(_ path: String, _ body: () throws(SystemError) -> Void) throws(SystemError) {
        let descriptor = try FileSystem.openDescriptor(path, O_WRONLY | O_CREAT)
        defer { unlockAndClose(descriptor) }
        guard flock(descriptor, LOCK_EX) == 0 else { throw SystemError("lock", path) }
        try body()
    }

    package func setOwnerRecursively(_ path: String, user: UInt32, group: UInt32) throws(SystemError) -> Bool {
        try FileSystem.setOwnerRecursively(path, user: user, group: group)
    }

    package func apply(_ change: FileChange) throws(SystemError) {
        switch change {
        case .replace(let path, let bytes, let mode): try FileSystem.write(bytes, to: path, mode: mode)
        case .copy(let from, let path, let mode): try FileSystem.copy(from, to: path, mode: mode)
        case .append(let path, let bytes): try DiskFile(opening: path, O_WRONLY | O_CREAT | O_APPEND).append(bytes)
        case .truncate(let path, let size): try DiskFile(opening: path, O_WRONLY).truncate(to: size)
        case .rename(let from, let path): try FileSystem.rename(from, to: path)
        case .makeSymbolicLink(let path, let target): try FileSystem.makeSymbolicLink(path, to: target)
        case .makeHardLink(let path, let target): try FileSystem.makeHardLink(path, to: target)
        case .makeDirectory(let path, let mode): try FileSystem.makeDirectories(path, mode: mode)
        case .remove(let path): try FileSystem.remove(path)
        case .removeEmptyDirectory(let path): try FileSystem.removeEmptyDirectory(path)
        case .removeTree(let path): try FileSystem.removeTree(path)
        case .setMode(let path, let mode): try FileSystem.setMode(path, mode)
        case .setOwner(let path, let user, let group): try FileSystem.setOwner(path, user: user, group: group)
        case .sync(let path): try FileSystem.syncFile(path)
        }
    }
}
