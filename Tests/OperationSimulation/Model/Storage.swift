// A machine's files in memory. It promises what POSIX does: a change survives a power loss only if its file or directory was synced, or if
// the kernel has written it back since. A rename is atomic.

import Glibc
import Linux

final class Inode {
    enum Kind { case file, directory, link }

    let kind: Kind
    var bytes: [UInt8] = [] { didSet { parsed = nil } }
    var entries: [String: Inode] = [:]
    var mode: UInt32
    var owner: (user: UInt32, group: UInt32) = (0, 0)
    /// Changes with the contents.
    var stamp = 0
    var modified: Int64 = 0
    /// Set on the directory `member`, which takes the data along when it is renamed.
    var data: MemberDisk?
    var parsed: PEMFile?

    init(_ kind: Kind, mode: UInt32) { (self.kind, self.mode) = (kind, mode) }

    var tree: [Inode] { [self] + entries.values.flatMap(\.tree) }
}

final class Storage: Disk, @unchecked Sendable {
    private struct Unsynced {
        var inodes: [Inode]
        var time: UInt64
        var undo: () -> Void
    }

    private static let writebackNanoseconds: UInt64 = 30_000_000_000
    private static let stateDirectory = "/var/lib/covey-agent"

    private unowned let world: World
    private let root = Inode(.directory, mode: 0o755)
    private var unsynced: [Unsynced] = []
    private var resolved: [String: Result<Inode, SystemError>] = [:]
    /// Changes whenever a name does.
    private(set) var version = 0 { didSet { resolved.removeAll(keepingCapacity: true) } }

    var isStateDiskFull = false
    /// Paths that begin with one of these fail with EIO.
    var unreadable: [String] = []
    /// Called before a member's data gets another path, or none.
    var willMoveData: (MemberDisk, _ from: String, _ to: String?) -> Void = { _, _, _ in }

    init(_ world: World) { self.world = world }

    // MARK: Paths

    /// Ignores faults.
    func inode(_ path: String) -> Inode? { try? resolve(path) }

    private func resolve(_ path: String) throws(SystemError) -> Inode {
        if let known = resolved[path] { return try known.get() }
        let result = Result { () throws(SystemError) in try walk(path) }
        resolved[path] = result
        return try result.get()
    }

    private func walk(_ path: String) throws(SystemError) -> Inode {
        func components(_ bytes: some Collection<UInt8>) -> [String] {
            bytes.split(separator: UInt8(ascii: "/")).reversed().map { String(decoding: $0, as: UTF8.self) }
        }
        var (pending, trail) = (components(path.utf8), [root])
        while let name = pending.popLast() {
            guard let directory = trail.last, directory.kind == .directory else { throw SystemError("open", path, code: ENOTDIR) }
            if name == ".." {
                trail.removeLast()
                continue
            }
            guard let next = directory.entries[name] else { throw SystemError("open", path, code: ENOENT) }
            guard next.kind == .link else {
                trail.append(next)
                continue
            }
            if next.bytes.first == UInt8(ascii: "/") { trail = [root] }
            pending += components(next.bytes)
        }
        return trail[trail.count - 1]
    }

    private func checkAccess(_ path: String) throws(SystemError) {
        if unreadable.contains(where: { path.utf8.starts(with: $0.utf8) }) { throw SystemError("open", path, code: EIO) }
    }

    private func open(_ path: String) throws(SystemError) -> Inode {
        try checkAccess(path)
        return try resolve(path)
    }

    private func entry(_ path: String) throws(SystemError) -> (directory: Inode, name: String) {
        try checkAccess(path)
        guard let slash = path.utf8.lastIndex(of: UInt8(ascii: "/")) else { throw SystemError("open", path, code: ENOENT) }
        let directory = try resolve(String(path[..<slash]))
        guard directory.kind == .directory else { throw SystemError("open", path, code: ENOTDIR) }
        return (directory, String(path[path.utf8.index(after: slash)...]))
    }

    private func openWithoutFollowing(_ path: String) throws(SystemError) -> Inode {
        let (directory, name) = try entry(path)
        guard let inode = directory.entries[name] else { throw SystemError("open", path, code: ENOENT) }
        return inode
    }

    private func file(_ path: String) throws(SystemError) -> Inode {
        let inode = try open(path)
        guard inode.kind == .file else { throw SystemError("read", path, code: EISDIR) }
        return inode
    }

    // MARK: Reading

    func status(_ path: String, followingLinks: Bool) throws(SystemError) -> FileStatus {
        let inode = try followingLinks ? open(path) : openWithoutFollowing(path)
        var status = stat()
        status.st_mode = inode.mode | (inode.kind == .file ? S_IFREG : inode.kind == .link ? S_IFLNK : S_IFDIR)
        (status.st_uid, status.st_gid) = inode.owner
        (status.st_size, status.st_blocks) = (inode.bytes.count, inode.bytes.count / 512 + 1)
        (status.st_mtim.tv_sec, status.st_ctim.tv_nsec) = (Int(inode.modified), inode.stamp)
        return FileStatus(status)
    }

    func linkTarget(_ path: String) throws(SystemError) -> String {
        let inode = try FileSystem.ifExists { () throws(SystemError) in try openWithoutFollowing(path) }
        return inode.map { $0.kind == .link ? String(decoding: $0.bytes, as: UTF8.self) : "" } ?? ""
    }

    func names(in path: String) throws(SystemError) -> [String] {
        let inode = try open(path)
        guard inode.kind == .directory else { throw SystemError("open", path, code: ENOTDIR) }
        return inode.entries.keys.sorted()
    }

    func readWithMode(_ path: String, bytesMax: Int) throws(SystemError) -> FileSystem.Contents {
        let inode = try file(path)
        return FileSystem.Contents(bytes: inode.bytes, mode: inode.mode | S_IFREG)
    }

    func read(_ path: String, range: Range<Int>) throws(SystemError) -> [UInt8] {
        Array(try file(path).bytes.dropFirst(range.lowerBound).prefix(range.count))
    }
    func forEachChunk(of path: String, _ body: ([UInt8]) -> Void) throws(SystemError) { body(try file(path).bytes) }
    func isLocked(_ path: String) throws(SystemError) -> Bool { false }
    func volumeType(of path: String) throws(SystemError) -> UInt32 { 0xef53 }

    func withLock(_ path: String, _ body: () throws(SystemError) -> Void) throws(SystemError) {
        try apply(.append(path, []))
        try body()
    }

    func volume(of path: String) throws(SystemError) -> FileSystem.Volume {
        _ = try open(path)
        return FileSystem.Volume(freeBytes: isFull(path) ? 0 : 1 << 40, sizeBytes: 1 << 41, isMountedNoexec: false)
    }

    private func isFull(_ path: String) -> Bool { isStateDiskFull && path.hasPrefix(Self.stateDirectory) }

    // MARK: Changing

    func apply(_ change: FileChange) throws(SystemError) {
        switch change {
        case .replace(let path, let bytes, let mode): try create(path, .file, mode: mode, bytes, replacing: true)
        case .copy(let from, let path, let mode): try create(path, .file, mode: mode, try file(from).bytes, replacing: true)
        case .makeSymbolicLink(let path, let target): try create(path, .link, mode: 0o777, Array(target.utf8))
        case .makeDirectory(let path, let mode): if try !entryExists(path) { try create(path, .directory, mode: mode) }
        case .makeHardLink(let path, let target): setEntries([(try entry(path), try file(target))])
        case .append(let path, let bytes):
            if isFull(path) { throw SystemError("write", path, code: ENOSPC) }
            if try !exists(path) { try create(path, .file, mode: 0o600) }
            let inode = try file(path)
            // An append that a power loss interrupts may be torn.
            setBytes(of: inode, inode.bytes + bytes) { [world] old in old + bytes.prefix(world.dice.below(max(1, bytes.count))) }
        case .truncate(let path, let size): try setBytes(of: file(path), Array(file(path).bytes.prefix(size))) { $0 }
        case .rename(let from, let path): try move(from, to: path)
        case .remove(let path), .removeEmptyDirectory(let path), .removeTree(let path): try remove(path, change)
        case .setMode(let path, let mode):
            let inode = try open(path)
            note([inode]) { [old = inode.mode] in inode.mode = old }
            inode.mode = mode
        case .setOwner(let path, let user, let group):
            let inode = try openWithoutFollowing(path)
            note([inode]) { [old = inode.owner] in inode.owner = old }
            inode.owner = (user, group)
        case .sync(let path): sync(try open(path))
        }
    }

    func setOwnerRecursively(_ path: String, user: UInt32, group: UInt32) throws(SystemError) -> Bool {
        let foreign = try open(path).tree.filter { $0.owner != (user, group) }
        for inode in foreign { inode.owner = (user, group) }
        return !foreign.isEmpty
    }

    private func create(_ path: String, _ kind: Inode.Kind, mode: UInt32, _ bytes: [UInt8] = [], replacing: Bool = false)
        throws(SystemError)
    {
        let place = try entry(path)
        if isFull(path) { throw SystemError("create", path, code: ENOSPC) }
        if let old = place.directory.entries[place.name], !replacing || old.kind == .directory {
            throw SystemError("create", path, code: EEXIST)
        }
        let inode = Inode(kind, mode: mode)
        inode.bytes = bytes
        touch(inode)
        setEntries([(place, inode)])
    }

    private func move(_ from: String, to path: String) throws(SystemError) {
        let (inode, target) = (try openWithoutFollowing(from), try entry(path))
        if let old = target.directory.entries[target.name], !old.entries.isEmpty || (old.kind == .directory) != (inode.kind == .directory) {
            throw SystemError("rename", from, code: ENOTEMPTY)
        }
        if let data = inode.data { willMoveData(data, from, path) }
        setEntries([(try entry(from), nil), (target, inode)])
    }

    private func remove(_ path: String, _ change: FileChange) throws(SystemError) {
        guard let inode = try FileSystem.ifExists({ () throws(SystemError) in try openWithoutFollowing(path) }) else { return }
        switch change {
        case .remove where inode.kind == .directory: throw SystemError("remove", path, code: EISDIR)
        case .removeEmptyDirectory where !inode.entries.isEmpty: throw SystemError("rmdir", path, code: ENOTEMPTY)
        default: for data in inode.tree.compactMap(\.data) { willMoveData(data, path, nil) }
        }
        setEntries([(try entry(path), nil)])
    }

    private func touch(_ inode: Inode) { (inode.stamp, inode.modified) = (world.nextStamp(), world.wall / 1_000_000_000) }

    private func setBytes(of inode: Inode, _ bytes: [UInt8], afterLoss: @escaping ([UInt8]) -> [UInt8]) {
        note([inode]) { [old = inode.bytes] in inode.bytes = afterLoss(old) }
        inode.bytes = bytes
        touch(inode)
    }

    private func setEntries(_ changes: [(place: (directory: Inode, name: String), inode: Inode?)]) {
        let before = changes.map { ($0.place, $0.place.directory.entries[$0.place.name]) }
        note(changes.map(\.place.directory)) { for (place, inode) in before { place.directory.entries[place.name] = inode } }
        for (place, inode) in changes { place.directory.entries[place.name] = inode }
        version += 1
    }

    // MARK: Durability

    private func note(_ inodes: [Inode], undo: @escaping () -> Void) {
        writeBack()
        unsynced.append(Unsynced(inodes: inodes, time: world.scheduler.now, undo: undo))
    }

    private func writeBack() { unsynced.removeAll { $0.time + Self.writebackNanoseconds < world.scheduler.now } }

    /// A rename between two directories takes the earlier changes of both along.
    private func sync(_ inode: Inode) {
        var synced = [inode]
        for index in unsynced.indices.reversed() where unsynced[index].inodes.contains(where: { one in synced.contains { $0 === one } }) {
            synced += unsynced.remove(at: index).inodes
        }
    }

    func syncAll() { unsynced = [] }

    /// The newest of the unsynced changes are lost, and often all of them.
    func losePower() {
        writeBack()
        let kept = world.dice.oneIn(2) ? 0 : world.dice.below(unsynced.count + 1)
        if unsynced.count > kept { world.count("lost unsynced changes") }
        for change in unsynced.dropFirst(kept).reversed() { change.undo() }
        unsynced = []
        version += 1
    }

    /// Writes a file as another program would, with its directories.
    func put(_ bytes: some Sequence<UInt8>, at path: String, mode: UInt32 = 0o644) throws(SystemError) {
        try makeDirectories(FileSystem.parent(of: path), mode: 0o755)
        try write(Array(bytes), to: path, mode: mode)
    }

    /// Removes a tree as a fault does, whatever state the disk is in.
    func destroy(_ path: String) {
        inode(FileSystem.parent(of: path))?.entries[String(path.split(separator: "/").last ?? "")] = nil
        unsynced = []
        version += 1
    }
}

/// The files as one process sees them. `willAccess` may fail a call, or end the process before it.
struct ProcessDisk: Disk, @unchecked Sendable {
    let storage: Storage
    let willAccess: (_ isChange: Bool) throws(SystemError) -> Void

    private var reading: Storage {
        get throws(SystemError) {
            try willAccess(false)
            return storage
        }
    }

    func status(_ path: String, followingLinks: Bool) throws(SystemError) -> FileStatus {
        try reading.status(path, followingLinks: followingLinks)
    }

    func readWithMode(_ path: String, bytesMax: Int) throws(SystemError) -> FileSystem.Contents {
        try reading.readWithMode(path, bytesMax: bytesMax)
    }

    func linkTarget(_ path: String) throws(SystemError) -> String { try reading.linkTarget(path) }
    func names(in path: String) throws(SystemError) -> [String] { try reading.names(in: path) }
    func read(_ path: String, range: Range<Int>) throws(SystemError) -> [UInt8] { try reading.read(path, range: range) }
    func forEachChunk(of path: String, _ body: ([UInt8]) -> Void) throws(SystemError) { try reading.forEachChunk(of: path, body) }
    func isLocked(_ path: String) throws(SystemError) -> Bool { try reading.isLocked(path) }
    func withLock(_ path: String, _ body: () throws(SystemError) -> Void) throws(SystemError) { try reading.withLock(path, body) }
    func volume(of path: String) throws(SystemError) -> FileSystem.Volume { try reading.volume(of: path) }
    func volumeType(of path: String) throws(SystemError) -> UInt32 { try reading.volumeType(of: path) }

    func apply(_ change: FileChange) throws(SystemError) {
        try willAccess(true)
        try storage.apply(change)
    }

    func setOwnerRecursively(_ path: String, user: UInt32, group: UInt32) throws(SystemError) -> Bool {
        try willAccess(true)
        return try storage.setOwnerRecursively(path, user: user, group: group)
    }
}
