// The layout of a member's data directory, and its lock.
//
//   DATA/member/wal/*.wal      the log            DATA/member/store/       the store (LMDB)
//   DATA/member/snap/*.snap    raft snapshots     DATA/member/covey.json   the format
//   DATA/member/peer-watermarks  the ack watermarks of peers; DATA/member/fenced exists while the member is fenced
//   DATA/member/damaged        the damage found in the store; DATA/member/crash-marker exists during the first minute of each start
//
// Only one process at a time can use a directory; it holds a lock on DATA/member/lock. A directory written by etcd (it has snap/db
// and no covey.json) is refused, unless --import-etcd-data converts it.

import Advice
import Formats
import Glibc
import Linux
import Primitives

import struct Synchronization.Atomic

package enum DataDirectoryError: Error, Equatable, Sendable, CustomStringConvertible {
    case disk(SystemError)
    case inUse(String)
    case writtenByEtcd(String)
    /// The directory's format is newer than this release supports. `by` is the Covey version that raised it.
    case newerFormat(String, found: Int, known: Int, by: String)
    case notRaised(String, from: Int, to: Int, newest: Int)
    case unreadableFormat(String)

    package var description: String {
        switch self {
        case .disk(let error): "\(error)"
        case .inUse(let path):
            "another etcd process is using \"\(path)\" and holds the file lock. Stop it, or choose another data directory."
        case .writtenByEtcd(let path):
            "\(path) was written by etcd, and nothing was changed. To continue as the same member, start with --import-etcd-data: "
                + "a copy of etcd's data is kept. To convert into a new directory instead: "
                + "\(Remedy.offline(.importIntoNewDirectory, directory: path))"
        case .newerFormat(let path, let found, let known, let program):
            "\(path) has format \(found), and this release supports formats up to \(known). Start it with covey "
                + (program.isEmpty ? "of a newer release" : "\(program) or newer")
                + ". An upgrade can be undone until \(Remedy.finalize), which raises the format; "
                + "after that an older release can only start "
                + "from a backup, or as a new member"
        case .notRaised(let path, let from, let to, let newest):
            "\(path) has format \(from), which cannot be changed to \(to): a format is never lowered, and the newest this release "
                + "writes is \(newest)"
        case .unreadableFormat(let path):
            "\(path) does not contain a valid data directory format. Restore it from a backup, or replace the member."
        }
    }
}

package struct DataDirectory: Sendable {
    /// The format of a new data directory. An existing one keeps its format, so that an upgrade can be rolled back, until `covey release
    /// finalize`
    /// raises it.
    package static let newestFormat = DataFormat.newest.rawValue

    package let root: String
    /// The newest format that this release supports. Tests use higher ones.
    package let newest: Int
    /// The directory of the log, which may be on another disk.
    package let wal: String

    package init(_ root: String, wal: String? = nil, newest: Int = DataDirectory.newestFormat) {
        self.newest = newest
        let root = root.count > 1 && root.hasSuffix("/") ? String(root.dropLast()) : root
        self.root = root
        self.wal = wal ?? root + "/member/wal"
    }

    package var member: String { root + "/member" }
    package var snap: SnapDirectory { SnapDirectory(member + "/snap") }
    package var store: String { member + "/store" }
    /// A complete store that arrived with a snapshot and has not replaced the current one yet.
    package var receivedStore: String { store + ".received" }
    package var formatFile: String { member + "/covey.json" }
    /// The file that records the newest vote and entry that each other member has acknowledged (see `AckWatermark`).
    package var peerWatermarksFile: String { member + "/peer-watermarks" }
    /// Exists while this member is fenced (it neither votes nor campaigns), because it has lost state that it had acknowledged.
    package var fencingFile: String { member + "/fenced" }
    package var lockFile: String { member + "/lock" }
    /// The file that describes store damage that has been found but not repaired yet.
    package var damageFile: String { member + "/damaged" }
    /// A marker file that exists during the first minute after each start. If it is found at startup, store damage may have crashed the
    /// previous process.
    package var startupMarkerFile: String { member + "/crash-marker" }

    /// True when a member has used this directory before.
    package var isUsed: Bool { FileSystem.mayExist(wal) || FileSystem.mayExist(store) || FileSystem.mayExist(snap.path + "/db") }

    /// Creates missing directories with access for this user only, takes the lock, and checks the format. Keep the returned lock.
    package func prepare() throws(DataDirectoryError) -> DirectoryLock {
        try onDisk { () throws(SystemError) in
            try makeParents(of: root)
            try FileSystem.makeDirectory(root)
            try FileSystem.makeDirectory(member)
        }
        let lock = try DirectoryLock(lockFile)
        try checkFormat()
        try onDisk { () throws(SystemError) in
            try FileSystem.makeDirectory(snap.path)
            try FileSystem.syncDirectory(member)
            try FileSystem.syncDirectory(root)
        }
        return lock
    }

    /// Durably writes covey.json, which marks the directory as Covey's.
    package func claim(as format: DataFormat = .newest) throws(SystemError) {
        try FileSystem.replace(formatFile, with: Array("{\"format\":\(format.rawValue)}\n".utf8))
    }

    /// Removes the temporary files of snapshot transfers that a crash interrupted. Call this only if the store is at least as new as the
    /// WAL's latest snapshot; otherwise those files are still needed.
    package func removeLeftovers() throws(SystemError) {
        for name in try FileSystem.names(in: snap.path) where name.hasPrefix("tmp") || name.hasSuffix(".snap.db") {
            try FileSystem.remove(snap.path + "/" + name)
        }
        for name in try FileSystem.names(in: member) where name.hasPrefix("store.incoming-") || name == "store.received" {
            try FileSystem.removeFlatDirectory(member + "/" + name)
        }
    }

    /// Evicts the files from the page cache after an unclean shutdown, so that they are read from the disk itself (adr/0010). Returns the
    /// files that could not be evicted; none on an in-memory file system.
    package func evictPageCache() throws(SystemError) -> [String] {
        var kept: [String] = []
        for directory in [wal, snap.path, store, receivedStore] where try FileSystem.isDirectory(directory) {
            for name in try FileSystem.names(in: directory) where try !FileSystem.isDirectory(directory + "/" + name) {
                let path = directory + "/" + name
                do throws(SystemError) {
                    if try PageCache.evict(path) > 0 { kept.append(path) }
                } catch { throw SystemError(error.call, path, code: error.code) }
            }
        }
        return kept
    }

    /// The warning for a directory that other users can read; nil when they cannot.
    package var permissionWarning: String? {
        // Opening the directory has already reported any error.
        guard let status = bestEffort({ try FileSystem.status(root) }), status.mode & 0o077 != 0 else { return nil }
        let mode = String(status.mode & 0o777, radix: 8)
        return "directory \"\(root)\" exists, but its permission is \(mode). The recommended permission is 700 "
            + "to prevent possible unprivileged access to the data"
    }

    // MARK: The format

    private func checkFormat() throws(DataDirectoryError) {
        guard try onDisk({ () throws(SystemError) in try FileSystem.entryExists(formatFile) }) else {
            if try onDisk({ () throws(SystemError) in try FileSystem.entryExists(snap.path + "/db") }) { throw .writtenByEtcd(root) }
            return try onDisk { () throws(SystemError) in try claim() }
        }
        let (found, program) = try readFormat()
        guard found <= newest else { throw .newerFormat(formatFile, found: found, known: newest, by: program) }
    }

    /// The format in which the store may be written.
    package func storeFormat() throws(DataDirectoryError) -> DataFormat {
        let (found, program) = try readFormat()
        guard let format = DataFormat(rawValue: found) else { throw .newerFormat(formatFile, found: found, known: newest, by: program) }
        return format
    }

    /// The directory's format version, read from covey.json.
    package func format() throws(DataDirectoryError) -> Int { try readFormat().format }

    /// Raises the directory's format version, after which older releases refuse to open it. `program` is the Covey version that their error
    /// message will recommend.
    package func raiseFormat(to wanted: Int, by program: String) throws(DataDirectoryError) {
        let found = try readFormat().format
        if found == wanted { return }
        guard found < wanted, wanted <= newest else { throw .notRaised(formatFile, from: found, to: wanted, newest: newest) }
        try writeFormat(wanted, by: program)
    }

    private func writeFormat(_ format: Int, by program: String) throws(DataDirectoryError) {
        let by = program.isEmpty ? "" : ",\"program\":\"\(program)\""
        try onDisk { () throws(SystemError) in try FileSystem.replace(formatFile, with: Array("{\"format\":\(format)\(by)}\n".utf8)) }
    }

    private func readFormat() throws(DataDirectoryError) -> (format: Int, program: String) {
        let text = String(decoding: try onDisk { () throws(SystemError) in try FileSystem.read(formatFile) }, as: UTF8.self)
        func value(_ name: String) -> Substring? {
            let parts = text.split(separator: "\"\(name)\":", maxSplits: 1, omittingEmptySubsequences: false)
            return parts.count == 2 ? parts[1].drop { $0 == " " || $0 == "\"" }.prefix { !" ,}\"\n".contains($0) } : nil
        }
        guard let format = value("format").flatMap({ Int($0) }), format > 0 else { throw .unreadableFormat(formatFile) }
        return (format, value("program").map(String.init) ?? "")
    }

    private func onDisk<Result>(_ body: () throws(SystemError) -> Result) throws(DataDirectoryError) -> Result {
        do { return try body() } catch { throw .disk(error) }
    }

    private func makeParents(of path: String) throws(SystemError) {
        let parent = FileSystem.parent(of: path)
        guard parent != path, parent != ".", try !FileSystem.entryExists(parent) else { return }
        try makeParents(of: parent)
        try FileSystem.makeDirectory(parent)
    }
}

/// An exclusive `flock` on a data directory; the kernel releases it however the process ends. The lock file also records whether the last
/// holder shut down cleanly. Acquiring the lock clears that marker.
package final class DirectoryLock: Sendable {
    private let descriptor: Int32
    /// True if the last process synced everything and the machine was not rebooted since. The page cache then matches the disk.
    package let wasShutDownCleanly: Bool
    private let isCacheEvicted = Atomic<Bool>(false)

    /// Whether the page cache may hold data that the disk does not have.
    package var mayHaveStaleCache: Bool { !wasShutDownCleanly && !isCacheEvicted.load(ordering: .relaxed) }

    /// Called when this process has evicted all files from the page cache. Whatever is cached afterwards came from the disk.
    package func notePageCacheEvicted() { isCacheEvicted.store(true, ordering: .relaxed) }

    package init(_ path: String) throws(DataDirectoryError) {
        do throws(SystemError) { descriptor = try FileSystem.openDescriptor(path, O_RDWR | O_CREAT) } catch { throw .disk(error) }
        guard flock(descriptor, LOCK_EX | LOCK_NB) == 0 else {
            let code = errno
            close(descriptor)
            if code == EWOULDBLOCK { throw .inUse(path) }
            throw .disk(SystemError("flock", path, code: code))
        }
        var text = [UInt8](repeating: 0, count: 256)
        let count = unsafe pread(descriptor, &text, text.count, 0)
        wasShutDownCleanly = count > 0 && text.prefix(count).elementsEqual(DirectoryLock.cleanShutdownMarker(descriptor))
        guard count == 0 || ftruncate(descriptor, 0) == 0 else {
            let code = errno
            close(descriptor)
            throw .disk(SystemError("truncate", path, code: code))
        }
    }

    deinit { unlockAndClose(descriptor) }

    /// Records a clean shutdown; call it after syncing everything. If the record is lost, the next process rereads the disk, which does no
    /// harm.
    package func recordCleanShutdown() {
        let note = DirectoryLock.cleanShutdownMarker(descriptor)
        _ = unsafe pwrite(descriptor, note, note.count, 0)
    }

    /// The content of the clean-shutdown marker: the boot ID and the lock file's inode. It is thus invalid after a reboot, or in a copy of
    /// the directory.
    private static func cleanShutdownMarker(_ descriptor: Int32) -> [UInt8] {
        var status = stat()
        guard unsafe fstat(descriptor, &status) == 0 else { return [] }
        let boot = CurrentProcess.text("/proc/sys/kernel/random/boot_id").prefix { $0 != "\n" }
        return boot.isEmpty ? [] : Array("synced \(boot) \(status.st_dev) \(status.st_ino)\n".utf8)
    }
}
