// Lists the backups in a target, and restores one to a snapshot file. All functions block, and use constant memory.

import BackupModel
import BackupTargets
import Crypto
import Digest
import JSON
import Linux
import Primitives

package final class BackupArchive {
    /// The result of `restore`.
    package struct Restored: Sendable {
        package var point: RecoveryPoint
        /// How many changes were added to the full backup.
        package var changes: Int64 = 0
        /// Nothing was recorded at the requested time, so the data is that of the earlier `point`.
        package var isEarlier = false
        /// The requested time was compared with timestamps from a clock that the other members had not confirmed.
        package var isClockUnconfirmed = false
    }

    /// How often a reader starts again because the target has changed under it.
    static let attemptsMax = 8

    package let target: any BackupTarget
    package let trust: BackupTrust
    var stream: ChangeStream { ChangeStream(target: target, trust: trust) }

    package init(_ target: any BackupTarget, _ trust: BackupTrust) { (self.target, self.trust) = (target, trust) }

    // MARK: Listing

    /// Nil stands for any name, and for any UID.
    ///
    /// Targets do not list atomically, so one pass can miss both a deleted file and its replacement. A pass counts only if the next one
    /// still has all its files, and no new backup.
    package func listing(of cluster: String?, uid: String?) throws(ArchiveError) -> BackupListing {
        let prefix = cluster.map { $0 + "/" } ?? ""
        var objects = try backupObjects(prefix)
        // Maintenance deletes each file only once, but a hostile target could change without end.
        for _ in 0..<objects.count + Self.attemptsMax {
            var listing = try listing(from: objects)
            objects = try backupObjects(prefix)
            let added = objects.filter { listing.sizes[$0.name] == nil }
            var isStable = Set(objects.map(\.name)).isSuperset(of: listing.sizes.keys)
            for object in added {
                switch BackupObjectName(object.name) {
                case .manifest: isStable = false
                case .changes(let name):
                    // A merged file that the first pass missed, or a new segment, which the heartbeat may follow.
                    listing.sizes[object.name] = object.bytes
                    listing.changeFiles.append(name)
                default: break
                }
            }
            guard isStable else { continue }
            // This comes after the search for orphans, because a forged manifest could assign their timeline to another cluster.
            if let uid { listing.keep(uid: uid) }
            return listing
        }
        throw .failed("the files in \(target.title) keep changing while they are listed; try again")
    }

    /// A location has one writing cluster.
    package func checkIsFree(for cluster: String, uid: String) throws(ArchiveError) {
        let listing = try listing(of: cluster, uid: uid)
        guard listing.allManifests.isEmpty, let other = listing.otherClusters.min() else { return }
        throw .failed("\(target.title) has the backups of another cluster with this name (\(other)); give this one its own location")
    }

    private func backupObjects(_ prefix: String) throws(ArchiveError) -> [StoredObject] {
        try onTarget { () throws(TargetError) in try target.list(prefix) }.filter { BackupObjectName($0.name) != nil }
    }

    private func listing(from objects: [StoredObject]) throws(ArchiveError) -> BackupListing {
        var listing = BackupListing()
        var snapshots: Set<BackupName> = []
        for object in objects {
            listing.sizes[object.name] = object.bytes
            switch BackupObjectName(object.name) {
            case .manifest(let name): try addManifest(name, to: &listing)
            case .snapshot(let name, _): snapshots.insert(name)
            case .pin(let name): listing.pinned.insert(name)
            case .changes(let name): listing.changeFiles.append(name)
            case .heartbeat(let timeline): listing.heartbeats[timeline] = try heartbeat(of: timeline)
            case .operatorBundle, .record, .rollbackMarker, nil: break
            }
        }
        listing.incomplete = snapshots.filter { listing.sizes[$0.manifest] == nil }.sorted()
        listing.orphans = try orphans(in: listing)
        return listing
    }

    private func orphans(in listing: BackupListing) throws(ArchiveError) -> [BackupTimeline: RecoveryPoint] {
        let known = Set(listing.manifests.map(\.name.timeline))
        // A heartbeat may outlive the pruning of its timeline, so only one that is newer than all backups counts.
        let newest = TimelineHistory(listing.manifests).entries.map(\.lastBackup).max() ?? BackupTimestamp(seconds: 0)
        var found = listing.heartbeats.filter { !known.contains($0.key) && $0.value.complete > newest }.mapValues(\.end)
        for (timeline, files) in Dictionary(grouping: listing.changeFiles, by: \.timeline) where !known.contains(timeline) {
            for file in files.sorted(by: { $0.last < $1.last }).suffix(2) {
                do throws(ArchiveError) { try stream.verify(file) } catch {
                    guard error.isDamage else { throw error }
                    continue
                }
                found[timeline] = max(found[timeline] ?? file.end, file.end)
            }
        }
        return found
    }

    private func addManifest(_ name: BackupName, to listing: inout BackupListing) throws(ArchiveError) {
        guard let bytes = try readIfExists(name.manifest, BackupManifest.bytesMax) else { return }
        // The parser's details would not help anyone to repair the file.
        guard let json = try? JSONValue(parsing: bytes) else { return listing.unreadable.append("\(name.manifest) is damaged") }
        let manifest: BackupManifest
        do throws(BackupManifest.ParseError) { manifest = try BackupManifest(json, of: name) } catch {
            return listing.unreadable.append(error.description)
        }
        do throws(BackupTrust.Rejection) {
            try trust.check(json)
            listing.manifests.append(manifest)
        } catch {
            let isDistrusted = trust.isSignedByDistrustedHost(json)
            listing.rejected.append(
                .init(
                    manifest, reason: error.reason, isFromDistrustedHost: isDistrusted, isFromUnlistedHost: isDistrusted && error.isUnlisted
                ))
        }
    }

    private func heartbeat(of timeline: BackupTimeline) throws(ArchiveError) -> ChangeSegmentHeader? {
        guard let line = try readIfExists(timeline.heartbeatPath, ChangeSegmentHeader.bytesMax) else { return nil }
        // Without a valid heartbeat, the backup only seems older than it is.
        let header = try? ChangeSegment(line: line, in: timeline.heartbeatPath, trust).header
        return header?.timeline == timeline && header?.content == nil ? header : nil
    }

    /// Nil if it was pruned since the listing.
    func readIfExists(_ name: String, _ bytesMax: Int) throws(ArchiveError) -> [UInt8]? {
        do throws(TargetError) { return try target.read(name, at: 0, count: bytesMax) } catch {
            guard error.kind == .missing else { throw .target(error) }
            return nil
        }
    }

    // MARK: Reading during pruning

    /// Runs `read`. If that fails because pruning has deleted files of the chain, runs it with the chain that a new listing gives.
    package func replanning<Value>(_ planned: RestoreChain, _ read: (RestoreChain) throws(ArchiveError) -> Value) throws(ArchiveError)
        -> Value
    {
        var chain = planned
        for _ in 0..<Self.attemptsMax {
            do throws(ArchiveError) { return try read(chain) } catch {
                guard let current = try listingIfPruned(chain, after: error) else { throw error }
                guard let next = current.chains(to: chain.restorePoint, in: chain.base.name.timeline).first else { break }
                chain = next
            }
        }
        throw .pruned(chain.base.name)
    }

    /// A new listing, if it shows that pruning may have caused the error.
    package func listingIfPruned(_ chain: RestoreChain, after error: ArchiveError) throws(ArchiveError) -> BackupListing? {
        guard error.isDamage || error.reach != nil else { return nil }
        let current = try listing(of: chain.base.name.timeline.cluster, uid: nil)
        let isPruned = current.hasPruned(chain.base) || chain.runs.compactMap(\.files.last).contains(where: current.hasPruned)
        return isPruned ? current : nil
    }

    // MARK: Verifying

    /// How far the changes really lead. It reads them all, and needs no decryption key.
    package func reach(of chain: RestoreChain) throws(ArchiveError) -> ChangeStream.End {
        try replanning(chain) { chain throws(ArchiveError) in
            let end = try stream.read(chain) { _ in true }
            if let missing = end.damage.first(where: \.isMissing), try listingIfPruned(chain, after: missing) != nil { throw missing }
            return end
        }
    }

    /// Compares the files of a full backup with its manifest. It needs no decryption key.
    package func verifyFiles(of manifest: BackupManifest) throws(ArchiveError) {
        for (name, wanted) in [(manifest.snapshotName, manifest.stored), (manifest.operatorName, manifest.operatorBundle)] {
            guard let wanted else { continue }
            let (reader, digest) = (TargetFileReader(target, name), SHA256Digest())
            var bytes: Int64 = 0
            while case let chunk = try reader.read(1 << 20), !chunk.isEmpty, bytes <= wanted.bytes {
                digest.update(chunk)
                bytes += Int64(chunk.count)
            }
            try compare(.init(bytes: bytes, sha256: Hexadecimal.encode(digest.finish())), wanted, name)
        }
    }

    /// Checks only that the files of a full backup exist and have their sizes, which takes one small request each.
    package func checkPresence(of manifest: BackupManifest) throws(ArchiveError) {
        guard try readIfExists(manifest.name.manifest, 1)?.isEmpty == false else {
            throw .damaged(name: manifest.name.manifest, what: "it is gone")
        }
        for (name, wanted) in [(manifest.snapshotName, manifest.stored), (manifest.operatorName, manifest.operatorBundle)] {
            guard let wanted, try onTarget({ () throws(TargetError) in try target.read(name, at: wanted.bytes - 1, count: 2) }).count != 1
            else { continue }
            throw .damaged(name: name, what: "it no longer has \(wanted.bytes) bytes")
        }
    }

    private func compare(_ found: BackupManifest.StoredFile?, _ wanted: BackupManifest.StoredFile, _ name: String) throws(ArchiveError) {
        guard let found, found.bytes == wanted.bytes else {
            throw .damaged(name: name, what: "it has \(found?.bytes ?? 0) bytes instead of \(wanted.bytes)")
        }
        guard found.sha256 == wanted.sha256 else { throw .damaged(name: name, what: "its content differs from its manifest") }
    }

    // MARK: Restoring

    package typealias Progress = (_ status: String) throws(ArchiveError) -> Void

    /// Writes a snapshot file. Applying changes temporarily needs a second file of the same size. `progress` may throw to cancel.
    /// A long history is compacted, but only below the revision `first`.
    package func restore(
        _ chain: RestoreChain, with identities: [AgeIdentity], to output: RestoreOutput, keepingHistoryFrom first: Int64 = .max,
        progress: Progress = { _ in }
    ) throws(ArchiveError) -> Restored {
        if chain.base.isEncrypted && identities.isEmpty { throw .needsKey(name: chain.base.name.short, recipients: chain.base.recipients) }
        // The changes come first, so that a gap is found before a large download.
        let changes = try ReplayedChanges(chain, keepingHistoryFrom: first, near: output.place)
        let restored = try replay(chain, into: changes, with: identities)
        try changes.history.finish(at: changes.revision)
        guard changes.count > 0 || !changes.state.buckets.isEmpty else {
            try fetch(chain.base, with: identities, to: output, progress)
            return restored
        }
        try output.withScratchFile { base throws(ArchiveError) in
            try fetch(chain.base, with: identities, to: base, progress)
            try PointInTimeSnapshot.write(try DatabaseFile(base.path), changes, to: output, progress)
        }
        return restored
    }

    private func replay(_ chain: RestoreChain, into changes: ReplayedChanges, with identities: [AgeIdentity]) throws(ArchiveError)
        -> Restored
    {
        let wanted: BackupTimestamp? = if case .moment(let moment) = chain.restorePoint { moment } else { nil }
        // The last time up to the wanted one at which the cluster was observed.
        var observed = chain.base.taken
        var isClockUnconfirmed = chain.base.isClockUnconfirmed
        // Another host may have been recording while this run was interrupted.
        func resumes(_ run: ChangeRun) -> Bool { wanted.map { observed < $0 } == true && run.files[0].first <= changes.revision + 1 }
        let end = try stream.read(chain, resumes: resumes) { segment throws(ArchiveError) in
            // One more segment is read, because the state of a revision may be recorded after later revisions.
            let isLast = changes.isComplete && segment.header.sequence > 0 || wanted.map { observed >= $0 } == true
            try changes.add(segment, with: identities)
            isClockUnconfirmed = isClockUnconfirmed || segment.header.isClockUnconfirmed
            if let wanted, segment.header.since <= wanted { observed = max(observed, min(segment.header.complete, wanted)) }
            return !isLast
        }
        var restored = Restored(point: RecoveryPoint(revision: changes.revision, moment: changes.moment), changes: changes.count)
        var isReached = true
        switch chain.restorePoint {
        case .backup: break
        case .revision(let revision): isReached = changes.revision == revision
        case .newest:
            restored.point = end.point
            isReached = end.point.covers(chain.promised)
        case .moment(let moment):
            (restored.point.moment, restored.isEarlier) = (max(observed, changes.moment), observed < moment)
            restored.isClockUnconfirmed = isClockUnconfirmed
            isReached = observed >= moment || end.damage.isEmpty && end.point.moment > moment
        }
        guard isReached, end.point.index >= chain.requiredIndex, restored.point.moment >= chain.requiredMoment else {
            let point = wanted == nil ? end.point : restored.point
            let isCut = !end.point.covers(chain.promised)
            let gap = isCut ? "the changes that follow are missing, although later ones exist" : "no later changes were uploaded"
            throw .endsEarly(chain.base.name.timeline, point, reason: end.damage.first?.description ?? gap)
        }
        return restored
    }

    /// Fetches a full backup. The file appears only if it matches the manifest.
    private func fetch(_ manifest: BackupManifest, with identities: [AgeIdentity], to output: RestoreOutput, _ progress: Progress)
        throws(ArchiveError)
    {
        let reader = PackedFileReader(target, manifest.snapshotName, with: identities)
        let file = try HashingFileWriter(output)
        var done: Int64 = 0
        while let chunk = try reader.next() {
            done += Int64(chunk.count)
            guard done <= manifest.snapshot.bytes else { throw .damaged(name: manifest.snapshotName, what: "it is too large") }
            try file.append(chunk)
            try progress("downloaded \(TransferProgress(done, of: manifest.snapshot.bytes))")
        }
        try compare(reader.stored, manifest.stored, manifest.snapshotName)
        try compare(try file.finish(), manifest.snapshot, output.place)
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
        let bytes = try reader.readAll(bytesMax: OperatorBundleFile.bytesMax)
        try compare(reader.stored, stored, manifest.operatorName)
        guard let files = OperatorBundleFile.read(bytes) else { throw .damaged(name: manifest.operatorName, what: "it is not an archive") }
        guard let encrypted = files.first(where: { $0.name == OperatorBundleFile.encryptedCAs }) else { return files }
        // The CA archive is encrypted separately, and the verification key cannot decrypt it. In that case it is returned as it is.
        guard let caSet = try? Self.opened(encrypted.bytes, identities) else { return files }
        return files.filter { $0.name != encrypted.name } + caSet
    }
}
