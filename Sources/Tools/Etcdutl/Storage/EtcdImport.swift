// Converts the data of an etcd 3.4 to 3.7 member to Covey's format; the caller chooses the destination. The member keeps its identity, log,
// term and vote, so it can rejoin its cluster, whether the other members run etcd or Covey.
//
//     member/snap/db    copied, except for the membership, which 3.5 does not keep up to date there
//     member/wal/*.wal  supplies the membership; entries that the database lacks are applied

import EtcdToolSupport
import Formats
import LMDB
import MVCC
import Primitives
import StateMachine
import WAL

struct EtcdImport {
    let source: EtcdDataDirectory
    /// The cluster membership as of the database's consistent index.
    private let membership: Membership

    /// Reads and checks the whole directory. The database stays locked as long as this value exists.
    /// A recovery drops the keys of the v2 API, as a snapshot does, because they cannot be deleted without a quorum. It also replaces
    /// the members.
    init(_ path: String, wal: String?, dropsV2Keys: Bool = false) throws(ToolError) {
        source = try EtcdDataDirectory(path, wal: wal)
        membership = try source.membership(at: source.consistentIndex, dropsV2Keys: dropsV2Keys)
        guard !dropsV2Keys else { return }
        try EtcdImport.checkKeys(source.log)
        try source.checkVoters(of: membership)
    }

    /// Refuses a log with v2 keys, which Covey does not store and would silently lose. The snapshot was checked when it was read.
    private static func checkKeys(_ log: ReadOnlyWAL) throws(ToolError) {
        for entry in log.recovered.entries where entry.kind == 0 {
            guard let data = entry.data, let key = V2RequestEntry.changedV2Key(in: data.rawSpan) else { continue }
            throw ToolError(
                .error,
                "detected disallowed v2 WAL for stage --v2-deprecation=write-only: entry \(entry.index) changes the key \(key) of the "
                    + "v2 API, which this server does not keep",
                advice: "Start the old etcd again, delete all keys under /v2/keys, and wait until it takes a snapshot (--snapshot-count).")
        }
    }

    /// The last entry that is known to be committed.
    var commitIndex: LogIndex { source.log.commitIndex(voters: membership.voters.map(\.id)) }

    /// The cluster membership as of the last committed entry.
    func latestMembership() throws(ToolError) -> Membership { try source.membership(at: commitIndex) }

    /// Builds a complete store and syncs it, replacing whatever is at `path`. Returns how many entries came from the log.
    func makeStore(_ path: String, format: DataFormat) throws(ToolError) -> Int {
        try fillStore(path, format: format)
        // Only the server knows its --max-learners, so it applies the entries from the next new learner on.
        let learner = source.log.recovered.entries.first { $0.index > source.consistentIndex && LogReplay.addedLearner($0) != nil }
        return try LogReplay.apply(source.log, upTo: min(commitIndex, learner.map { $0.index - 1 } ?? .max), to: path)
    }

    /// Copies the database, taking the membership from the log.
    func fillStore(_ path: String, format: DataFormat) throws(ToolError) {
        let facts = source.facts
        var check = StoreRecordValidator()
        do throws(BoltImageImportError) {
            try BoltImageImporter.load(
                source.database.path, into: path, format: format, leavingOut: [.members, .membersRemoved],
                check: { table, key, value in check.problem(table, key, value) },
                adding: { load throws(StoreError) in
                    for member in membership.members { try load.put(.members, storeKey(member.id), member.json) }
                    for id in membership.removed.sorted() {
                        try load.put(.membersRemoved, storeKey(id), Bytes("removed".utf8))
                    }
                    if let version = membership.version {
                        try load.put(.cluster, Bytes("clusterVersion".utf8), Bytes(version.description.utf8))
                    }
                    try load.put(.meta, Bytes("consistent_index".utf8), bigEndian(source.consistentIndex))
                    // 3.4 does not store the term.
                    if let term = facts.term ?? source.log.term(of: source.consistentIndex) {
                        try load.put(.meta, Bytes("term".utf8), bigEndian(term))
                    }
                })
        } catch { throw ToolError(.error, "\(error)") }
    }

    /// The fields for the log line that reports the import.
    func facts(entriesApplied: Int) -> [(String, String)] {
        [
            ("database-index", "\(source.consistentIndex)"), ("entries-applied", "\(entriesApplied)"),
            ("commit-index", "\(commitIndex)"), ("term", "\(source.log.state.term)"),
        ]
    }

    private func storeKey(_ id: MemberID) -> Bytes { Bytes(id.description.utf8) }
}
