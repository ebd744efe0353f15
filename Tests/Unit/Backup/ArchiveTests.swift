// Writes a snapshot and changes to a target, and restores them, also after the target has tampered with them.

import Backup
import BackupModel
import BackupTargets
import Crypto
import Digest
import Formats
import Glibc
import Linux
import MVCC
import Primitives
import Protobuf
import TestSupport
import Testing

private final class ArchiveTestDirectory {
    let path = temporaryDirectory("backup")
    deinit { bestEffort { try FileSystem.removeTree(path) } }
    func callAsFunction(_ name: String) -> String { path + "/" + name }
}

/// A history of keys, in the forms in which a watch reports it and a member stores it.
private struct KeyHistory {
    var changes: [ChangeRecord] = []

    /// Puts with a deletion at every fifth revision; some revisions have two keys.
    init(_ revisions: ClosedRange<Int64>) {
        for revision in revisions {
            if revision % 5 == 0 {
                changes.append(
                    ChangeRecord(.delete, revision: revision, pair: KeyValue(key: Self.key(revision - 1), modRevision: revision).encoded()))
                continue
            }
            for part in 0..<(revision % 3 == 0 ? Int64(2) : 1) {
                let pair = KeyValue(
                    key: Self.key(revision) + (part == 0 ? [] : [0x62]), createRevision: revision, modRevision: revision, version: 1,
                    value: [UInt8](repeating: UInt8(revision & 255), count: Int(revision) * 37 % 3000),
                    lease: revision % 7 == 0 ? revision : 0)
                changes.append(ChangeRecord(.put, revision: revision, pair: pair.encoded()))
            }
        }
    }

    static func key(_ revision: Int64) -> [UInt8] { Array("/registry/\(revision)".utf8) }

    /// The records of the key bucket up to a revision.
    func stored(_ end: Int64) -> [[UInt8]: [UInt8]] {
        var found: [[UInt8]: [UInt8]] = [:]
        var (revision, sub): (Int64, Int64) = (0, 0)
        for change in changes where change.revision <= end {
            sub = change.revision == revision ? sub + 1 : 0
            revision = change.revision
            let key = RevisionKey.encode(Revision(main: revision, sub: sub), isTombstone: change.kind == .delete)
            let pair = try! KeyValue(decoding: change.pair)
            found[key] = change.kind == .delete ? KeyValue(key: pair.key).encoded() : change.pair
        }
        return found
    }

    func snapshot(_ end: Int64, _ path: String) throws {
        let keys = stored(end).sorted { $0.key.rawSpan.compare($1.key.rawSpan) < 0 }
        let buckets: [(String, [(key: [UInt8], value: [UInt8])])] = [
            ("alarm", [(AlarmMember(memberID: 9, alarm: .nospace).encoded(), [])]), ("cluster", []),
            ("key", keys.map { ($0.key, $0.value) }),
            ("lease", [([0, 0, 0, 0, 0, 0, 0, 7], LeasePB.Lease(id: 7, ttl: 99).encoded())]),
            ("meta", [(Array("consistent_index".utf8), [0, 0, 0, 0, 0, 0, 0, 9])]),
        ]
        var plan = BoltLayoutPlanner()
        for (name, pairs) in buckets {
            plan.open(name)
            for pair in pairs { plan.add(keyBytes: pair.key.count, valueBytes: pair.value.count) }
        }
        var writer = BoltImageWriter(plan.finish())
        for (name, pairs) in buckets {
            writer.open(name)
            for pair in pairs { writer.add(pair.key.rawSpan, pair.value.rawSpan) }
        }
        writer.finish()
        let file = try HashingFileWriter(path)
        try file.append(writer.output + SHA256Digest.hash(writer.output))
        _ = try file.finish()
    }
}

private func bucket(_ name: String, _ path: String) throws -> [[UInt8]: [UInt8]] {
    let image = try DatabaseFile(path).image()
    var found: [[UInt8]: [UInt8]] = [:]
    guard let bucket = try image.bucket(name) else { return found }
    try image.forEach(bucket) { key, value in found[[UInt8](key)] = [UInt8](value) }
    return found
}

private func credentials(of name: String = "agent:kv1", by ca: CertificateAuthority) throws -> BackupCredentials {
    let key = try PrivateKey.generate()
    let certificate = try ca.issue(CertificateTemplate(commonName: name, now: 1000, validitySeconds: 1), for: key)
    return try BackupCredentials(agent: certificate, agentKey: key, trust: BackupTrust(cas: [ca.certificate]))
}

@Suite struct ArchiveTests {
    private var timeline = BackupTimeline(cluster: "main", id: 7)
    private let story = KeyHistory(2...120)
    private let owner = AgeIdentity.generate()
    private let start = BackupTimestamp.parse("2026-12-18T14:00:00Z")!
    private let directory = ArchiveTestDirectory()
    private let ca: CertificateAuthority
    private let host: BackupCredentials
    private let target: DirectoryTarget
    private let archive: BackupArchive

    /// A backup at revision 40, and changes up to 120. The runs overlap, as they do after the backup host changes.
    init() throws {
        ca = try CertificateAuthority.create(name: "agents", now: 1000, validitySeconds: 1)
        host = try credentials(by: ca)
        mkdir(directory("target"), 0o700)
        target = DirectoryTarget(directory("target"))
        archive = BackupArchive(target, BackupTrust(cas: [ca.certificate], distrustedHosts: ["evicted"]))
        try backUp(40, host)
        try record(39...70, run: "0a", host)
        try record(66...120, run: "0b", host)
    }

    /// The history advances by one revision a second.
    private func time(_ revision: Int64) -> BackupTimestamp { BackupTimestamp(seconds: start.seconds + revision) }

    /// A user is added every 25 revisions, and each lease exists from its first use on.
    private func state(_ revision: Int64) -> ClusterState {
        var state = ClusterState()
        state.buckets["authUsers"] = Dictionary(uniqueKeysWithValues: (0..<max(0, revision / 25 - 1)).map { ([UInt8(0x61 + $0)], [1]) })
        state.buckets[ClusterState.leases] = Dictionary(
            uniqueKeysWithValues: stride(from: 7, through: revision, by: 7).map {
                (ClusterState.leaseKey($0), LeasePB.Lease(id: $0, ttl: 92 + $0).encoded())
            })
        return state
    }

    @discardableResult private func backUp(_ revision: Int64, _ signer: BackupCredentials) throws -> BackupManifest {
        let path = directory("taken-\(revision).db")
        try story.snapshot(revision, path)
        let file = try PKIFileSystem.local.digest(path)
        let staged = StagedSnapshot(
            path: path, file: .init(bytes: Int64(file.size), sha256: file.sha256), facts: try DatabaseFile(path).facts(),
            taken: time(revision))
        let backup = FullBackup(to: [owner.recipient], ownKey: .generate(), signer, rateBytesMax: 1 << 30)
        let files = [OperatorBundleFile("inventory.yaml", [65])]
        var manifest = try backup.take(staged, in: timeline, into: target, host: "kv1", operatorFiles: files) { $0.uid = "uid" }
        try backup.readBack(manifest, from: target)
        manifest.state = .verified(start)
        try backup.write(manifest, target)
        return manifest
    }

    /// Writes a segment every ten revisions. The `missed` ones are seen only together with the next.
    private func record(
        _ revisions: ClosedRange<Int64>, run: String, _ signer: BackupCredentials, of history: KeyHistory? = nil,
        missed: Range<Int64> = 0..<0, knowsUsers: Bool = true
    ) throws {
        var clock = RevisionClock()
        var buffer = ChangeBuffer(.init(timeline, host: "kv1", coveyVersion: "1"), run: run, after: revisions.lowerBound - 1)
        for revision in revisions {
            guard !missed.contains(revision) else { continue }
            let now = time(revision)
            clock.record(revision, at: now)
            buffer.add((history ?? story).changes.filter { $0.revision <= revision }) { (clock.moment(of: $0, now: now), $0) }
            var checkpoint = ChangeBuffer.Checkpoint(
                state: state(revision), revision: revision, index: UInt64(2 * revision), requested: now, received: now)
            checkpoint.continuousSince = clock.continuousSince
            if !knowsUsers { checkpoint.state.buckets["authUsers"] = nil }
            buffer.add(checkpoint)
            while let next = buffer.next(isDue: revision % 10 == 0, orHeartbeat: false) {
                var header = next.header
                header.isEncrypted = true
                let content = try PackedFileWriter.pack(next.content ?? [], to: [owner.recipient])
                try ChangeSegment(header, content: content, signer).upload(to: target)
                buffer.remove(next.header)
            }
        }
    }

    private var listing: BackupListing { get throws { try archive.listing(of: "main", uid: "uid") } }
    private func file(endingAt revision: Int64) throws -> String {
        directory("target/\(try #require(try listing.changeFiles.first { $0.last == revision }))")
    }

    /// Compares the result with the history.
    @discardableResult private func restore(_ point: RestoreChain.RestorePoint, from planned: BackupListing? = nil) throws -> Int64 {
        let (catalog, path) = (BackupCatalog(), directory("restored.db"))
        catalog.sources = [.init(name: "near", archive, try planned ?? listing)]
        let restored = try catalog.firstIntact(of: try catalog.candidates(point), log: { _ in }) { candidate throws(ArchiveError) in
            try archive.restore(candidate.chain, with: [owner], to: .init(named: path))
        }.value
        let revision = restored.point.revision
        #expect(try bucket("key", path) == story.stored(revision), "revision \(revision)")
        // Until the first change after the full backup, its own buckets are used.
        for (name, entries) in state(revision).buckets where revision >= 42 {
            #expect(try bucket(name, path) == entries, "\(name) at \(revision)")
        }
        #expect(try DatabaseFile(path).facts().alarms == ["NOSPACE"])
        return revision
    }

    /// How far a restore of the newest data says that it can go; nil if it succeeds.
    private func reach() throws -> Int64? {
        do { try restore(.newest) } catch ArchiveError.endsEarly(_, let point, _) { return try restore(.revision(point.revision)) }
        return nil
    }

    private func damage(in planned: BackupListing? = nil) throws -> [String] {
        var scrubber = TargetScrubber()
        return try scrubber.run(archive, try planned ?? listing)
    }

    @Test func `a listing ignores symbolic links`() throws {
        let objects = try target.list("main/").map(\.name)
        try #require(!objects.isEmpty && symlink("loop", directory("target/loop")) == 0)
        #expect(try target.list("main/").map(\.name) == objects)
        try #require(symlink("loop", directory("target/main/loop")) == 0)
        #expect(try target.list("main/").map(\.name) == objects)
        #expect(throws: TargetError.self) { try target.writeAll("main/loop/file", [1]) }
    }

    @Test func `every revision and every moment is restored with its leases and users, also from merged files`() throws {
        for isMerged in [false, true] {
            if isMerged {
                var later = try listing.manifests[0]
                later.taken = time(500)
                try BackupPruner.merge(archive, try listing, before: later)
                #expect(try listing.changeFiles.count == 2)
            }
            for revision: Int64 in [40, 41, 49, 50, 66, 70, 71, 99, 100, 119] {
                #expect(try restore(.revision(revision)) == revision)
                #expect(try restore(.moment(BackupTimestamp(nanoseconds: time(revision).nanoseconds + 500_000_000))) == revision)
            }
            #expect(try restore(.newest) == 120 && damage() == [])
        }
        #expect(try archive.operatorFiles(of: try listing.manifests[0], with: [owner]) == [OperatorBundleFile("inventory.yaml", [65])])
        for point: RestoreChain.RestorePoint in [.revision(39), .revision(121), .moment(time(39)), .moment(time(121))] {
            #expect(throws: ArchiveError.self) { try restore(point) }
        }
    }

    @Test func `users that one run has recorded outlast a later one that knows only leases`() throws {
        for file in try listing.changeFiles where file.run == "0b" { try FileSystem.removeTree(directory("target/\(file)")) }
        try record(66...120, run: "0c", host, knowsUsers: false)
        #expect(try restore(.revision(74)) == 74)
    }

    @Test func `a moment that one run has missed comes from another, or is reported as not recorded`() throws {
        try record(41...120, run: "0c", host, missed: 76..<100)
        for revision: Int64 in [75, 76, 85, 99, 100, 110] { #expect(try restore(.moment(time(revision))) == revision) }

        for file in try listing.changeFiles where file.run == "0b" { try FileSystem.removeTree(directory("target/\(file)")) }
        for (wanted, expected): (Int64, Int64) in [(75, 75), (85, 75), (99, 75), (100, 100), (110, 110)] {
            let chain = try #require(try listing.chains(to: .moment(time(wanted)), in: timeline).first)
            let restored = try archive.restore(chain, with: [owner], to: .init(named: directory("\(wanted).db")))
            #expect(restored.point == RecoveryPoint(revision: expected, moment: time(expected)))
            #expect(restored.isEarlier == (expected < wanted))
        }
    }

    @Test func `a restore fails unless it has the Raft entry that a recovery plan promised`() throws {
        var chain = try #require(try listing.chains(to: .revision(120), in: timeline).first)
        #expect(try chain.base.facts.index == 9 && archive.reach(of: chain).point.index == 240)
        chain.requiredIndex = 241
        #expect(throws: ArchiveError.self) { try archive.restore(chain, with: [owner], to: .init(named: directory("x.db"))) }
    }

    enum Attack: CaseIterable { case truncate, flip, drop, swap, replay, forge, forgeAsOperator, forgeAsEvicted }

    @Test(arguments: Attack.allCases) func `a restore stops before a change file that was tampered with, and says where`(_ attack: Attack)
        throws
    {
        let (path, earlier, next) = (try file(endingAt: 100), try file(endingAt: 90), try file(endingAt: 110))
        var bytes = try FileSystem.read(path)
        func forge(_ signer: BackupCredentials) throws {
            let originals = try [earlier, next, try file(endingAt: 80), try file(endingAt: 120)].map { ($0, try FileSystem.read($0)) }
            var forged = story
            for index in forged.changes.indices where forged.changes[index].revision == 91 {
                forged.changes[index].pair = KeyValue(key: [1], createRevision: 91, modRevision: 91, version: 1).encoded()
            }
            try record(66...100, run: "0b", signer, of: forged)
            bytes = try FileSystem.read(path)
            try record(66...90, run: "0b", host)
            for (name, content) in originals { try FileSystem.write(content, to: name, mode: 0o600) }
        }
        switch attack {
        case .truncate: bytes.removeLast()
        case .flip: bytes[bytes.count - 20] ^= 1
        case .drop: break
        case .swap:
            let other = try FileSystem.read(next)
            try FileSystem.write(exchange(&bytes, with: other), to: next, mode: 0o600)
        case .replay: bytes = try FileSystem.read(earlier)
        case .forge: try forge(try credentials(by: .create(name: "agents", now: 1000, validitySeconds: 1)))
        case .forgeAsOperator: try forge(try credentials(of: "operator:eve", by: ca))
        case .forgeAsEvicted: try forge(try credentials(of: "agent:evicted", by: ca))
        }
        try attack == .drop ? FileSystem.remove(path) : FileSystem.write(bytes, to: path, mode: 0o600)
        #expect(try reach() == 90 && !damage().isEmpty)
        #expect(throws: ArchiveError.self) { try restore(.moment(time(115))) }
    }

    @Test func `the files of an evicted host are reported only until a backup supersedes them`() throws {
        let evicted = try credentials(of: "agent:evicted", by: ca)
        let backup = try backUp(60, evicted)
        try record(56...60, run: "0c", evicted)
        #expect(try Set(damage()).count >= 2)

        try backUp(100, host)
        #expect(try damage().isEmpty)
        #expect(throws: ArchiveError.self) { try restore(.backup(backup.name)) }

        try backUp(80, try credentials(of: "agent:evicted", by: .create(name: "agents", now: 1000, validitySeconds: 1)))
        #expect(try damage().count == 1)
    }

    @Test mutating func `a backup of a later timeline supersedes the files of an evicted host`() throws {
        let (evicted, ended) = (try credentials(of: "agent:evicted", by: ca), timeline)
        func isCutShort() throws -> Bool {
            try archive.isCutShort(try archive.reach(of: try #require(try listing.chains(to: .newest, in: ended).first)), in: try listing)
        }
        for file in try listing.changeFiles where file.run == "0b" { try FileSystem.remove(directory("target/\(file)")) }
        try record(66...80, run: "0b", evicted)
        try backUp(75, evicted)
        // This timeline has authenticated changes, but no authenticated backup.
        timeline = BackupTimeline(cluster: "main", id: 8)
        try backUp(85, evicted)
        try record(86...90, run: "0c", host)
        #expect(try isCutShort() && damage().count == 4)

        timeline = BackupTimeline(cluster: "main", id: 9)
        try backUp(100, host)
        #expect(try !isCutShort() && damage() == [])

        // The eviction explains no gap before the host's own files.
        try FileSystem.remove(try file(endingAt: 60))
        #expect(try isCutShort() && damage().count == 1)

        // Nor does it explain the loss of another host's manifest.
        timeline = BackupTimeline(cluster: "main", id: 8)
        try FileSystem.remove(directory("target/" + (try backUp(90, host).name.manifest)))
        #expect(try damage().count == 2)
    }

    @Test mutating func `changes that expired before an evicted host's backup are not missing`() throws {
        let ended = timeline
        func isCutShort() throws -> Bool {
            try archive.isCutShort(try archive.reach(of: try #require(try listing.chains(to: .newest, in: ended).first)), in: try listing)
        }
        for file in try listing.changeFiles where file.run == "0a" { try FileSystem.remove(directory("target/\(file)")) }
        timeline = BackupTimeline(cluster: "main", id: 8)
        try backUp(100, host)
        #expect(try isCutShort())
        timeline = ended
        try backUp(66, try credentials(of: "agent:evicted", by: ca))
        #expect(try !isCutShort())
    }

    @Test mutating func `a backup of an earlier timeline supersedes nothing in the current one`() throws {
        timeline = BackupTimeline(cluster: "main", id: 8)
        try backUp(50, host)
        try record(31...60, run: "0c", try credentials(of: "agent:evicted", by: ca))
        // The names of the run's files claim a time before the first timeline's backup.
        for var file in try listing.changeFiles where file.run == "0c" {
            let path = directory("target/\(file)")
            file.complete = time(10)
            try FileSystem.rename(path, to: directory("target/\(file)"))
        }
        #expect(try !damage().isEmpty)
    }

    @Test func `a forged full backup is not restored, and is reported`() throws {
        let forged = try backUp(100, try credentials(by: .create(name: "agents", now: 1000, validitySeconds: 1)))
        #expect(try listing.rejected.map(\.manifest.name) == [forged.name] && damage().count == 1)
        #expect(throws: ArchiveError.self) { try restore(.backup(forged.name)) }
        #expect(try restore(.newest) == 120)

        let path = directory("target/" + (try listing.manifests[0].name.manifest))
        let edited = String(decoding: try FileSystem.read(path), as: UTF8.self).replacing("\"host\": \"kv1\"", with: "\"host\": \"kv2\"")
        try FileSystem.write(Array(edited.utf8), to: path, mode: 0o600)
        #expect(try listing.manifests.isEmpty)
    }

    @Test func `a restore rejects wrong keys and a damaged snapshot, and falls back on the previous one`() throws {
        let later = try backUp(60, host)
        let chain = RestoreChain(.backup(later.name), base: later, runs: [])
        #expect(throws: ArchiveError.self) { try archive.restore(chain, with: [], to: .init(named: directory("x.db"))) }
        #expect(throws: ArchiveError.self) {
            try archive.restore(chain, with: [AgeIdentity.generate()], to: .init(named: directory("x.db")))
        }
        let path = directory("target/" + later.snapshotName)
        let (bytes, older) = (
            try FileSystem.read(path), try FileSystem.read(directory("target/" + (try listing.manifests[0].snapshotName)))
        )
        for damaged in [Array(bytes.dropLast()), bytes + [0], [], older] {
            try FileSystem.write(damaged, to: path, mode: 0o600)
            #expect(throws: ArchiveError.self) { try archive.restore(chain, with: [owner], to: .init(named: directory("x.db"))) }
            #expect(try !FileSystem.exists(directory("x.db")) && damage().count == 1)
        }
        #expect(try restore(.newest) == 120)
    }

    @Test func `a test restore is repeated after SIGHUP, but not after a failure`() async throws {
        let script = #"""
            #!/bin/sh
            echo >> "$0.runs"
            [ "$(wc -l < "$0.runs")" -gt 1 ] || kill -HUP $$
            echo "run $(wc -l < "$0.runs") failed"
            exit 1
            """#
        try FileSystem.write(Array(script.utf8), to: directory("covey"), mode: 0o700)
        let restore = TestRestore(binary: directory("covey"), directory: directory("trial"))
        let difference = await restore.difference(of: directory("taken-40.db"), from: try listing.manifests[0].facts)
        #expect(difference?.hasSuffix("run 2 failed") == true)
    }

    /// A target that accepts all writes but returns truncated objects.
    private final class TruncatingTarget: BackupTarget {
        let target: DirectoryTarget
        let title = "forgetful"
        init(_ target: DirectoryTarget) { self.target = target }
        func list(_ prefix: String) throws(TargetError) -> [StoredObject] { try target.list(prefix) }
        func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
            try target.read(name, at: offset, count: count).dropLast()
        }
        func write(_ name: String) throws(TargetError) -> any TargetUpload { try target.write(name) }
    }

    @Test func `reading back detects a truncated upload`() throws {
        let backup = FullBackup(to: [owner.recipient], ownKey: owner, host, rateBytesMax: 1 << 30)
        let manifest = try listing.manifests[0]
        try backup.readBack(manifest, from: target)
        #expect(throws: ArchiveError.self) { try backup.readBack(manifest, from: TruncatingTarget(target)) }
        let segment = try ChangeSegment(header(5...9), content: [1, 2, 3], host)
        #expect(throws: ArchiveError.self) { try segment.upload(to: TruncatingTarget(target)) }
    }

    private func header(_ revisions: ClosedRange<Int64>, in other: BackupTimeline? = nil) -> ChangeSegmentHeader {
        ChangeSegmentHeader(
            other ?? timeline, run: "0c", sequence: 0, first: revisions.lowerBound, last: revisions.upperBound, since: start,
            complete: start)
    }

    @Test func `truncated or mismatched segments are rejected`() throws {
        var writer = ChangeSegmentWriter(timeline, after: 4, host: "kv1", coveyVersion: "1")
        for revision in 5...9 as ClosedRange<Int64> { writer.add(story.changes.filter { $0.revision == revision }, timestamp: start) }
        let bytes = writer.finish()
        let name = header(5...9)
        func read(_ bytes: [UInt8], _ name: ChangeSegmentHeader) throws -> Int {
            var reader = ChangeSegmentReader(name)
            var count = 0
            // Byte by byte: a record may be cut anywhere.
            for byte in bytes {
                reader.feed([byte].rawSpan)
                while try reader.next() != nil { count += 1 }
            }
            try reader.finish()
            return count
        }
        #expect(try read(bytes, name) == story.changes.filter { (5...9).contains($0.revision) }.count)
        #expect(throws: ChangeSegmentCorruption.self) { try read(Array(bytes.dropLast()), name) }
        #expect(throws: ChangeSegmentCorruption.self) {
            try read(bytes, header(5...10))
        }
        #expect(throws: ChangeSegmentCorruption.self) {
            try read(bytes, header(5...9, in: BackupTimeline(cluster: "other", id: 7)))
        }
    }

    @Test func `revisions that a watch has skipped are noticed`() {
        let buffer = ChangeBuffer(.init(timeline, host: "kv1", coveyVersion: "1"), run: "a", after: 10)
        func missing(_ revisions: Int64...) -> Int64? {
            buffer.lastMissingRevision(in: revisions.map { ChangeRecord(.put, revision: $0, pair: []) })
        }
        #expect(missing(8, 10, 11, 11, 12) == nil)
        #expect(missing(12, 13) == 11)
        #expect(missing(11, 14, 15, 20, 21) == 19)
    }

    @Test func `stored changes and watch events produce the same segment`() throws {
        let changes = story.changes.filter { (5...60).contains($0.revision) }
        // The revision clock sampled the cluster at revisions 20, 30 and 44.
        func moment(_ revision: Int64) -> (moment: BackupTimestamp, through: Int64) {
            let end = ([20, 30, 44] as [Int64]).first { revision <= $0 } ?? .max
            return (BackupTimestamp(seconds: start.seconds + min(end, 99)), end)
        }
        var watched = ChangeSegmentWriter(timeline, after: 4, host: "kv1", coveyVersion: "1")
        for revision in 5...60 as ClosedRange<Int64> {
            watched.add(changes.filter { $0.revision == revision }, timestamp: moment(revision).moment)
        }
        var imported = ChangeSegmentWriter(timeline, after: 4, host: "kv1", coveyVersion: "1")
        for part in [5...17, 18...18, 19...60] as [ClosedRange<Int64>] {
            var records: [UInt8] = []
            for change in changes where part.contains(change.revision) {
                records.append(change.kind == .put ? 0x50 : 0x44)
                records.appendVarint(UInt64(change.pair.count))
                records += change.pair
            }
            try imported.add(records: records, timestamp: moment)
        }
        #expect(imported.finish() == watched.finish())
        let damaged: [[UInt8]] = [[0x50], [0x50, 5, 0x0a], [0x51, 0], [0x50, 2, 0x18, 9], [0x50, 0xff, 0xff, 0xff, 0xff, 0xff]]
        for damaged in damaged {
            var writer = ChangeSegmentWriter(timeline, after: 4, host: "kv1", coveyVersion: "1")
            #expect(throws: ChangeSegmentCorruption.self) { try writer.add(records: damaged, timestamp: moment) }
        }
    }

    @Test func `a write follows no link that was planted in the target`() throws {
        try FileSystem.write([1], to: directory("key"), mode: 0o600)
        for name in ["pin", "pin.part"] { try #require(symlink(directory("key"), directory("target/" + name)) == 0) }
        try target.writeAll("pin", [])
        #expect(try FileSystem.read(directory("key")) == [1])
    }

    @Test func `an unmounted share is not written to`() throws {
        let target = DirectoryTarget("/nonexistent/share", name: "near")
        #expect(throws: TargetError.self) { try target.writeAll("a/b", [1]) }
        #expect(try !FileSystem.exists("/nonexistent"))
    }

    @Test func `pruning keeps a backup that follows damaged changes`() throws {
        let (middle, retention) = (try backUp(100, host), RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 3600))
        try backUp(119, host)
        func pruned() throws -> [BackupName] {
            try BackupPruner.prune(archive, try listing, uid: "uid", retention, now: time(500), reallyRemoves: false).backups
        }
        #expect(try pruned() == [middle.name])
        try FileSystem.write([0], to: try file(endingAt: 90), mode: 0o600)
        #expect(try pruned() == [])
    }

    @Test(arguments: [0, 2]) func `pruning keeps a backup whose substitute is damaged`(damaged: Int) throws {
        try backUp(100, host)
        try backUp(119, host)
        try target.writeAll(try listing.bases(of: timeline)[damaged].snapshotName, [0])
        let retention = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: 3600)
        #expect(try BackupPruner.prune(archive, try listing, uid: "uid", retention, now: time(500)).backups == [])
    }

    @Test func `pruning removes unfinished backups and keeps retained ones`() throws {
        try target.writeAll(BackupName(timeline, revision: 3, taken: time(-200_000)).snapshot(isEncrypted: true), [1])
        let (retention, files) = (RetentionPolicy(hourly: 1, daily: 1, monthly: 1, pointInTimeSeconds: 60), try listing.changeFiles.count)
        #expect(try BackupPruner.prune(archive, try listing, uid: "uid", retention, now: time(500), reallyRemoves: false).backups == [])
        _ = try BackupPruner.prune(archive, try listing, uid: "other", retention, now: time(500))
        #expect(try listing.incomplete.count == 1)
        _ = try BackupPruner.prune(archive, try listing, uid: "uid", retention, now: time(500))
        #expect(try listing.incomplete.isEmpty && listing.manifests.count == 1 && listing.changeFiles.count == files)
    }
}

// MARK: Files of other signers

extension ArchiveTests {
    private var names: Set<String> { get throws { Set(try target.list("main/").map(\.name)) } }

    private var otherTimeline: ArchiveTests {
        var other = self
        other.timeline.id += 1
        return other
    }

    private func foreignSigner() throws -> BackupCredentials { try credentials(by: .create(name: "agents", now: 1000, validitySeconds: 1)) }

    /// Keeps only the newest backup, and what the window needs.
    @discardableResult private func prune(as other: BackupArchive? = nil, window: Int64 = 0) throws -> RetentionPolicy.Verdict {
        let archive = other ?? archive
        let retention = RetentionPolicy(hourly: 0, daily: 0, monthly: 0, pointInTimeSeconds: window)
        return try BackupPruner.prune(archive, try archive.listing(of: "main", uid: "uid"), uid: "uid", retention, now: time(500))
    }

    private func merge() throws {
        var later = try listing.manifests[0]
        later.taken = time(500)
        try BackupPruner.merge(archive, try listing, before: later)
    }

    @Test func `a published record needs its key, a trusted signer and its own timeline`() throws {
        func publish(of timeline: BackupTimeline, by signer: BackupCredentials, keys: [AgeIdentity]) throws -> [UInt8]? {
            try target.writeAll(self.timeline.recordPath, PublishedRecord.encode([1, 2], of: timeline, to: [owner.recipient], signer))
            return try PublishedRecord.read(of: self.timeline, in: archive, with: keys)
        }
        #expect(try PublishedRecord.read(of: timeline, in: archive, with: [owner]) == nil)
        #expect(try publish(of: timeline, by: host, keys: [owner]) == [1, 2])
        #expect(throws: ArchiveError.self) { try publish(of: timeline, by: host, keys: [.generate()]) }
        #expect(throws: ArchiveError.self) { try publish(of: timeline, by: foreignSigner(), keys: [owner]) }
        #expect(throws: ArchiveError.self) { try publish(of: otherTimeline.timeline, by: host, keys: [owner]) }
    }

    @Test func `a timeline is a rival only if it went on after its successor's first backup`() throws {
        let successor = otherTimeline.timeline
        try otherTimeline.backUp(120, host)
        #expect(TimelineActivity([try listing]).rivals(of: successor) == [])

        try otherTimeline.backUp(100, host)
        let activity = TimelineActivity([try listing])
        #expect(activity.alternative(to: successor, at: time(110)) == timeline)
        #expect(activity.conflict(with: successor, now: time(130)) == timeline)
        #expect(activity.conflict(with: successor, now: time(1000)) == nil)
        #expect(activity.conflict(with: timeline, now: time(1000)) == successor)
        #expect(try listing.withoutRivals(of: nil).manifests == [])
    }

    @Test func `a cluster with the same UID and another CA prunes only its own backups`() throws {
        let signed = try names
        try target.writeAll(BackupName(timeline, revision: 3, taken: time(-200_000)).snapshot(isEncrypted: true), [1])
        let (production, staging) = (try names, try foreignSigner())
        let expired = try otherTimeline.backUp(100, staging)
        try otherTimeline.backUp(119, staging)

        let verdict = try prune(as: BackupArchive(target, staging.trust))
        #expect(try production.subtracting(names) == [])
        #expect(verdict.backups == [expired.name])
        #expect(verdict.unauthenticated == signed.sorted())
    }

    @Test func `pruning keeps and reports the files of another signer in its own timeline`() throws {
        let own = try names
        try backUp(30, try foreignSigner())
        try record(11...30, run: "0f", try foreignSigner())
        let foreign = try names.subtracting(own)
        try backUp(119, host)

        let verdict = try prune()
        #expect(try foreign.subtracting(names) == [])
        #expect(verdict.backups.map(\.revision) == [40] && Set(verdict.changeFiles.map(\.run)) == ["0a"])
        #expect(verdict.unauthenticated == foreign.sorted())
    }

    @Test func `merging keeps the files of another signer that look like its leftovers`() throws {
        try merge()
        try record(39...70, run: "0a", try foreignSigner())
        let before = try names
        try merge()
        #expect(try names == before)
    }

    @Test func `nothing is pruned while signatures are not checked`() throws {
        #expect(throws: ArchiveError.self) { try prune(as: BackupArchive(target, BackupTrust(cas: [], acceptsUnsigned: true))) }
    }
}

// MARK: Reading during maintenance

extension ArchiveTests {
    /// Runs `maintain` during one request. If that is a listing, it has only the files that existed both before and after.
    private final class InterruptedTarget: BackupTarget {
        let title = "interrupted"
        private let target: DirectoryTarget
        private let maintain: () throws -> Void
        private(set) var requestsLeft: Int

        init(_ target: DirectoryTarget, atRequest number: Int, _ maintain: @escaping () throws -> Void) {
            (self.target, requestsLeft, self.maintain) = (target, number, maintain)
        }

        private func count() {
            requestsLeft -= 1
            if requestsLeft == 0 { #expect(throws: Never.self, performing: maintain) }
        }

        func list(_ prefix: String) throws(TargetError) -> [StoredObject] {
            let before = try target.list(prefix)
            count()
            return try target.list(prefix).filter(before.contains)
        }

        func read(_ name: String, at offset: Int64, count bytes: Int) throws(TargetError) -> [UInt8] {
            count()
            return try target.read(name, at: offset, count: bytes)
        }

        func write(_ name: String) throws(TargetError) -> any TargetUpload { try target.write(name) }
    }

    enum Maintenance: CaseIterable { case merge, prune, both }

    @Test(arguments: Maintenance.allCases) func `maintenance during any request of a reader is not a loss`(_ kind: Maintenance) throws {
        for number in 1... {
            let test = try ArchiveTests()
            let target = InterruptedTarget(test.target, atRequest: number) {
                if kind != .merge {
                    try test.backUp(100, test.host)
                    try test.prune()
                }
                if kind != .prune { try test.merge() }
            }
            let reader = BackupArchive(target, test.archive.trust)
            let (catalog, path) = (BackupCatalog(), test.directory("restored.db"))
            catalog.sources = [.init(name: "near", reader, try reader.listing(of: "main", uid: "uid"))]
            let candidates = try catalog.candidates(.newest)

            _ = try catalog.firstIntact(of: candidates, log: { Issue.record("\($0)") }) { candidate throws(ArchiveError) in
                try reader.restore(candidate.chain, with: [test.owner], to: .init(named: path))
            }
            let isComplete = try bucket("key", path) == story.stored(120)
            try #require(isComplete, "request \(number)")
            let end = try reader.reach(of: candidates[0].chain)
            #expect(end.point.revision == 120 && end.damage.isEmpty, "request \(number)")
            var scrubber = TargetScrubber()
            #expect(try scrubber.run(reader, catalog.sources[0].listing) == [], "request \(number)")
            if target.requestsLeft > 0 { return }
        }
    }

    @Test func `a plan whose backups were pruned restores its revision from an older one`() throws {
        try backUp(60, host)
        try backUp(80, host)
        let planned = try listing
        try backUp(119, host)
        try #require(try prune(window: 3600).backups.map(\.revision) == [60, 80])
        try merge()
        #expect(try restore(.revision(90), from: planned) == 90)

        let error = #expect(throws: ArchiveError.self) { try restore(.backup(planned.manifests[1].name), from: planned) }
        #expect(error?.description.contains("was pruned") == true)
    }

    @Test(arguments: [true, false]) func `a loss after the listing is reported despite maintenance`(isDeleted: Bool) throws {
        let planned = try listing
        try backUp(100, host)
        try prune()
        try merge()
        let path = try file(endingAt: 120)
        try isDeleted ? FileSystem.remove(path) : FileSystem.write([0], to: path, mode: 0o600)
        let error = #expect(throws: ArchiveError.self) { try restore(.newest, from: planned) }
        #expect(error?.reach?.revision == 100)
        #expect(try !damage(in: planned).isEmpty)
    }

    @Test func `a timeline whose changes have expired promises only its backup`() throws {
        let heartbeat = ChangeSegmentHeader(timeline, run: "0b", sequence: 6, first: 121, last: 120, since: time(120), complete: time(130))
        try ChangeSegment(heartbeat, content: nil, host).upload(to: target)
        try target.writeAll(try listing.manifests[0].name.pin, [])
        try otherTimeline.backUp(119, host)
        try prune()
        #expect(try listing.chains(to: .newest, in: timeline).map(\.promised.revision) == [40])
    }
}
