// export: converts a Covey data directory to a snapshot file that every etcd tool can read, or to a data directory from which etcd
// continues as the same member. The source is locked, and unchanged unless the conversion is done in place.

import Compatibility
import EtcdToolSupport
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import Protobuf
import StateMachine
import WAL

enum ExportCommand {
    private static let chunkBytes = 1 << 20

    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("export requires exactly one argument: a Covey data directory")
        let file = invocation.path("snapshot")
        let directory = invocation.path("data-dir")
        let isInPlace = invocation.values.bool("in-place")
        guard [file != nil, directory != nil, isInPlace].count(where: \.self) == 1 else {
            throw .arguments("export needs one of --snapshot, --data-dir and --in-place")
        }
        if isInPlace { return try exportInPlace(path, invocation) }
        let source = try CoveyDataDirectory(path, wal: invocation.path("source-wal-dir"))
        if let file { try exportSnapshot(source, to: file, invocation.console) }
        if let directory {
            try exportDirectory(source, to: directory, wal: invocation.path("wal-dir"), invocation.console)
        }
    }

    // MARK: a snapshot file

    private static func exportSnapshot(
        _ source: CoveyDataDirectory, to file: String, _ console: UtilConsole
    ) throws(ToolError) {
        guard try !GoFileErrors.entryExists(file) else { throw ToolError(.error, "\(file) exists; choose another name, or remove it") }
        let log = try source.log()
        let store = try source.store()
        let applied = try source.appliedIndex(of: store, continuedBy: log)
        let limit = log.commitIndex(voters: try voters(store))
        if limit < log.lastIndex {
            console.warn(
                "entries at the end of the log are not known to be committed and are left out",
                json: [("commit-index", "\(limit)"), ("last-index", "\(log.lastIndex)")])
        }
        if applied >= limit {
            try write(store, to: file, withDigest: true)
        } else {
            // After a crash, the log has entries that the store lacks. They are applied to a copy of the store.
            let copy = file + ".store"
            try DataDirectoryBuilder.onDisk { () throws(SystemError) in
                try FileSystem.removeTree(copy)
                try FileSystem.makeDirectory(copy)
            }
            defer { bestEffort { try FileSystem.removeTree(copy) } }  // the copy is only a temporary file
            try GoFileErrors.copy(source.data.store + "/data.mdb", to: copy + "/data.mdb")
            let entries = try LogReplay.apply(log, upTo: limit, to: copy)
            console.info("applied the WAL entries that were not in the store yet", json: [("entries", "\(entries)")])
            try write(try CoveyDataDirectory.open(copy), to: file, withDigest: true)
        }
        console.info("exported snapshot", [("path", file)], json: [("index", "\(max(applied, limit))")])
    }

    private static func voters(_ store: LMDBStore) throws(ToolError) -> [MemberID] {
        var membership = Membership()
        do { try membership.restore(store.view()) } catch { throw ToolError(.error, "\(store.path): \(error)") }
        return membership.voters.map(\.id)
    }

    private static func write(_ store: LMDBStore, to path: String, withDigest: Bool) throws(ToolError) {
        do {
            let image = try store.snapshot()
            var target = try AtomicFileWriter(path, temporaryPath: path + ".part")
            while let chunk = image.next(chunkBytes) {
                // The digest follows the image, and is dropped unless `withDigest` is set.
                let over = max(0, image.imageBytes - (image.fileBytes - image.remainingBytes - chunk.count))
                try target.append(withDigest ? chunk : Bytes(chunk.prefix(over)))
            }
            try target.finish()
        } catch let error as SystemError {
            throw ToolError(.error, GoFileErrors.describe(error))
        } catch { throw ToolError(.error, "\(error)") }
    }

    // MARK: a data directory

    static func exportDirectory(
        _ source: CoveyDataDirectory, to directory: String, wal: String?, _ console: UtilConsole
    ) throws(ToolError) {
        let member = try ExportableMember(source)
        let site = try DataDirectoryBuilder(directory, wal: wal, isOurs: false)
        // When etcd starts, it applies the entries that the database lacks.
        try write(member.store, to: site.data.snap.path + "/db", withDigest: false)
        try member.log.copy(wal: site.data.wal, snap: site.data.snap)
        try member.recordSnapshot(in: site.data)
        try site.finish()
        member.report("exported data directory", [("data-dir", site.directory)], console)
    }

    /// Converts the directory back to etcd's format and keeps the old data. The command is idempotent, so it can run before each start of
    /// etcd.
    private static func exportInPlace(_ path: String, _ invocation: UtilInvocation) throws(ToolError) {
        guard invocation.path("wal-dir") == nil else {
            throw .arguments("--wal-dir applies only to a new directory; with --in-place, use --source-wal-dir")
        }
        let wal = invocation.path("source-wal-dir")
        if try !CoveyDataDirectory.exists(path), try GoFileErrors.entryExists(EtcdDataDirectory.databasePath(path)) {
            try InPlaceImport.recover(DataDirectory(path, wal: wal))
            return invocation.console.info("the data directory is already in etcd's format", [("data-dir", path)])
        }
        let source = try CoveyDataDirectory(path, wal: wal)
        let site = try InPlaceConversion(source.data, .toEtcd, lock: source.lock)
        let member = try ExportableMember(source)
        try site.saveOriginal()
        try write(member.store, to: EtcdDataDirectory.databasePath(path), withDigest: false)
        try member.recordSnapshot(in: source.data)
        let kept = try site.finish()
        member.report(
            "converted the data directory to etcd's format; the old data is kept", [("data-dir", path), ("kept", kept)], invocation.console)
    }
}

/// A stopped Covey member whose data has been checked to be usable by etcd.
private struct ExportableMember {
    let log: ReadOnlyWAL
    let store: LMDBStore
    private let applied: LogIndex
    /// The cluster version. An etcd of an older release would refuse to start on the exported data.
    private let version: ClusterVersion

    init(_ source: CoveyDataDirectory) throws(ToolError) {
        guard try !GoFileErrors.entryExists(source.data.fencingFile) else {
            throw ToolError(
                .error,
                "the member in \(source.data.root) is fenced: it has lost acknowledged entries, and must not vote until it has caught up",
                advice: "etcd would let it vote too early. Run the member with Covey until it has caught up, then export it.")
        }
        log = try source.log()
        store = try source.store()
        applied = try source.appliedIndex(of: store, continuedBy: log)
        // After a restore, only the store has the version.
        var stored = Membership(learnersMax: .max)
        do throws(StoreLoadError) { try stored.restore(store.view()) } catch { throw ToolError(.error, "\(error)") }
        version = try LogReplay.membership(log, at: log.lastIndex).version ?? stored.version ?? ClusterVersion(3, 4)
    }

    /// Ends the WAL with the record of the snapshot that etcd starts from. For 3.7, the last one would otherwise be a flush marker with
    /// index 0 (ADR 10).
    func recordSnapshot(in data: DataDirectory) throws(ToolError) {
        let recent = try snapshotOfLearners()
        guard let snapshot = recent ?? log.snapshot else { return }
        let record = WALSnapshotRecord(index: snapshot.index, term: snapshot.term, confState: snapshot.confState)
        // etcd ignores a snapshot that is not committed.
        var state = log.state
        state.commit = max(state.commit, snapshot.index)
        do throws(LogError) {
            if let recent { try data.snap.save(recent) }
            let start = WALSnapshotRecord(index: log.snapshotIndex, term: log.snapshot?.term ?? 0)
            let writer = try DiskLog.open(data.wal, from: start).log
            writer.append(record)
            writer.set(state)
            try writer.sync()
        } catch { throw ToolError(.error, "\(error)") }
    }

    /// A snapshot at the store's index, if learners were added since the last one. etcd would judge them again, by its own --max-learners.
    private func snapshotOfLearners() throws(ToolError) -> SnapFile? {
        guard log.recovered.entries.contains(where: { $0.index <= applied && LogReplay.addedLearner($0) != nil }) else { return nil }
        var membership = Membership()
        do { try membership.restore(store.view()) } catch { throw ToolError(.error, "\(store.path): \(error)") }
        let confState = RaftPB.ConfState(
            voters: membership.voters.map(\.id.rawValue), learners: membership.members.filter(\.isLearner).map(\.id.rawValue))
        return SnapFile(
            data: membership.snapshotDocument, index: applied, term: StateMachine.appliedTerm(in: store.view()),
            confState: confState.encoded())
    }

    func report(_ message: String, _ fields: [(String, String)], _ console: UtilConsole) {
        console.info(
            message,
            fields + [
                ("member-id", "\(log.identity.member)"), ("cluster-id", "\(log.identity.cluster)"),
                ("needs-etcd-of-at-least", "\(version.release)"),
            ], json: [("database-index", "\(applied)"), ("last-index", "\(log.lastIndex)")])
    }
}
