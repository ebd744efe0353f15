// Converts a data directory in place, from etcd's format to Covey's or back. The WAL stays where it is, because both use the same format.
// The new store is built beside the old one, and a full copy of the old directory is kept in `DATA/member.etcd` (or `member.covey`).
//
//     DATA/member/covey.json    the marker: if it exists, the directory is Covey's, otherwise etcd's
//     DATA/member.etcd.part     the saved copy during the conversion; created first and renamed last
//
// The marker file covey.json is changed last, when everything else is durable. After a crash at any point, either etcd or Covey can start
// from the directory, and `recover` completes or rolls back the interrupted conversion.
//
// A rollback deletes no database that somebody else may have written: an import does not begin beside a store, and etcd's database stays.

import EtcdToolSupport
import Formats
import Glibc
import Linux
import Primitives
import WAL

final class InPlaceConversion {
    enum Direction: CaseIterable {
        case fromEtcd, toEtcd

        /// The name under which the previous directory is kept.
        var keptName: String { self == .fromEtcd ? "member.etcd" : "member.covey" }
    }

    private let data: DataDirectory
    private let direction: Direction
    private let lock: DirectoryLock
    /// The locked database of an etcd that was started without an export.
    private var strayDatabase: BoltFile?
    /// Whether the new files may still be deleted, because nothing depends on them yet.
    private var canRollBack = true

    /// `lock` is the directory's lock. It excludes other Covey servers and tools for as long as this object exists.
    init(_ data: DataDirectory, _ way: Direction, lock: DirectoryLock) throws(ToolError) {
        self.data = data
        self.direction = way
        self.lock = lock
        // Until the checks have passed, there is nothing to roll back.
        canRollBack = false
        try InPlaceConversion.recover(data)
        switch way {
        case .toEtcd: strayDatabase = try EtcdDataDirectory.lockedIfPresent(data.root)
        case .fromEtcd:
            guard try !GoFileErrors.entryExists(data.store) else {
                throw ToolError(
                    .error, "\(data.member) has both etcd's database and Covey's store, but no covey.json; nothing was changed",
                    advice: "If Covey has the current data, put covey.json back. If etcd has, move \(data.store) out of the directory.")
            }
        }
        canRollBack = true
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            try FileSystem.makeDirectory(InPlaceConversion.part(data, way))
            try FileSystem.syncDirectory(data.root)
        }
    }

    /// Rolls the conversion back unless `finish` was called.
    deinit {
        guard canRollBack else { return }
        // The original error was already reported. Anything that cannot be deleted now is deleted by the next attempt.
        try? InPlaceConversion.rollBack(data, direction)
        if direction == .fromEtcd { FileSystem.removeBestEffort(data.lockFile) }
    }

    /// Saves a copy of the old directory. The database, which is about to leave it, is hard-linked, which takes no time and no space.
    func saveOriginal() throws(ToolError) {
        let kept = InPlaceConversion.part(data, direction)
        let wal = kept + "/wal"
        try InPlaceConversion.keepFiles(data.snap.path, kept + "/snap", linking: "db") { !$0.hasPrefix("tmp") && !$0.hasSuffix(".tmp") }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(wal) }
        for name in try InPlaceConversion.names(data.wal) where WALSegmentName(name) != nil {
            // A killed server may have left this segment unsynced. Sync it now, because the new store will depend on its entries.
            try GoFileErrors.sync(data.wal + "/" + name)
            try GoFileErrors.copy(data.wal + "/" + name, to: wal + "/" + name)
        }
        if direction == .toEtcd {
            try InPlaceConversion.keepFiles(data.store, kept + "/store", linking: "data.mdb") { $0 == "data.mdb" }
            for file in [data.formatFile, data.peerWatermarksFile] where try GoFileErrors.entryExists(file) {
                try GoFileErrors.copy(file, to: kept + file.dropFirst(data.member.count))
            }
        }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            try FileSystem.syncDirectory(wal)
            try FileSystem.syncDirectory(kept)
        }
        try InPlaceConversion.hitFailpoint(.snapshotKept)
    }

    /// Switches to the new files, which must all be synced. Returns the path of the previous ones. `format` is that of an imported store.
    func finish(as format: DataFormat = .newest) throws(ToolError) -> String {
        // From here on, `deinit` must not roll back: only the marker file covey.json shows whether the switch has happened.
        canRollBack = false
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            switch direction {
            case .fromEtcd: try data.claim(as: format)
            case .toEtcd:
                try FileSystem.remove(data.formatFile)
                try FileSystem.syncDirectory(data.member)
            }
        }
        try InPlaceConversion.hitFailpoint(.snapshotMarked)
        let kept = try InPlaceConversion.cleanUp(data, direction)
        if direction == .toEtcd { try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.remove(data.lockFile) } }
        return kept
    }

    // MARK: Crash recovery

    static func hasLeftovers(_ data: DataDirectory) throws(ToolError) -> Bool {
        for way in Direction.allCases where try GoFileErrors.entryExists(part(data, way)) { return true }
        return false
    }

    /// Completes an interrupted conversion if the marker file was already switched, and rolls it back otherwise. The directory must be
    /// locked.
    static func recover(_ data: DataDirectory) throws(ToolError) {
        for way in Direction.allCases where try GoFileErrors.entryExists(part(data, way)) {
            // Sync first, because a killed process may have created or removed the marker file covey.json without syncing the directory.
            try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.syncDirectory(data.member) }
            if try GoFileErrors.entryExists(data.formatFile) == (way == .fromEtcd) {
                _ = try cleanUp(data, way)
            } else {
                try rollBack(data, way)
            }
        }
    }

    /// Removes the files that the new format does not use, and gives the saved copy its final name.
    private static func cleanUp(_ data: DataDirectory, _ way: Direction) throws(ToolError) -> String {
        var kept = data.root + "/" + way.keptName
        var number = 1
        while try GoFileErrors.entryExists(kept) {
            number += 1
            kept = data.root + "/\(way.keptName)-\(number)"
        }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            switch way {
            case .fromEtcd: try FileSystem.remove(EtcdDataDirectory.databasePath(data.root))
            case .toEtcd:
                try removeCoveysFiles(data)
                for name in try FileSystem.names(in: data.wal) where name.hasSuffix(".tmp") { try FileSystem.remove(data.wal + "/" + name) }
            }
            try FileSystem.rename(part(data, way), to: kept, .snapshotSwap)
            try FileSystem.syncDirectory(data.root)
        }
        return kept
    }

    private static func rollBack(_ data: DataDirectory, _ way: Direction) throws(ToolError) {
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            switch way {
            case .fromEtcd:
                try removeCoveysFiles(data)
            case .toEtcd:
                try FileSystem.remove(EtcdDataDirectory.databasePath(data.root) + ".part")
            }
            try FileSystem.removeTree(part(data, way))
            try FileSystem.syncDirectory(data.root)
        }
    }

    /// Removes from `member` what Covey itself creates there, except the lock that the caller holds. Anything else is somebody's to keep.
    private static func removeCoveysFiles(_ data: DataDirectory) throws(SystemError) {
        let files = [data.formatFile, data.peerWatermarksFile, data.fencingFile, data.damageFile, data.startupMarkerFile]
        let stores = [data.store, data.receivedStore, data.store + ".old", data.store + ".new"]
        for path in try FileSystem.names(in: data.member).map({ data.member + "/" + $0 }) {
            let isFile = files.contains { path == $0 || path.hasPrefix($0 + ".") && path.hasSuffix(".tmp") }
            if isFile || stores.contains(path) || path.hasPrefix(data.store + ".incoming-") { try FileSystem.removeTree(path) }
        }
    }

    private static func part(_ data: DataDirectory, _ way: Direction) -> String { data.root + "/" + way.keptName + ".part" }

    // MARK: Files

    private static func names(_ directory: String) throws(ToolError) -> [String] {
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.names(in: directory) }
    }

    /// Copies the selected files of one directory into another. No file may keep two names, because an agent does not change the owner of
    /// such a file if it belongs to root.
    private static func keepFiles(_ directory: String, _ other: String, linking database: String, _ isWanted: (String) -> Bool)
        throws(ToolError)
    {
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(other) }
        for name in try names(directory) where isWanted(name) {
            let (from, to) = (directory + "/" + name, other + "/" + name)
            // Some file systems do not support hard links.
            if name == database, bestEffort({ try FileSystem.makeHardLink(to, to: from) }) != nil { continue }
            try GoFileErrors.copy(from, to: to)
        }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.syncDirectory(other) }
    }

    /// A failpoint at which tests crash the process or inject an error.
    private static func hitFailpoint(_ place: Failpoint) throws(ToolError) {
        if case .fail(let errno) = place.hit() { throw ToolError(.error, "\(SystemError("write", place.name, code: errno))") }
    }
}
