// Streams changes to one target between full backups, as a new segment every few seconds. Covey members return their stored changes in 1
// MiB batches, which barely loads their event loop. With etcd members, a watch on all keys is used instead.
//
// While the target fails, a bounded amount is buffered, and the cluster's history holds the rest. If that is compacted first there is a
// gap, which only a full backup closes.

import BackupModel
import BackupTargets
import CoveyClient
import Crypto
import Linux
import Primitives
import Protobuf

package final class ChangeRecorder: Sendable {
    package struct Settings: Sendable {
        package var buffer: ChangeBuffer.Origin
        package var recipients: [AgeRecipient]
        package var credentials: BackupCredentials
        package var everySeconds: Int64
        /// The only member to read from; nil for any.
        package var endpoint: String?
        /// Spoils the clock if it is wrong now. Returns false if that cannot be decided.
        var confirmClock: @Sendable () async -> Bool = { true }

        package init(
            _ buffer: ChangeBuffer.Origin, recipients: [AgeRecipient], _ credentials: BackupCredentials, everySeconds: Int64,
            endpoint: String?
        ) {
            (self.buffer, self.recipients, self.credentials) = (buffer, recipients, credentials)
            (self.everySeconds, self.endpoint) = (everySeconds, endpoint)
        }
    }

    package struct Progress: Equatable, Sendable {
        /// What has been uploaded and read back. It does not advance beyond a gap.
        package var point: RecoveryPoint
        /// The last revision that was compacted before it was read. A full backup is needed after it.
        package var gap: Int64?
        /// This recorder has every change after this revision.
        package var continuousSince: Int64
        package var uploadFailure: String?
        package var readFailure: String?
        /// A file that was intact when it was written, but not an interval later.
        package var damage: String?
        package var streamsAccessControl = false
    }

    private let client: Client
    private let target: BackupTargetThread
    private let settings: Settings
    private let clock: ClusterRevisionClock
    private let buffer: Mutex<ChangeBuffer>
    private let status: Mutex<Progress>

    /// Reading pauses when this many bytes are buffered.
    private static let bufferedBytesMax = 32 << 20
    /// The pause after a response without changes. Timestamps are only as exact as this.
    private static let pause = Duration.milliseconds(100)
    private static let retryPause = Duration.seconds(2)

    /// The target already has everything up to `point`.
    package init(
        _ client: Client, _ target: BackupTargetThread, _ settings: Settings, _ clock: ClusterRevisionClock, after point: RecoveryPoint
    ) {
        (self.client, self.target, self.settings, self.clock) = (client, target, settings, clock)
        buffer = Mutex(ChangeBuffer(settings.buffer, run: Self.newRun(), after: point.revision))
        status = Mutex(Progress(point: Self.withoutFutureTime(point), continuousSince: point.revision))
    }

    /// A time from a clock that was ahead would outlast all later ones.
    private static func withoutFutureTime(_ point: RecoveryPoint) -> RecoveryPoint {
        RecoveryPoint(revision: point.revision, index: point.index, moment: min(point.moment, ClusterRevisionClock.now))
    }

    private static func newRun() -> String { Hexadecimal.encode(SecureRandom.bytes(4)) }

    package var progress: Progress { status.withLock { $0 } }

    /// Called before a full backup, so that a restore from it need not read older segments.
    package func beginRun() { buffer.withLock { $0.beginRun(Self.newRun()) } }

    /// Called when a full backup is verified.
    package func closeGap(with backup: BackupManifest) {
        status.withLock { status in
            guard let gap = status.gap, gap <= backup.facts.revision else { return }
            status.gap = nil
            status.point = backup.point
        }
    }

    package func takeDamage() -> String? { status.withLock { exchange(&$0.damage, with: nil) } }

    /// Runs until the task is cancelled, or the cluster has gone back to an earlier revision.
    package func run() async {
        await withDiscardingTaskGroup { group in
            group.addTask { await self.readChanges() }
            group.addTask { await self.upload() }
            await readStates()
            group.cancelAll()
        }
    }

    /// Cancellation ends the callers' loops through their conditions.
    private func sleep(_ duration: Duration) async { try? await Task.sleep(for: duration) }

    // MARK: From the cluster

    private func readChanges() async {
        while !Task.isCancelled {
            do {
                try await readStored()
                try await watch()
            } catch { status.withLock { $0.readFailure = "cannot follow changes: \(error)" } }
            await sleep(Self.retryPause)
        }
    }

    /// Returns if the member is not Covey, in which case the caller uses a watch.
    private func readStored() async throws {
        while !Task.isCancelled {
            let next = buffer.withLock { $0.revision + 1 }
            let response: CoveyPB.ChangesResponse
            do throws(ClientError) {
                response = try await client.changes.read(.init(firstRevision: next), CallOptions(endpoint: settings.endpoint))
            } catch {
                if error.code == .unimplemented { return }
                throw error
            }
            if response.clusterId != 0 { try checkTimeline(response.clusterId) }
            // Record the current revision now, because changes reach the member's store only some time after they are committed.
            clock.record(response.currentRevision)
            if response.compactRevision > next {
                try await skip(through: response.compactRevision)
                continue
            }
            try buffer.withLock { try $0.add(records: response.records, timestamp: clock.moment(of:)) }
            await waitForBufferSpace()
            if !response.more { await sleep(Self.pause) }
        }
    }

    private func watch() async throws {
        if Task.isCancelled { return }
        var options = Watch.Options()
        options.distrustsCompactedRevision = true
        let watch = try await client.watch(.all, from: buffer.withLock { $0.revision + 1 }, options: options)
        defer { watch.cancel() }
        while let event = try await watch.next() {
            switch event {
            case .progress: break
            case .gap(let revisions): try await skip(through: revisions.upperBound)
            case .changes(let changes):
                let records = changes.map(Self.record)
                clock.record(records.last?.revision ?? 0)
                // If a compaction overtakes a slow watch, etcd before 3.5.13 may continue it later without an error.
                if let missing = buffer.withLock({ $0.lastMissingRevision(in: records) }) { try await skip(through: missing) }
                buffer.withLock { $0.add(records, timestamp: clock.moment(of:)) }
                await waitForBufferSpace()
            }
        }
    }

    private static func record(_ change: KeyChange) -> ChangeRecord {
        let pair = change.pair
        var wire = KeyValue(key: pair.key.bytes, modRevision: pair.modRevision)
        guard change.kind == .put else { return ChangeRecord(.delete, revision: pair.modRevision, pair: wire.encoded()) }
        (wire.createRevision, wire.version, wire.value, wire.lease) = (
            pair.createRevision, pair.version, pair.value.bytes, pair.lease?.number ?? 0
        )
        return ChangeRecord(.put, revision: pair.modRevision, pair: wire.encoded())
    }

    /// After a restore, another timeline responds at the same address.
    private func checkTimeline(_ cluster: UInt64?) throws(ArchiveError) {
        guard cluster == settings.buffer.timeline.id else { throw .failed("the cluster was restored or recreated") }
    }

    private func skip(through revision: Int64) async throws {
        try checkTimeline(try await client.kv.range(RangeRequest(key: [0]), CallOptions(endpoint: settings.endpoint)).header?.clusterId)
        status.withLock { ($0.gap, $0.continuousSince) = (revision, revision) }
        buffer.withLock { $0.beginRun(Self.newRun(), after: revision) }
    }

    private func waitForBufferSpace() async {
        while buffer.withLock({ $0.bytes > Self.bufferedBytesMax }), !Task.isCancelled { await sleep(.milliseconds(20)) }
    }

    private func readStates() async {
        var poller = StatePoller(client, endpoint: settings.endpoint)
        while !Task.isCancelled {
            do {
                let reached = buffer.withLock { $0.revision }
                let found = try await poller.poll()
                try checkTimeline(found.cluster)
                // The poll is linearizable. A restore with etcd's tools may keep the cluster's ID.
                if found.checkpoint.revision < reached { return }
                var checkpoint = found.checkpoint
                // The changes that the state depends on must not get a later time than the state.
                clock.record(checkpoint.revision)
                checkpoint.received = ClusterRevisionClock.now
                checkpoint.continuousSince = clock.continuousSince
                buffer.withLock { [checkpoint] in $0.add(checkpoint) }
                let isComplete = checkpoint.state.buckets.count > 1
                let isCaughtUp = buffer.withLock { $0.isCaughtUp }
                status.withLock { ($0.streamsAccessControl, $0.readFailure) = (isComplete, isCaughtUp ? nil : $0.readFailure) }
            } catch { status.withLock { $0.readFailure = "cannot read leases and users: \(error)" } }
            await sleep(poller.pause)
            await waitForBufferSpace()
        }
    }

    // MARK: To the target

    private func upload() async {
        let interval = UInt64(settings.everySeconds) * 1_000_000_000
        var (lastUpload, unconfirmed) = (Clock.monotonic(), ChangeSegment?.none)
        while !Task.isCancelled {
            let age = Clock.monotonic() - lastUpload
            let isQuiet = age > min(12 * interval, 60_000_000_000)
            do throws(ArchiveError) {
                if let segment = unconfirmed, age >= interval {
                    try await confirm(segment)
                    unconfirmed = nil
                }
                guard let next = buffer.withLock({ $0.next(isDue: age >= interval, orHeartbeat: isQuiet) }) else {
                    await sleep(Self.pause)
                    continue
                }
                var marked = next
                marked.header.isClockUnconfirmed = await !settings.confirmClock()
                // The runner then starts again from what the target has.
                if clock.isSpoiled { return }
                let segment = try await send(marked)
                buffer.withLock { $0.remove(next.header) }
                (lastUpload, unconfirmed) = (Clock.monotonic(), next.content == nil ? nil : segment)
                status.withLock { status in
                    if status.gap == nil { status.point.advance(to: next.header.end) }
                    status.uploadFailure = nil
                }
            } catch {
                status.withLock { $0.uploadFailure = "\(error)" }
                await sleep(Self.retryPause)
            }
        }
    }

    private func send(_ next: ChangeBuffer.Segment) async throws(ArchiveError) -> ChangeSegment {
        try await target.run { [settings] target throws(ArchiveError) in
            var header = next.header
            header.isEncrypted = !settings.recipients.isEmpty
            let content = try next.content.map { content throws(ArchiveError) in try PackedFileWriter.pack(content, to: settings.recipients)
            }
            let segment = try ChangeSegment(header, content: content, settings.credentials)
            try segment.upload(to: target)
            return segment
        }
    }

    /// Reads the last segment once more, because a target may return a write from its cache and lose it afterwards.
    private func confirm(_ segment: ChangeSegment) async throws(ArchiveError) {
        do throws(ArchiveError) { try await target.run { target throws(ArchiveError) in try segment.compare(with: target) } } catch {
            guard error.isDamage else { throw error }
            // Files of an earlier run may have been pruned since, and those of any run merged.
            guard buffer.withLock({ $0.run }) == segment.header.run else { return }
            let merged = try await target.run { [trust = settings.credentials.trust] target throws(ArchiveError) in
                try ChangeStream(target: target, trust: trust).replacement(of: segment.header.fileName(through: segment.header))
            }
            guard merged == nil else { return }
            status.withLock { $0.damage = "\(error); it was written again" }
            try await target.run { target throws(ArchiveError) in try segment.upload(to: target) }
        }
    }
}
