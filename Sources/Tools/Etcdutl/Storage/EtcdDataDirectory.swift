// Opens the data directory of an etcd member for reading. It checks that the database is intact, and that database, snapshot and
// log belong together.

import CLI
import Compatibility
import EtcdToolSupport
import Formats
import JSON
import Linux
import MVCC
import Primitives
import Protobuf
import StateMachine
import WAL

struct EtcdDataDirectory {
    let path: String
    let log: ReadOnlyWAL
    /// The member's bbolt database. It stays locked against etcd as long as this value exists.
    let database: BoltFile
    let facts: BoltImageMetadata

    /// The index of the last log entry applied to the database.
    var consistentIndex: LogIndex { facts.consistentIndex ?? 0 }

    static func databasePath(_ directory: String) -> String { DataDirectory(directory).snap.path + "/db" }

    init(_ path: String, wal: String?) throws(ToolError) {
        self.path = path
        let data = DataDirectory(path, wal: wal)
        if try GoFileErrors.entryExists(data.formatFile) {
            throw ToolError(.error, "\(path) is already a data directory of Covey")
        }
        let current = try EtcdDataDirectory.locked(EtcdDataDirectory.databasePath(path), in: path)
        log = try ReadOnlyWAL(wal: data.wal, snap: data.snap)
        let (database, facts) = try EtcdDataDirectory.choose(current, log)
        self.database = database
        self.facts = facts
        try checkConsistency()
    }

    func membership(at index: LogIndex, dropsV2Keys: Bool = false) throws(ToolError) -> Membership {
        try LogReplay.membership(log, at: index, known: facts.knownMembers, dropsV2Keys: dropsV2Keys)
    }

    /// Refuses a member list whose voters are not those that etcd's Raft counted, because Covey's Raft takes its voters from the list.
    func checkVoters(of membership: Membership) throws(ToolError) {
        let listed = membership.voters.map(\.id)
        // The database's record is used only for the members that changed after the snapshot, because a restore leaves an old one there.
        var changed = Set(try self.membership(at: log.snapshotIndex).voters.map(\.id)).symmetricDifference(listed)
        for entry in log.recovered.entries where entry.index <= consistentIndex {
            if case .add(let member) = LogReplay.change(entry) { changed.insert(member.id) }
        }
        var earlier: [MemberID] = []
        var recent = listed
        do {
            if let snapshot = log.snapshot { earlier = try RaftPB.ConfState(decoding: snapshot.confState).voters.map { MemberID($0) } }
            if let text = facts.confState, let version = membership.version, version >= ClusterVersion(3, 5) {
                recent = try JSONValue(parsing: text)["voters"]?.array?.compactMap(\.uint64).map { MemberID($0) } ?? []
            }
        } catch { throw ToolError(.error, "cannot read the Raft configuration in \(path): \(error)") }
        let counted = (earlier.filter { !changed.contains($0) } + recent.filter(changed.contains)).sorted()
        guard counted != listed else { return }
        throw ToolError(
            .error, "the member list in \(path) has the voters \(listed), but etcd's Raft counts the votes of \(counted)",
            advice: "Start etcd again. If it lists a member that is in only one of these lists, remove that member and add it again.")
    }

    /// Nil if the directory has no database, or only an empty file. Throws if etcd is using it.
    static func lockedIfPresent(_ directory: String) throws(ToolError) -> BoltFile? {
        let path = databasePath(directory)
        guard try GoFileErrors.entryExists(path) else { return nil }
        let size = try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.size(path) }
        return size == 0 ? nil : try locked(path, in: directory)
    }

    private static func locked(_ path: String, in directory: String) throws(ToolError) -> BoltFile {
        guard try GoFileErrors.entryExists(path) else {
            throw ToolError(
                .error, "\(directory) is not a data directory of etcd: there is no \(path)",
                advice: "Specify the directory that etcd uses as --data-dir.")
        }
        let file = try BoltFile(path)
        guard file.lock() else {
            throw ToolError(.error, "a running etcd is using \(path)", advice: "Stop that member first.")
        }
        return file
    }

    /// Chooses the database to read. If the member received a snapshot but stopped before applying it, a newer database lies beside the
    /// current one.
    private static func choose(_ current: BoltFile, _ log: ReadOnlyWAL) throws(ToolError) -> (BoltFile, BoltImageMetadata) {
        let facts = try checked(current)
        guard log.snapshotIndex > facts.consistentIndex ?? 0 else { return (current, facts) }
        let path = log.snap.imagePath(log.snapshotIndex)
        guard try GoFileErrors.entryExists(path) else {
            throw ToolError(
                .error,
                "\(current.path) is at entry \(facts.consistentIndex ?? 0), before the snapshot at "
                    + "\(log.snapshotIndex): it was replaced or rolled back",
                advice: "Use another member's data directory, or restore a snapshot.")
        }
        let received = try locked(path, in: path)
        var newFacts = try checked(received)
        newFacts.consistentIndex = max(newFacts.consistentIndex ?? 0, log.snapshotIndex)
        return (received, newFacts)
    }

    /// Validates the database's pages and key order, and returns its metadata.
    private static func checked(_ file: BoltFile) throws(ToolError) -> BoltImageMetadata {
        var facts = BoltImageMetadata()
        do throws(BoltDamage) {
            let image = try file.image()
            try image.check()
            for table in [StoreTable.meta, .cluster] {
                guard let bucket = try image.bucket(table.bucketName) else {
                    throw BoltDamage("it has no bucket \(table.bucketName)")
                }
                try image.forEach(bucket) { key, value in facts.collect(table, key, value) }
            }
            for table in [StoreTable.members, .membersRemoved] {
                guard let bucket = try image.bucket(table.bucketName) else { continue }
                try image.forEach(bucket) { key, value in facts.collect(table, key, value) }
            }
        } catch { throw ToolError(.error, "\(file.path): \(error)") }
        return facts
    }

    private func checkConsistency() throws(ToolError) {
        guard consistentIndex <= log.lastIndex else {
            throw ToolError(
                .error,
                "\(database.path) has applied entry \(consistentIndex), but the log in \(log.wal) ends at \(log.lastIndex): "
                    + "part of the log is lost", advice: "Use another member's data directory, or restore a snapshot of this member.")
        }
        guard let text = facts.clusterVersion, let version = ClusterVersion(text),
            version.release > CompatibilityVersion.newest.version
        else { return }
        throw ToolError(
            .error,
            "the cluster of \(path) runs at \(version), but this server supports at most \(CompatibilityVersion.newest): "
                + "it cannot join such a cluster", advice: "Save a snapshot and restore it into a new cluster.")
    }
}
