// Reads a member's WAL and the snapshot it continues from; etcd and Covey use the same format. It is strictly read-only, even where a
// starting server would repair or rename files.

import EtcdToolSupport
import Formats
import Linux
import Primitives
import StateMachine
import WAL

struct ReadOnlyWAL {
    let wal: String
    let snap: SnapDirectory
    /// The newest readable snapshot file that the log refers to.
    let snapshot: SnapFile?
    let recovered: RecoveredLog
    /// Newer snapshot files that are damaged.
    let broken: [LogDamage]

    init(wal: String, snap: SnapDirectory) throws(ToolError) {
        self.wal = wal
        self.snap = snap
        var broken: [LogDamage] = []
        var found: (SnapFile, RecoveredLog)?
        do throws(LogError) {
            for name in try snap.names() where found == nil {
                guard let file = try ReadOnlyWAL.read(name, in: snap, &broken) else { continue }
                do throws(LogError) {
                    found = (file, try DiskLog.read(wal, from: WALSnapshotRecord(index: file.index, term: file.term)))
                } catch {
                    // Skip a snapshot file that the log does not refer to. A crash between saving the file and logging it leaves such a
                    // file.
                    guard case .damage(let damage) = error, case .snapshotNotFound = damage.kind else { throw error }
                }
            }
            if let found { recovered = found.1 } else { recovered = try DiskLog.read(wal, from: WALSnapshotRecord()) }
        } catch { throw ToolError(.error, "\(error)") }
        snapshot = found?.0
        self.broken = broken
    }

    private static func read(
        _ name: SnapFileName, in snap: SnapDirectory, _ broken: inout [LogDamage]
    ) throws(LogError) -> SnapFile? {
        do throws(LogError) { return try snap.read(name) } catch {
            guard case .damage(let damage) = error else { throw error }
            broken.append(damage)
            return nil
        }
    }

    var identity: WALMemberIdentity { recovered.identity }
    var snapshotIndex: LogIndex { snapshot?.index ?? 0 }
    var lastIndex: LogIndex { recovered.entries.last?.index ?? snapshotIndex }
    var state: WALHardState { recovered.state ?? WALHardState(term: snapshot?.term ?? 0, commit: snapshotIndex) }

    /// The last entry that is known to be committed. A sole voter has committed everything it wrote, even if the stored commit index is
    /// lower.
    func commitIndex(voters: [MemberID]) -> LogIndex {
        let written = max(state.commit, snapshotIndex)
        guard voters == [identity.member] else { return written }
        let joins = recovered.entries.first { $0.index > written && $0.kind != 0 }
        return joins.map { $0.index - 1 } ?? lastIndex
    }

    /// The term of an entry in the log, or of the snapshot.
    func term(of index: LogIndex) -> Term? {
        if let snapshot, snapshot.index == index { return snapshot.term }
        return recovered.entries.first { $0.index == index }?.term
    }

    /// Reads all segments, including those before the snapshot. Returns the number of segments and records, and whether a crash
    /// interrupted the last write. The next start cuts such a write off.
    func checkAll() throws(ToolError) -> (segments: Int, records: Int, isTorn: Bool) {
        let names = try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.names(in: wal) }
        let segments = names.compactMap { WALSegmentName($0) }.sorted()
        var checksum: UInt32?
        var records = 0
        var isTorn = false
        for segment in segments {
            let path = wal + "/\(segment)"
            let count = try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.size(path) }
            var reader = WALSegmentReader(path, count: count, isLast: segment == segments.last, continuing: checksum)
            while reader.end == nil {
                do throws(LogDamage) { while try reader.next() != nil { records += 1 } } catch { throw ToolError(.error, "\(error)") }
                guard let wanted = reader.wanted else { break }
                reader.supply(try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.read(path, wanted) })
            }
            checksum = reader.checksum
            isTorn = reader.end == .torn
        }
        return (segments.count, records, isTorn)
    }

    /// Copies the log's segments and the snapshot file unchanged.
    func copy(wal walCopy: String, snap snapCopy: SnapDirectory) throws(ToolError) {
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in _ = try FileSystem.makeDirectory(walCopy) }
        if let snapshot {
            try GoFileErrors.copy(snap.path + "/\(snapshot.name)", to: snapCopy.path + "/\(snapshot.name)")
        }
        let names = try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.names(in: wal) }
        for name in names where WALSegmentName(name) != nil { try GoFileErrors.copy(wal + "/" + name, to: walCopy + "/" + name) }
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in
            try FileSystem.syncDirectory(walCopy)
            try FileSystem.syncDirectory(FileSystem.parent(of: walCopy))
        }
    }
}
