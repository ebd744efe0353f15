// inspect: shows what data a member has, from its files alone, even while its server runs. Disaster recovery uses this to find the
// surviving member with the most data, and any entries that exist on only one member.

import Advice
import EtcdToolSupport
import Formats
import Glibc
import LMDB
import Linux
import MVCC
import Primitives
import RecoveryModel
import StateMachine
import Telemetry
import WAL

enum InspectCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let path = try invocation.singleArgument("inspect requires exactly one argument: a data directory")
        let style = try invocation.style()
        guard style.format == .simple || style.format == .json else { throw CommandOutput.unsupported(style.format) }
        let wal = invocation.path("wal-dir")
        // A running member raises its watermark after it has written its log, so the watermark must be read first.
        let watermark = try invocation.path("ack-watermark-file").map(watermarkLines)?.first
        var remains =
            try CoveyDataDirectory.exists(path) ? inspectCovey(DataDirectory(path, wal: wal)) : inspectEtcd(DataDirectory(path, wal: wal))
        if let watermark { remains.compare(withAckWatermark: watermark) }
        if style.format == .json { return invocation.console.line(remains.json.text()) }
        for line in remains.lines { invocation.console.line(line) }
    }

    // MARK: Reading the member's state

    private static func inspectCovey(_ data: DataDirectory) throws(ToolError) -> OfflineMemberState {
        let log = try log(data)
        let store = try CoveyDataDirectory.open(data.store)
        let view = store.view()
        var membership = Membership()
        do { try membership.restore(view) } catch { throw ToolError(.error, "\(data.store): \(error)") }
        var remains = OfflineMemberState(
            log, engine: "covey", applied: StateMachine.appliedIndex(in: view), revision: LatestRevisionSearch.newest(in: view), membership)
        let peers = try watermarkLines(data.peerWatermarksFile)
        for line in peers where line.count == 5 {
            if line[0] == remains.member.rawValue {
                remains.lastLeaderTerm = line[1]
            } else {
                remains.acknowledged.append(OfflineMemberState.AckWatermark(MemberID(line[0]), line[1...]))
            }
        }
        remains.isDamaged = try GoFileErrors.entryExists(data.damageFile) || !store.damage.isEmpty
        remains.isFenced = try GoFileErrors.entryExists(data.fencingFile)
        try remains.measure(data.store + "/data.mdb", data)
        return remains
    }

    private static func inspectEtcd(_ data: DataDirectory) throws(ToolError) -> OfflineMemberState {
        let path = EtcdDataDirectory.databasePath(data.root)
        guard try GoFileErrors.entryExists(path) else {
            throw ToolError(.error, "\(data.root) is not a data directory of Covey or etcd", advice: "Specify the server's --data-dir.")
        }
        let log = try log(data)
        let isFree = try BoltFile(path).lock()
        // If a running etcd has locked the database, the member's position is taken from the log alone.
        let facts = isFree ? try facts(data) : nil
        let applied = facts?.consistentIndex ?? log.state.commit
        var remains = OfflineMemberState(
            log, engine: "etcd", applied: applied, revision: facts?.revision,
            try LogReplay.membership(log, at: max(applied, log.snapshotIndex), known: facts?.knownMembers ?? [], dropsV2Keys: true))
        try remains.measure(path, data)
        return remains
    }

    private static func facts(_ data: DataDirectory) throws(ToolError) -> BoltImageMetadata {
        let directory = try EtcdDataDirectory(data.root, wal: data.wal)
        var facts = directory.facts
        do throws(BoltDamage) {
            let image = try directory.database.image()
            if let bucket = try image.bucket(StoreTable.key.bucketName) {
                try image.forEach(bucket) { key, value in facts.collect(.key, key, value) }
            }
        } catch { throw ToolError(.error, "\(directory.database.path): \(error)") }
        return facts
    }

    private static let attempts = 5

    /// Reads the member's WAL, retrying on errors, because a running server may be appending to it and removing old segments.
    private static func log(_ data: DataDirectory) throws(ToolError) -> ReadOnlyWAL {
        for _ in 1..<attempts {
            if let log = try? ReadOnlyWAL(wal: data.wal, snap: data.snap) { return log }  // the last attempt reports the error
            usleep(100_000)
        }
        return try ReadOnlyWAL(wal: data.wal, snap: data.snap)
    }
}

private func watermarkLines(_ path: String) throws(ToolError) -> [[UInt64]] {
    do throws(SystemError) { return try UnsyncedNumberFile(path).read() } catch { throw ToolError(.error, GoFileErrors.describe(error)) }
}

extension OfflineMemberState {
    fileprivate init(_ log: ReadOnlyWAL, engine: String, applied: LogIndex, revision: Int64?, _ membership: Membership) {
        let last = log.recovered.entries.last
        self.init(
            engine: engine, member: log.identity.member, cluster: log.identity.cluster, term: log.state.term, vote: log.state.vote,
            commit: max(log.state.commit, applied),
            end: LogPosition(term: last?.term ?? log.snapshot?.term ?? 0, index: log.lastIndex), applied: applied, revision: revision,
            members: membership.members.map {
                Member(id: $0.id, name: $0.name, peerURLs: $0.peerURLs, isLearner: $0.isLearner)
            })
    }

    /// The watermark is stored outside the data directory, so that restoring an older copy of the data does not roll it back.
    fileprivate mutating func compare(withAckWatermark line: [UInt64]) {
        guard line.count == 6, line[0] == cluster.rawValue, line[1] == member.rawValue else { return }
        let own = AckWatermark(member, line[2...])
        guard own.end > end || own.term > term else { return }
        acknowledged.append(own)
        isFenced = true
    }

    fileprivate mutating func measure(_ database: String, _ data: DataDirectory) throws(ToolError) {
        do throws(SystemError) {
            changed = try FileSystem.statusIfExists(database)?.modified ?? 0
            bytes = 0
            for path in [database] + (try FileSystem.namesIfExists(in: data.wal)).map({ data.wal + "/" + $0 }) {
                // A file that has just been deleted takes up no space.
                bytes += UInt64(try FileSystem.statusIfExists(path)?.allocatedBytes ?? 0)
            }
        } catch { throw ToolError(.error, GoFileErrors.describe(error)) }
    }

    fileprivate var lines: [String] {
        var all = [
            "member \(member) of cluster \(cluster), written by \(engine)",
            "log: ends at \(end), committed up to entry \(max(commit, applied)) at least",
            "store: applied up to entry \(applied)"
                + (revision.map { ", revision \($0)" } ?? ", revision unknown while etcd is running")
                + ", last written \(LogTimestampFormatter.text(UInt64(changed) * 1_000_000_000).prefix(19))Z",
        ]
        all += members.map { "\($0.isLearner ? "learner" : "voter") \($0.id) \($0.name) \($0.peerURLs.joined(separator: ","))" }
        all += acknowledged.filter { $0.end > end }.map { "member \($0.member) had acknowledged \($0.end), which is not in this log" }
        if isDamaged {
            all.append("the store is damaged and has not been repaired: see \(Remedy.offline(.verify, directory: "DIRECTORY"))")
        }
        if isFenced { all.append("the member is fenced and does not vote: its data is older than what it had acknowledged") }
        return all
    }
}

extension OfflineMemberState.AckWatermark {
    /// `numbers` are in their stored order: term, vote, entry index, entry term.
    fileprivate init(_ member: MemberID, _ numbers: ArraySlice<UInt64>) {
        let numbers = Array(numbers)
        self.init(
            member: member, term: numbers[0], vote: MemberID(numbers[1]),
            end: OfflineMemberState.LogPosition(term: numbers[3], index: numbers[2]))
    }
}
