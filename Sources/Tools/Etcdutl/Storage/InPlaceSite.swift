// Converts a data directory in place, from etcd's format to ours or back. The log stays where it is, because both use the same
// format. The new store is built beside the old one, and the old directory is kept complete in `DATA/member.etcd` (or
// `member.covey`).
//
//     DATA/member/covey.json    the marker: if it exists, the directory is Covey's, otherwise etcd's
//     DATA/member.etcd.part     the saved copy during the conversion; created first and renamed last
//
// The marker file covey.json is changed last, when everything else is durable. After a crash at any point, either etcd or Covey can start
// from the directory, and `settle` completes or rolls back the interrupted conversion.

import EtcdToolSupport
import Formats
import Glibc
import Linux
import Primitives
import WAL

final class InPlaceSite {
    enum Way: CaseIterable {
        case fromEtcd, toEtcd

        /// The name under which the previous directory is kept.
        var keptName: String { self == .fromEtcd ? "member.etcd" : "member.covey" }
    }

    private let data: DataDirectory
    private let way: Way
    private let lock: DirectoryLock
    /// Whether the new files may still be deleted, because nothing depends on them yet.
    private var canBeTakenBack = true

    /// `lock` is the directory's lock. It excludes other Covey servers and tools for as long as this object exists.
    init(_ data: DataDirectory, _ way: Way, lock: DirectoryLock) throws(CtlFailure) {
        self.data = data
        self.way = way
        self.lock = lock
        try InPlaceSite.settle(data)
        try BuildSite.onDisk { () throws(SystemError) in
            try FileSystem.makeDirectory(InPlaceSite.part(data, way))
            try FileSystem.syncDirectory(data.root)
        }
    }

    /// Rolls the conversion back unless `finish` was called.
    deinit {
        guard canBeTakenBack else { return }
        // The original error was already reported. Anything that cannot be deleted now is deleted by the next attempt.
        try? InPlaceSite.takeBack(data, way)
        if way == .fromEtcd { try? FileSystem.remove(data.lockFile) }
    }

    /// Saves a copy of the old directory. Immutable files are hard-linked, which takes no time and no space.
    func keep() throws(CtlFailure) {
        let kept = InPlaceSite.part(data, way)
        let wal = kept + "/wal"
        try InPlaceSite.share(data.snap.path, kept + "/snap") { !$0.hasPrefix("tmp") && !$0.hasSuffix(".tmp") }
        try BuildSite.onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(wal) }
        for name in try InPlaceSite.names(data.wal) where SegmentName(name) != nil {
            // A killed server may have left this segment unsynced. Sync it now, because the new store will depend on its entries.
            try StoredFile.sync(data.wal + "/" + name)
            try StoredFile.copy(data.wal + "/" + name, to: wal + "/" + name)
        }
        if way == .toEtcd {
            try InPlaceSite.share(data.store, kept + "/store") { $0 == "data.mdb" }
            for file in [data.formatFile, data.neighboursFile] where FileSystem.entryExists(file) {
                try StoredFile.copy(file, to: kept + file.dropFirst(data.member.count))
            }
        }
        try BuildSite.onDisk { () throws(SystemError) in
            try FileSystem.syncDirectory(wal)
            try FileSystem.syncDirectory(kept)
        }
        try InPlaceSite.pass(.snapshotKept)
    }

    /// Switches to the new files, which must all be synced. Returns the path of the previous ones.
    func finish() throws(CtlFailure) -> String {
        // From here on, only the marker file on disk shows whether the switch has happened.
        canBeTakenBack = false
        try BuildSite.onDisk { () throws(SystemError) in
            switch way {
            case .fromEtcd: try data.claim()
            case .toEtcd:
                try FileSystem.remove(data.formatFile)
                try FileSystem.syncDirectory(data.member)
            }
        }
        try InPlaceSite.pass(.snapshotMarked)
        let kept = try InPlaceSite.tidy(data, way)
        if way == .toEtcd { try BuildSite.onDisk { () throws(SystemError) in try FileSystem.remove(data.lockFile) } }
        return kept
    }

    // MARK: Crash recovery

    static func hasLeftovers(_ data: DataDirectory) -> Bool { Way.allCases.contains { FileSystem.entryExists(part(data, $0)) } }

    /// Completes an interrupted conversion if the marker file was already switched, and rolls it back otherwise. The directory must be
    /// locked.
    static func settle(_ data: DataDirectory) throws(CtlFailure) {
        for way in Way.allCases where FileSystem.entryExists(part(data, way)) {
            // A killed process may not have synced its change to the marker file.
            try BuildSite.onDisk { () throws(SystemError) in try FileSystem.syncDirectory(data.member) }
            if FileSystem.entryExists(data.formatFile) == (way == .fromEtcd) { _ = try tidy(data, way) } else { try takeBack(data, way) }
        }
    }

    /// Removes the files that the new format does not use, and gives the saved copy its final name.
    private static func tidy(_ data: DataDirectory, _ way: Way) throws(CtlFailure) -> String {
        var kept = data.root + "/" + way.keptName
        var number = 1
        while FileSystem.entryExists(kept) {
            number += 1
            kept = data.root + "/\(way.keptName)-\(number)"
        }
        try BuildSite.onDisk { () throws(SystemError) in
            switch way {
            case .fromEtcd: try FileSystem.remove(EtcdDirectory.databasePath(data.root))
            case .toEtcd:
                for name in try FileSystem.names(in: data.member) where !etcdsNames.contains(name) {
                    try FileSystem.removeTree(data.member + "/" + name)
                }
                for name in try FileSystem.names(in: data.wal) where name.hasSuffix(".tmp") { try FileSystem.remove(data.wal + "/" + name) }
            }
            try FileSystem.rename(part(data, way), to: kept, .snapshotSwap)
            try FileSystem.syncDirectory(data.root)
        }
        return kept
    }

    private static func takeBack(_ data: DataDirectory, _ way: Way) throws(CtlFailure) {
        try BuildSite.onDisk { () throws(SystemError) in
            switch way {
            case .fromEtcd:
                for name in try FileSystem.names(in: data.member) where !etcdsNames.contains(name) {
                    try FileSystem.removeTree(data.member + "/" + name)
                }
            case .toEtcd:
                try FileSystem.remove(EtcdDirectory.databasePath(data.root))
                try FileSystem.remove(EtcdDirectory.databasePath(data.root) + ".part")
            }
            try FileSystem.removeTree(part(data, way))
            try FileSystem.syncDirectory(data.root)
        }
    }

    /// The names of etcd's files in `member`, and the lock, which the caller holds. Everything else there is ours.
    private static let etcdsNames: Set<String> = ["snap", "wal", "lock"]

    private static func part(_ data: DataDirectory, _ way: Way) -> String { data.root + "/" + way.keptName + ".part" }

    // MARK: Files

    private static func names(_ folder: String) throws(CtlFailure) -> [String] {
        try BuildSite.onDisk { () throws(SystemError) in try FileSystem.names(in: folder) }
    }

    /// Hard-links the selected files of one directory into another.
    private static func share(_ folder: String, _ other: String, _ isWanted: (String) -> Bool) throws(CtlFailure) {
        try BuildSite.onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(other) }
        for name in try names(folder) where isWanted(name) {
            let (from, to) = (folder + "/" + name, other + "/" + name)
            // Some file systems do not support hard links.
            if unsafe link(from, to) != 0 { try StoredFile.copy(from, to: to) }
        }
        try BuildSite.onDisk { () throws(SystemError) in try FileSystem.syncDirectory(other) }
    }

    /// A failpoint at which tests crash the process or inject an error.
    private static func pass(_ place: Failpoint) throws(CtlFailure) {
        if case .fail(let errno) = place.hit() { throw CtlFailure(.error, "\(SystemError("write", place.name, code: errno))") }
    }
}
