// snapshot restore: turns a snapshot file into the data directory of a member of a new cluster. All members restore from the same
// file with the same flags, so that they compute the same ids and begin with the same log. The data of an old member can take the
// place of the file: see `RestoreFromDataDirectory`.
//
// The store gets the keys, leases, users and alarms of the snapshot, and the members of the new cluster. The log contains the first
// entries of a new cluster and marks them as covered by a snapshot, so that a member that falls behind receives the whole state.

import CLI
import Compatibility
import EtcdToolSupport
import Formats
import LMDB
import Linux
import MVCC
import Primitives
import StateMachine
import WAL

enum RestoreCommand {
    static func run(_ invocation: UtilInvocation) throws(ToolError) {
        let target = invocation.path("data-dir") ?? invocation.values.text("name") + ".etcd"
        guard invocation.values.option("for-etcd") != nil, invocation.values.bool("for-etcd") else {
            return try restore(invocation, to: target, wal: invocation.path("wal-dir"))
        }
        // With --for-etcd, restore to a temporary Covey data directory, and then export that in etcd's format.
        let ours = target + ".ours"
        // Remove the temporary directory of an interrupted attempt. This fails if another process holds its lock.
        if try CoveyDataDirectory.exists(ours) { try remove(ours) }
        try restore(invocation, to: ours, wal: nil)
        try ExportCommand.exportDirectory(try CoveyDataDirectory(ours), to: target, wal: invocation.path("wal-dir"), invocation.console)
        try remove(ours)
    }

    /// A server refuses the data of a later release, although keys, leases and users are stored alike. A new cluster has no version
    /// until its members have agreed on one.
    private static func forgetVersions(of directory: DataDirectory) throws(ToolError) {
        let store = try CoveyDataDirectory.open(directory.store)
        var batch = StoreBatch(number: 1)
        batch.delete(.cluster, Bytes("clusterVersion".utf8))
        batch.delete(.cluster, Bytes("downgrade".utf8))
        batch.delete(.meta, Bytes("storageVersion".utf8))
        store.submit(batch)
        store.waitUntilCommitted()
        if let failure = store.failure { throw ToolError(.error, "\(failure)") }
    }

    private static func remove(_ directory: String) throws(ToolError) {
        _ = try CoveyDataDirectory(unexamined: directory)
        try DataDirectoryBuilder.onDisk { () throws(SystemError) in try FileSystem.removeTree(directory) }
    }

    private static func restore(_ invocation: UtilInvocation, to target: String, wal: String?) throws(ToolError) {
        let path = try invocation.singleArgument("snapshot restore requires exactly one argument")
        let values = invocation.values
        let bump = values.unsigned("bump-revision")
        guard (bump > 0) == values.bool("mark-compacted") else { throw .arguments("--mark-compacted required if --bump-revision > 0") }
        let dropsLeases = values.option("drop-leases") != nil && values.bool("drop-leases")
        guard !dropsLeases || bump > 1 else { throw .arguments("--drop-leases needs a --bump-revision above 1") }
        let name = values.text("name")
        let (cluster, advertised): (InitialCluster, [MemberURL])
        do throws(URLError) {
            advertised = try URLList.parse(values.text("initial-advertise-peer-urls"))
            cluster = try InitialCluster.parse(values.text("initial-cluster"))
        } catch { throw ToolError(.error, error.description) }
        try AdvertisedPeerURLCheck.check(advertised, against: cluster, name: name)
        let founders = InitialMembers(
            token: values.text("initial-cluster-token"),
            members: cluster.members.map { ($0.name, $0.urls.map(\.description)) })
        guard let own = founders.member(named: name) else { unreachable("checked: \(name) is of the cluster") }

        let site = try DataDirectoryBuilder(target, wal: wal, format: invocation.dataFormat)
        let fields = [
            ("path", path), ("wal-dir", site.walDirectory), ("data-dir", site.directory),
            ("snap-dir", site.directory + "/member/snap"),
        ]
        invocation.console.info("restoring snapshot", fields)
        let founding = NewClusterRecords(founders: founders, bump: bump, dropsLeases: dropsLeases, format: site.format)
        // Restoring from a data directory is Covey's extension. Under the name etcdutl, only files are accepted.
        if !invocation.console.isEtcdutl, try GoFileErrors.isDirectory(path) {
            try RestoreFromDataDirectory.fill(site, path, wal: invocation.path("source-wal-dir"), founding, invocation.console)
        } else {
            let file = try BoltFile(path)
            try check(file, skipsHash: values.bool("skip-hash-check"), invocation.console)
            try fillStore(site, file, founding, invocation.console)
        }
        if ["for-etcd", "drop-cluster-version"].contains(where: { values.option($0) != nil && values.bool($0) }) {
            try forgetVersions(of: site.data)
        }
        for member in founders.members {
            invocation.console.info(
                "added member",
                [
                    ("cluster-id", "\(founders.cluster)"), ("local-member-id", "0"), ("added-peer-id", "\(member.id)"),
                ], json: [("added-peer-peer-urls", UtilConsole.list(member.peerURLs))])
        }
        try writeLog(site, own, founders, founding.index)
        try site.finish()
        invocation.console.info("restored snapshot", fields)
    }

    /// Verifies the snapshot's SHA-256. With --skip-hash-check, validates every page of the database instead.
    private static func check(_ file: BoltFile, skipsHash: Bool, _ console: UtilConsole) throws(ToolError) {
        guard !skipsHash else {
            do throws(BoltDamage) { try file.image().check() } catch { throw ToolError(.error, "\(file.path): \(error)") }
            return
        }
        let digest: BoltFile.Digest
        do throws(BoltDamage) { digest = try file.digest() } catch { throw ToolError(.error, "\(file.path): \(error)") }
        switch digest {
        case .good: return
        case .absent:
            throw ToolError(
                .error, "snapshot missing hash but --skip-hash-check=false",
                advice: "\(file.path) is a database file, or a snapshot that was cut off: it has \(file.fileBytes) bytes, "
                    + "which is not a multiple of 512 plus 32. Use another copy; "
                    + "only a database copied from a data directory legitimately has no hash.")
        case .bad(let expected, let found):
            let shown = { (digest: Bytes) in
                console.isEtcdutl
                    ? "[\(digest.map { "\($0)" }.joined(separator: " "))]" : Hexadecimal.encode(digest)
            }
            throw ToolError(
                .error, "expected sha256 \(shown(expected)), got \(shown(found))",
                advice: "\(file.path) was changed after it was saved. Use another copy or backup.")
        }
    }

    private static func fillStore(
        _ site: DataDirectoryBuilder, _ file: BoltFile, _ founding: NewClusterRecords, _ console: UtilConsole
    ) throws(ToolError) {
        var facts = BoltImageMetadata()
        var leased = LeasedKeys()
        var tooFar = false
        var check = StoreRecordValidator()
        do throws(BoltImageImportError) {
            try BoltImageImporter.load(
                file.path, into: site.data.store, format: site.format,
                leavingOut: Set([.members, .membersRemoved] + (founding.dropsLeases ? [.lease] : [])),
                check: { table, key, value in
                    facts.collect(table, key, value)
                    if founding.dropsLeases, table == .key { leased.collect(key, value) }
                    return check.problem(table, key, value)
                },
                adding: { load throws(StoreError) in
                    if let version = loweredVersion(facts) {
                        try load.put(.cluster, Bytes("clusterVersion".utf8), Bytes(version.description.utf8))
                        console.info(
                            "lowered the cluster version to this server's",
                            [("from", facts.clusterVersion ?? ""), ("to", "\(version)")])
                    }
                    // Upstream's tool counts from the newest record, and members that either tool has restored must agree.
                    let isAsUpstream = console.isEtcdutl && !founding.dropsLeases && founding.bump > facts.revision - facts.newestRecord
                    guard let records = founding.records(after: isAsUpstream ? facts.newestRecord : facts.revision, deleting: leased) else {
                        tooFar = true
                        return
                    }
                    for record in records { try load.put(record.table, record.key, record.value, append: record.isLast) }
                })
        } catch { throw ToolError(.error, "\(error)") }
        if tooFar { throw founding.bumpTooLargeError }
    }

    /// The cluster version to write if the snapshot's is newer than Covey supports; otherwise nil. Lowering it is safe, because the rest of
    /// such a snapshot is readable.
    private static func loweredVersion(_ facts: BoltImageMetadata) -> ClusterVersion? {
        guard let text = facts.clusterVersion, let version = ClusterVersion(text),
            version.release > CompatibilityVersion.newest.version
        else { return nil }
        return CompatibilityVersion.newest.version
    }

    private static func writeLog(
        _ site: DataDirectoryBuilder, _ own: MemberRecord, _ founders: InitialMembers, _ index: LogIndex
    ) throws(ToolError) {
        let entries = founders.entries.enumerated().map {
            WALEntry(term: 1, index: LogIndex($0.offset + 1), kind: 1, data: $0.element)
        }
        let confState = founders.confState.encoded()
        let segment = WALEncoder.firstSegment(
            WALMemberIdentity(member: own.id, cluster: founders.cluster), entries,
            WALHardState(term: 1, vote: founders.members[0].id, commit: index),
            snapshot: WALSnapshotRecord(index: index, term: 1, confState: confState))
        var anonymous: [MemberRecord] = []
        for var member in founders.members {
            // Leave the name empty, because each member publishes its own name when it starts.
            member.name = ""
            anonymous.append(member)
        }
        let document = Membership(members: anonymous, removed: [], version: nil).snapshotDocument
        do throws(LogError) {
            // Save the .snap file first, because it must be durable before the WAL refers to it.
            try site.data.snap.save(SnapFile(data: document, index: index, term: 1, confState: confState))
            try DiskLog.create(site.data.wal, firstSegment: segment)
        } catch { throw ToolError(.error, "\(error)") }
    }
}
