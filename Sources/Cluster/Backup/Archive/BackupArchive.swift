// Lists the backups in a target, and restores one to a snapshot file. `covey backup ls`, test restores and real restores use it:
//
//     let archive = BackupArchive(try Targets.open(settings))
//     let contents = try archive.contents(of: "main")
//     let chain = try contents.chain(.moment(moment))                          // or .newest, .revision(n), .backup(name)
//     let restored = try archive.restore(chain, with: identities, to: path)    // an etcd snapshot file, digest and all
//
// All functions block, and use constant memory.

import BackupModel
import BackupTargets
import Crypto
import Formats
import Glibc
import Linux
import Primitives

package final class BackupArchive {
    package struct Contents: Sendable {
        package var manifests: [BackupManifest] = []
        package var segments: [ChangeSegmentName] = []
        package var heartbeats: [BackupTimeline: ChangeRecorderHeartbeat] = [:]
        /// Backups without a manifest, which are being taken now or were interrupted.
        package var incomplete: [BackupName] = []
        /// Manifests that cannot be used, with the reason.
        package var unreadable: [BackupManifest.ParseError] = []

        /// The timeline of the newest backup. A new timeline begins when a cluster is restored or recreated, because its ID changes.
        package var newestTimeline: BackupTimeline? { manifests.max { $0.name.taken < $1.name.taken }?.name.timeline }

        /// The backup and change segments needed for a restore, from one timeline (nil for the newest).
        package func chain(
            _ restorePoint: RestoreChain.RestorePoint, in timeline: BackupTimeline? = nil, acceptsUnverified: Bool = false
        ) throws(ArchiveError) -> RestoreChain {
            let named: BackupTimeline? = if case .backup(let name) = restorePoint { name.timeline } else { nil }
            guard let timeline = named ?? timeline ?? newestTimeline else { throw .chain(.noBackup) }
            do throws(RestoreChain.Refusal) {
                return try RestoreChain(
                    restorePoint, manifests: manifests.filter { $0.name.timeline == timeline },
                    segments: segments.filter { $0.timeline == timeline },
                    known: heartbeats[timeline], acceptsUnverified: acceptsUnverified)
            } catch { throw .chain(error) }
        }

        /// Finds a backup by user input: `latest`, a revision, or a prefix of its name.
        package func find(_ text: String) throws(ArchiveError) -> BackupManifest {
            let ascending = manifests.sorted { $0.name.taken < $1.name.taken }
            if text == "latest" {
                guard let last = ascending.last(where: \.state.isVerified) ?? ascending.last else { throw .chain(.noBackup) }
                // Within one timeline, the revision orders backups reliably even if the hosts' clocks differ.
                return manifests.filter { $0.name.timeline == last.name.timeline && $0.state.isVerified == last.state.isVerified }
                    .max { $0.name < $1.name } ?? last
            }
            let found = ascending.filter { $0.name.short.hasPrefix(text) || $0.name.description == text || "\($0.name.revision)" == text }
            guard let last = found.last else { throw .unknown("there is no backup \(text); see: covey backup ls") }
            guard found.count == 1 || found.allSatisfy({ $0.name.revision == last.name.revision }) else {
                throw .unknown(
                    "\(text) matches several backups: " + found.map(\.name.short).joined(separator: ", ") + "; use a longer prefix")
            }
            return last
        }
    }

    /// The result of `restore`.
    package struct Restored: Sendable {
        package var path: String
        package var revision: Int64
        /// The time of the last change, or of the backup if no changes were applied.
        package var moment: BackupTimestamp
        /// How many changes were added to the full backup.
        package var changes: Int64
        package var file: BackupManifest.StoredFile
    }

    package let target: any BackupTarget

    package init(_ target: any BackupTarget) { self.target = target }

    /// `cluster`: nil for the backups of all clusters.
    package func contents(of cluster: String? = nil) throws(ArchiveError) -> Contents {
        var contents = Contents()
        var backups: Set<BackupName> = []
        do throws(TargetError) {
            for object in try target.list(cluster.map { $0 + "/" } ?? "") {
                switch BackupObjectName(object.name) {
                case .manifest(let name):
                    let bytes = try target.readAll(object.name, bytesMax: BackupManifest.bytesMax)
                    do throws(BackupManifest.ParseError) { contents.manifests.append(try BackupManifest(bytes, of: name)) } catch {
                        contents.unreadable.append(error)
                    }
                case .snapshot(let name, _): backups.insert(name)
                case .changes(let name): contents.segments.append(name)
                case .heartbeat(let timeline):
                    contents.heartbeats[timeline] = ChangeRecorderHeartbeat(try target.readAll(object.name, bytesMax: 4096))
                case .operatorBundle, nil: break
                }
            }
        } catch { throw .target(error) }
        contents.incomplete = backups.subtracting(contents.manifests.map(\.name)).sorted()
        return contents
    }

    package typealias Progress = (_ done: Int64, _ all: Int64) throws(ArchiveError) -> Void

    /// Writes a snapshot file to `path`. Applying changes temporarily needs a second file of the same size. `progress` may throw to cancel.
    package func restore(
        _ chain: RestoreChain, with identities: [AgeIdentity], to path: String, progress: Progress = { _, _ in }
    ) throws(ArchiveError) -> Restored {
        let manifest = chain.base
        if chain.segments.isEmpty {
            let file = try fetch(manifest, with: identities, to: path, progress)
            return Restored(path: path, revision: manifest.facts.revision, moment: manifest.name.taken, changes: 0, file: file)
        }
        let basePath = path + ".base"
        defer { FileSystem.removeBestEffort(basePath) }
        _ = try fetch(manifest, with: identities, to: basePath, progress)
        let changes = try ReplayedChanges(after: manifest.facts.revision, chain.restorePoint, near: path)
        for segment in chain.segments where !changes.isComplete { try add(segment, with: identities, changes) }
        if case .revision(let wanted) = chain.restorePoint, changes.revision != wanted {
            throw .chain(.missing(after: changes.revision, chain.restorePoint))
        }
        let file = try PointInTimeSnapshot.write(try DatabaseFile(basePath), changes, to: path)
        return Restored(
            path: path, revision: changes.revision, moment: changes.moment ?? manifest.name.taken, changes: changes.count, file: file)
    }

    /// Fetches a full backup and compares it with its manifest.
    private func fetch(
        _ manifest: BackupManifest, with identities: [AgeIdentity], to path: String, _ progress: Progress
    ) throws(ArchiveError) -> BackupManifest.StoredFile {
        if manifest.isEncrypted && identities.isEmpty { throw .needsKey(name: manifest.name.short, recipients: manifest.recipients) }
        let reader = PackedFileReader(target, manifest.snapshotName, with: identities)
        let file = try HashingFileWriter(path)
        var done: Int64 = 0
        while let chunk = try reader.next() {
            try file.append(chunk)
            done += Int64(chunk.count)
            try progress(done, manifest.snapshot.bytes)
        }
        try compare(reader.stored, manifest.stored, manifest.snapshotName)
        let found = try file.finish()
        try compare(found, manifest.snapshot, path)
        return found
    }

    private func compare(_ found: BackupManifest.StoredFile?, _ wanted: BackupManifest.StoredFile, _ name: String) throws(ArchiveError) {
        guard let found, found.bytes == wanted.bytes else {
            throw .differs(name: name, what: "it has \(found?.bytes ?? 0) bytes instead of \(wanted.bytes)")
        }
        guard found.sha256 == wanted.sha256 else { throw .differs(name: name, what: "its SHA-256 is different") }
    }

    private func add(_ segment: ChangeSegmentName, with identities: [AgeIdentity], _ changes: ReplayedChanges) throws(ArchiveError) {
        if segment.isEncrypted && identities.isEmpty { throw .needsKey(name: "\(segment)", recipients: ["the cluster's recipients"]) }
        let packed = PackedFileReader(target, "\(segment)", with: identities)
        var reader = ChangeSegmentReader(segment)
        changes.beginSegment()
        while let chunk = try packed.next() {
            reader.feed(chunk.rawSpan)
            while let record = try Self.next(&reader, segment) { try changes.add(record) }
        }
        do throws(ChangeSegmentCorruption) { try reader.finish() } catch { throw .segment(name: "\(segment)", error) }
    }

    private static func next(_ reader: inout ChangeSegmentReader, _ segment: ChangeSegmentName) throws(ArchiveError) -> ChangeSegmentReader
        .Record?
    {
        do throws(ChangeSegmentCorruption) { return try reader.next() } catch { throw .segment(name: "\(segment)", error) }
    }

    private static func opened(_ encrypted: [UInt8], _ identities: [AgeIdentity]) throws(AgeError) -> [OperatorBundleFile]? {
        let decryptor = AgeDecryptor(identities)
        var bytes: [UInt8] = []
        try decryptor.decrypt(encrypted.rawSpan, into: &bytes)
        try decryptor.finish(into: &bytes)
        return OperatorBundleFile.read(bytes)
    }

    /// The files other than the data that are needed to rebuild the cluster; empty if the backup has none.
    package func operatorFiles(of manifest: BackupManifest, with identities: [AgeIdentity]) throws(ArchiveError) -> [OperatorBundleFile] {
        guard let stored = manifest.operatorBundle else { return [] }
        if manifest.isEncrypted && identities.isEmpty { throw .needsKey(name: manifest.name.short, recipients: manifest.recipients) }
        let reader = PackedFileReader(target, manifest.operatorName, with: identities)
        var bytes: [UInt8] = []
        while let chunk = try reader.next() {
            bytes += chunk
            guard bytes.count <= OperatorBundleFile.bytesMax else {
                throw .differs(name: manifest.operatorName, what: "it exceeds the size limit")
            }
        }
        try compare(reader.stored, stored, manifest.operatorName)
        guard let files = OperatorBundleFile.read(bytes) else { throw .differs(name: manifest.operatorName, what: "it is not an archive") }
        guard let encrypted = files.first(where: { $0.name == OperatorBundleFile.encryptedCAs }) else { return files }
        // The CA archive is encrypted separately, and the verification key cannot decrypt it. In that case it is returned as it is.
        guard let caSet = try? Self.opened(encrypted.bytes, identities) else { return files }
        return files.filter { $0.name != encrypted.name } + caSet
    }
}
