// Writes a snapshot and changes to a target, and restores every revision.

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
    deinit { _ = try? RecursiveRemoval.remove(path) }
    func callAsFunction(_ name: String) -> String { path + "/" + name }
}

private enum RecursiveRemoval {
    static func remove(_ path: String) throws {
        guard let directory = opendir(path) else { return _ = unlink(path) }
        while let entry = readdir(directory) {
            let name = withUnsafePointer(to: &entry.pointee.d_name) {
                $0.withMemoryRebound(to: CChar.self, capacity: 256) { String(cString: $0) }
            }
            if name != "." && name != ".." { try remove(path + "/" + name) }
        }
        closedir(directory)
        rmdir(path)
    }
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

@Suite struct ArchiveTests {
    private let timeline = BackupTimeline(cluster: "main", id: 7)
    private let story = KeyHistory(2...120)
    private let owner = AgeIdentity.generate()
    private let start = BackupTimestamp.parse("2026-12-18T14:00:00Z")!

    /// A backup at revision 40 and changes up to 120, in a directory.
    private func filled(_ directory: ArchiveTestDirectory, encrypted: Bool = true) throws -> DirectoryTarget {
        mkdir(directory("target"), 0o700)
        let target = DirectoryTarget(directory("target"))
        try story.snapshot(40, directory("taken.db"))
        let file = try DatabaseFile(directory("taken.db"))
        let facts = try FileDigest.of(directory("taken.db"))
        let staged = StagedSnapshot(
            path: directory("taken.db"), file: .init(bytes: Int64(facts.size), sha256: facts.sha256), facts: try file.facts(), taken: start)
        let backup = FullBackup(to: encrypted ? [owner.recipient] : [], rateBytesMax: 1 << 30)
        var manifest = try backup.take(
            staged, in: timeline, into: target, host: "kv1", operatorFiles: [OperatorBundleFile("inventory.yaml", [65])]
        ) { _ in }
        try backup.readBack(manifest, from: target)
        manifest.state = .verified(start)
        try FullBackup.write(manifest, target)
        // The segments overlap, as they do after the backup host changes.
        for revisions in [39...70, 66...100, 101...120] as [ClosedRange<Int64>] {
            var writer = ChangeSegmentWriter(timeline, host: "kv1", coveyVersion: "1")
            for revision in revisions {
                writer.add(story.changes.filter { $0.revision == revision }, timestamp: BackupTimestamp(seconds: start.seconds + revision))
            }
            writer.add(LeaseRecord(id: 49, grantedSeconds: 300))
            let name = ChangeSegmentName(
                timeline, revisions, complete: BackupTimestamp(seconds: start.seconds + revisions.upperBound), isEncrypted: encrypted)
            let packed = try PackedFileWriter(target, "\(name)", to: encrypted ? [owner.recipient] : [])
            try packed.append(writer.finish())
            _ = try packed.finish()
        }
        return target
    }

    @Test func `an entry that cannot be examined fails a listing only if it is below the prefix`() throws {
        let directory = ArchiveTestDirectory()
        let target = try filled(directory)
        let objects = try target.list("main/").map(\.name)
        try #require(!objects.isEmpty && symlink("loop", directory("target/loop")) == 0)
        #expect(try target.list("main/").map(\.name) == objects)
        try #require(symlink("loop", directory("target/main/loop")) == 0)
        #expect(throws: TargetError.self) { try target.list("main/") }
    }

    @Test func `every revision after a full backup can be restored`() throws {
        let directory = ArchiveTestDirectory()
        let archive = BackupArchive(try filled(directory))
        let contents = try archive.contents(of: "main")
        #expect(contents.manifests.count == 1 && contents.segments.count == 3 && contents.incomplete.isEmpty)
        for revision: Int64 in [40, 41, 70, 99, 120] {
            let restored = try archive.restore(try contents.chain(.revision(revision)), with: [owner], to: directory("restored.db"))
            #expect(restored.revision == revision)
            #expect(try bucket("key", restored.path) == story.stored(revision), "revision \(revision)")
            let facts = try DatabaseFile(restored.path).facts()
            #expect(facts.revision == revision && facts.alarms == ["NOSPACE"])
        }
        let newest = try archive.restore(try contents.chain(.newest), with: [owner], to: directory("restored.db"))
        #expect(newest.revision == 120)
        let leases = try bucket("lease", newest.path).values.map { try LeasePB.Lease(decoding: $0) }
        // One TTL comes from the backup, one from the changes, and one is unknown.
        #expect(
            leases.first { $0.id == 7 }?.ttl == 99 && leases.first { $0.id == 49 }?.ttl == 300 && leases.first { $0.id == 77 }?.ttl == 60)
        #expect(try archive.operatorFiles(of: contents.manifests[0], with: [owner]) == [OperatorBundleFile("inventory.yaml", [65])])
    }

    @Test func `a point-in-time restore ends at the last change before that time`() throws {
        let directory = ArchiveTestDirectory()
        let archive = BackupArchive(try filled(directory, encrypted: false))
        let moment = BackupTimestamp(nanoseconds: start.nanoseconds + 77_500_000_000)
        let restored = try archive.restore(try archive.contents().chain(.moment(moment)), with: [], to: directory("restored.db"))
        #expect(restored.revision == 77 && restored.moment == BackupTimestamp(seconds: start.seconds + 77))
        #expect(try bucket("key", restored.path) == story.stored(77))
    }

    @Test func `a restore rejects wrong keys and tampered files`() throws {
        let directory = ArchiveTestDirectory()
        let target = try filled(directory)
        let archive = BackupArchive(target)
        let chain = try archive.contents().chain(.revision(40))
        #expect(throws: ArchiveError.self) { try archive.restore(chain, with: [], to: directory("x.db")) }
        #expect(throws: ArchiveError.self) { try archive.restore(chain, with: [AgeIdentity.generate()], to: directory("x.db")) }
        let path = directory("target") + "/" + chain.base.snapshotName
        let bytes = try FileSystem.read(path)
        for damaged in [Array(bytes.dropLast()), Array(bytes.dropLast(5000)), bytes + [0], []] {
            try FileSystem.write(damaged, to: path, mode: 0o600)
            #expect(throws: ArchiveError.self) { try archive.restore(chain, with: [owner], to: directory("x.db")) }
            #expect(try !FileSystem.exists(directory("x.db")))
        }
    }

    /// A target that accepts all writes but returns truncated objects.
    private final class TruncatingTarget: BackupTarget {
        let target: DirectoryTarget
        let title = "forgetful"
        /// Bytes of each object that are still there.
        var kept = Int.max
        init(_ target: DirectoryTarget) { self.target = target }
        func list(_ prefix: String) throws(TargetError) -> [StoredObject] { try target.list(prefix) }
        func read(_ name: String, at offset: Int64, count: Int) throws(TargetError) -> [UInt8] {
            try target.read(name, at: offset, count: min(count, max(0, kept - Int(offset))))
        }
        func write(_ name: String) throws(TargetError) -> any TargetUpload { try target.write(name) }
        func remove(_ name: String) throws(TargetError) { try target.remove(name) }
        func removeUnfinished(_ prefix: String, now: BackupTimestamp) throws(TargetError) {}
    }

    @Test func `reading back detects a truncated upload`() throws {
        let directory = ArchiveTestDirectory()
        mkdir(directory("target"), 0o700)
        let target = TruncatingTarget(DirectoryTarget(directory("target")))
        try story.snapshot(40, directory("taken.db"))
        let file = try FileDigest.of(directory("taken.db"))
        let staged = StagedSnapshot(
            path: directory("taken.db"), file: .init(bytes: Int64(file.size), sha256: file.sha256),
            facts: try DatabaseFile(directory("taken.db")).facts(), taken: start)
        let backup = FullBackup(to: [owner.recipient], rateBytesMax: 1 << 30)
        let manifest = try backup.take(staged, in: timeline, into: target, host: "kv1", operatorFiles: []) { _ in }
        try backup.readBack(manifest, from: target)
        target.kept = Int(manifest.stored.bytes) - 1
        #expect(throws: ArchiveError.self) { try backup.readBack(manifest, from: target) }
    }

    @Test func `truncated or mismatched segments are rejected`() throws {
        var writer = ChangeSegmentWriter(timeline, host: "kv1", coveyVersion: "1")
        for revision in 5...9 as ClosedRange<Int64> { writer.add(story.changes.filter { $0.revision == revision }, timestamp: start) }
        let bytes = writer.finish()
        let name = ChangeSegmentName(timeline, 5...9, complete: start, isEncrypted: true)
        func read(_ bytes: [UInt8], _ name: ChangeSegmentName) throws -> Int {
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
            try read(bytes, ChangeSegmentName(timeline, 5...10, complete: start, isEncrypted: true))
        }
        #expect(throws: ChangeSegmentCorruption.self) {
            try read(bytes, ChangeSegmentName(BackupTimeline(cluster: "other", id: 7), 5...9, complete: start, isEncrypted: true))
        }
    }

    @Test func `stored changes and watch events produce the same segment`() throws {
        let changes = story.changes.filter { (5...60).contains($0.revision) }
        // The revision clock sampled the cluster at revisions 20, 30 and 44.
        func moment(_ revision: Int64) -> (moment: BackupTimestamp, through: Int64) {
            let end = ([20, 30, 44] as [Int64]).first { revision <= $0 } ?? .max
            return (BackupTimestamp(seconds: start.seconds + min(end, 99)), end)
        }
        var watched = ChangeSegmentWriter(timeline, host: "kv1", coveyVersion: "1")
        for revision in 5...60 as ClosedRange<Int64> {
            watched.add(changes.filter { $0.revision == revision }, timestamp: moment(revision).moment)
        }
        var (imported, leases) = (ChangeSegmentWriter(timeline, host: "kv1", coveyVersion: "1"), Set<Int64>())
        for part in [5...17, 18...18, 19...60] as [ClosedRange<Int64>] {
            var records: [UInt8] = []
            for change in changes where part.contains(change.revision) {
                records.append(change.kind == .put ? 0x50 : 0x44)
                records.appendVarint(UInt64(change.pair.count))
                records += change.pair
            }
            try imported.add(records: records, leases: &leases, timestamp: moment)
        }
        #expect(imported.finish() == watched.finish())
        #expect(leases == [7, 14, 21, 28, 42, 49, 56])
        let damaged: [[UInt8]] = [[0x50], [0x50, 5, 0x0a], [0x51, 0], [0x50, 2, 0x18, 9], [0x50, 0xff, 0xff, 0xff, 0xff, 0xff]]
        for damaged in damaged {
            var writer = ChangeSegmentWriter(timeline, host: "kv1", coveyVersion: "1")
            #expect(throws: ChangeSegmentCorruption.self) { try writer.add(records: damaged, leases: &leases, timestamp: moment) }
        }
    }

    @Test func `an unmounted share is not written to`() throws {
        let target = DirectoryTarget("/nonexistent/share", name: "near")
        #expect(throws: TargetError.self) { try target.writeAll("a/b", [1]) }
        #expect(try !FileSystem.exists("/nonexistent"))
    }

    @Test func `pruning removes unfinished backups and keeps retained ones`() throws {
        let directory = ArchiveTestDirectory()
        let target = try filled(directory)
        try target.writeAll(
            BackupName(timeline, revision: 3, taken: BackupTimestamp(seconds: start.seconds - 200_000)).snapshot(isEncrypted: true), [1])
        let retention = RetentionPolicy(hourly: 1, daily: 1, monthly: 1, pointInTimeSeconds: 60)
        let now = BackupTimestamp(seconds: start.seconds + 500)
        #expect(try BackupPruner.run(target, timeline, retention, now: now, reallyRemoves: false).backups == [])
        #expect(try BackupArchive(target).contents().incomplete.count == 1)
        _ = try BackupPruner.run(target, timeline, retention, now: now)
        let left = try BackupArchive(target).contents()
        #expect(left.incomplete.isEmpty && left.manifests.count == 1 && left.segments.count == 3)
    }
}
