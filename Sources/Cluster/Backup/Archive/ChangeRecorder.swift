// Streams changes to one target between full backups, as a new segment every few seconds. Covey members return their stored changes in 1
// MiB batches, which barely loads their event loop. With etcd members, a watch on all keys is used instead.
//
// The cluster's history is the queue: after a failure, reading resumes at the target's last revision. If that revision has been compacted
// there is a gap, which only a full backup closes.

import BackupModel
import BackupTargets
import CoveyClient
import Crypto
import Linux
import Primitives
import Protobuf

package final class ChangeRecorder: Sendable {
    package struct Settings: Sendable {
        package var timeline: BackupTimeline
        package var host: String
        package var coveyVersion: String
        package var recipients: [AgeRecipient]
        package var everySeconds: Int64
        package var clock: ClusterRevisionClock
        /// The only member to read from; nil for any.
        package var endpoint: String?

        package init(
            _ timeline: BackupTimeline, host: String, coveyVersion: String, recipients: [AgeRecipient], everySeconds: Int64,
            _ clock: ClusterRevisionClock, endpoint: String?
        ) {
            self.endpoint = endpoint
            self.timeline = timeline
            self.host = host
            self.coveyVersion = coveyVersion
            self.recipients = recipients
            self.everySeconds = everySeconds
            self.clock = clock
        }
    }

    /// What the target has received.
    package struct Progress: Equatable, Sendable {
        /// The target has every change up to this revision.
        package var revision: Int64
        /// The time up to which the target is known to have every change.
        package var moment: BackupTimestamp?
        /// Revisions that were compacted before they were read. A full backup is needed after them.
        package var gap: ClosedRange<Int64>?
        /// The error that currently prevents uploading changes, or nil.
        package var failure: String?
    }

    private struct State: Sendable {
        /// The number of the current reader. The results of earlier readers are ignored.
        var reader = 0
        /// All changes made before this time have been read. Nil if that is not known yet, or if changes are streamed by a watch.
        var readUntil: BackupTimestamp?
        var segment: ChangeSegmentWriter
        /// The collected changes are being sent.
        var isSending = false
        /// The leases of changed keys whose TTLs have not been fetched yet.
        var leases: Set<Int64> = []
        /// When the first change of the segment arrived.
        var begun: UInt64 = 0
        /// Why the reader has ended.
        var failure: ArchiveError?
        var progress: Progress
    }

    private let client: Client
    private let target: BackupTargetThread
    private let settings: Settings
    private let state: Mutex<State>

    /// Reading pauses when this many bytes are buffered.
    private static let waitingBytesMax = 32 << 20
    /// How often the recorder writes a heartbeat for an idle cluster.
    private static let quietNanoseconds: UInt64 = 60_000_000_000

    /// `revision`: the target already has everything up to it. `moment`: the time up to which the target is complete.
    package init(
        _ client: Client, _ target: BackupTargetThread, _ recorderSettings: Settings, after revision: Int64, moment: BackupTimestamp?
    ) {
        self.client = client
        self.target = target
        self.settings = recorderSettings
        state = Mutex(State(segment: Self.segment(recorderSettings), progress: Progress(revision: revision, moment: moment)))
    }

    package var progress: Progress { state.withLock { $0.progress } }

    /// Called after a full backup, which contains everything up to this revision.
    package func skip(to revision: Int64) {
        state.withLock { state in
            if let hole = state.progress.gap, hole.upperBound <= revision { state.progress.gap = nil }
        }
    }

    private static func segment(_ recorderSettings: Settings) -> ChangeSegmentWriter {
        ChangeSegmentWriter(recorderSettings.timeline, host: recorderSettings.host, coveyVersion: recorderSettings.coveyVersion)
    }

    /// Runs until the task is cancelled.
    package func run() async {
        while !Task.isCancelled {
            do throws(ArchiveError) {
                try await follow()
            } catch {
                if Task.isCancelled { return }
                state.withLock { $0.progress.failure = "\(error)" }
                try? await Task.sleep(nanoseconds: 5_000_000_000)
            }
        }
    }

    /// Continues from the last revision in the target until something fails.
    private func follow() async throws(ArchiveError) {
        let (next, number) = state.withLock { state in
            (state.segment, state.isSending, state.leases, state.failure) = (Self.segment(settings), false, [], nil)
            state.readUntil = nil
            state.reader += 1
            return (state.progress.revision + 1, state.reader)
        }
        let reader = Task { await read(from: next, number) }
        defer { reader.cancel() }
        // Zero makes the first heartbeat immediate, so that an idle cluster's target is known to be current.
        var lastWord: UInt64 = 0
        while !Task.isCancelled {
            // Cancellation ends the loop through its condition.
            try? await Task.sleep(nanoseconds: 200_000_000)
            if let failure = state.withLock({ $0.failure }) { throw failure }
            if isDue {
                try await send()
                lastWord = Clock.monotonic()
            } else if Clock.monotonic() - lastWord > Self.quietNanoseconds {
                try await writeHeartbeat()
                lastWord = Clock.monotonic()
            }
        }
    }

    // MARK: From the cluster

    private func read(from first: Int64, _ number: Int) async {
        let failure: ArchiveError
        do throws(ArchiveError) {
            try await readStored(from: first, number)
            try await watch(from: first, number)
            failure = .cluster("cannot follow changes: the watch has ended")
        } catch { failure = error }
        state.withLock { if $0.reader == number { $0.failure = failure } }
    }

    /// The pause after a response without changes. Changes that are compacted in the meantime are lost, and timestamps are only as exact as
    /// this pause.
    private static let pauseNanoseconds: UInt64 = 100_000_000

    /// Returns if the member is not Covey, in which case the caller uses a watch.
    private func readStored(from first: Int64, _ number: Int) async throws(ArchiveError) {
        var next = first
        // A revision and a time at which it was current. After reading up to that revision, all changes up to that time have been read.
        var wanted: (revision: Int64, moment: BackupTimestamp)?
        while !Task.isCancelled {
            let requestedAt = ClusterRevisionClock.now
            let response: CoveyPB.ChangesResponse
            do throws(ClientError) {
                response = try await client.changes.read(.init(firstRevision: next), CallOptions(endpoint: settings.endpoint))
            } catch {
                if error.code == .unimplemented { return }
                throw .cluster("cannot follow changes: \(error)")
            }
            // Record the current revision now, because changes reach the member's store only some time after they are committed.
            settings.clock.record(response.currentRevision)
            if response.compactRevision > next {
                await skip(next...response.compactRevision - 1, number)
                next = response.compactRevision
                continue
            }
            try buffer(response.records, number)
            next = max(next, response.lastRevision + 1)
            if wanted == nil { wanted = (response.currentRevision, requestedAt) }
            if let checkpoint = wanted, checkpoint.revision < next {
                state.withLock { if $0.reader == number { $0.readUntil = checkpoint.moment } }
                wanted = nil
            }
            await waitForBufferSpace(number)
            // Cancellation ends the loop through its condition.
            if !response.more { try? await Task.sleep(nanoseconds: Self.pauseNanoseconds) }
        }
    }

    private func buffer(_ records: [UInt8], _ number: Int) throws(ArchiveError) {
        if records.isEmpty { return }
        do throws(ChangeSegmentCorruption) {
            try state.withLock { state throws(ChangeSegmentCorruption) in
                guard state.reader == number else { return }
                if state.segment.isEmpty { state.begun = Clock.monotonic() }
                try state.segment.add(records: records, leases: &state.leases) { settings.clock.moment(of: $0) }
            }
        } catch { throw .cluster("cannot follow changes: \(error.what)") }
    }

    /// Waits while too much is queued. The member keeps the remaining changes until then.
    private func waitForBufferSpace(_ number: Int) async {
        while state.withLock({ $0.reader == number && $0.segment.bytes.count > Self.waitingBytesMax }), !Task.isCancelled {
            try? await Task.sleep(nanoseconds: 20_000_000)
        }
    }

    private func watch(from first: Int64, _ number: Int) async throws(ArchiveError) {
        if Task.isCancelled { return }
        do throws(ClientError) {
            let watch = try await client.watch(.all, from: first)
            defer { watch.cancel() }
            while let event = try await watch.next() {
                switch event {
                case .progress: break
                case .gap(let revisions): await skip(revisions, number)
                case .changes(let changes):
                    buffer(changes, number)
                    await waitForBufferSpace(number)
                }
            }
        } catch { throw .cluster("cannot follow changes: \(error)") }
    }

    /// Records a gap of revisions that can no longer be read. A segment must not contain a gap, so the changes collected so far are
    /// uploaded first.
    private func skip(_ revisions: ClosedRange<Int64>, _ number: Int) async {
        while state.withLock({ $0.reader == number && (!$0.segment.isEmpty || $0.isSending) }), !Task.isCancelled {
            try? await Task.sleep(nanoseconds: 50_000_000)
        }
        state.withLock { state in
            guard state.reader == number, state.segment.isEmpty, !state.isSending else { return }
            state.progress.gap = (state.progress.gap?.lowerBound ?? revisions.lowerBound)...revisions.upperBound
            state.progress.revision = max(state.progress.revision, revisions.upperBound)
        }
    }

    private func buffer(_ changes: [KeyChange], _ number: Int) {
        var (records, leases) = ([ChangeRecord](), Set<Int64>())
        for change in changes {
            let pair = change.pair
            let wire =
                change.kind == .delete
                ? KeyValue(key: pair.key.bytes, modRevision: pair.modRevision)
                : KeyValue(
                    key: pair.key.bytes, createRevision: pair.createRevision, modRevision: pair.modRevision, version: pair.version,
                    value: pair.value.bytes, lease: pair.lease?.number ?? 0)
            if wire.lease != 0 { leases.insert(wire.lease) }
            records.append(ChangeRecord(change.kind == .put ? .put : .delete, revision: pair.modRevision, pair: wire.encoded()))
        }
        let (all, referred) = (records, leases)
        state.withLock { state in
            guard state.reader == number else { return }
            if state.segment.isEmpty { state.begun = Clock.monotonic() }
            var start = 0
            while start < all.count {
                let end = all[start...].firstIndex { $0.revision != all[start].revision } ?? all.count
                state.segment.add(Array(all[start..<end]), timestamp: settings.clock.moment(of: all[start].revision).moment)
                start = end
            }
            state.leases.formUnion(referred)
        }
    }

    // MARK: To the target

    private var isDue: Bool {
        state.withLock { state in
            guard !state.segment.isEmpty else { return false }
            return Clock.monotonic() - state.begun >= UInt64(settings.everySeconds) * 1_000_000_000
                || state.segment.bytes.count > Self.waitingBytesMax / 2
        }
    }

    private func send() async throws(ArchiveError) {
        var (segment, leases, now) = state.withLock { state in
            defer { (state.segment, state.leases, state.isSending) = (Self.segment(settings), [], true) }
            return (state.segment, state.leases, state.readUntil ?? ClusterRevisionClock.now)
        }
        for lease in await lifetimes(leases) { segment.add(lease) }
        guard let revisions = segment.revisions else { return }
        let (bytes, recipients) = (segment.finish(), settings.recipients)
        // After an outage of the target there is a backlog, so this segment may end before the present.
        let end = settings.clock.end(of: revisions.upperBound, now: now) ?? progress.moment ?? BackupTimestamp(seconds: 0)
        let name = ChangeSegmentName(settings.timeline, revisions, complete: end, isEncrypted: !recipients.isEmpty)
        try await target.run { target throws(ArchiveError) in
            let writer = try PackedFileWriter(target, "\(name)", to: recipients, level: 1)
            do throws(ArchiveError) {
                try writer.append(bytes)
                _ = try writer.finish()
            } catch {
                writer.abandon()
                throw error
            }
        }
        state.withLock { state in
            state.isSending = false
            (state.progress.revision, state.progress.moment, state.progress.failure) = (revisions.upperBound, end, nil)
        }
    }

    /// Leases that have already expired are left out. A restore gives them a TTL of one minute.
    private func lifetimes(_ leases: Set<Int64>) async -> [LeaseRecord] {
        var found: [LeaseRecord] = []
        for id in leases.sorted() {
            // A failed lease lookup must not prevent saving the changes.
            guard let response = try? await client.leases.timeToLive(LeaseTimeToLiveRequest(id: id)), response.grantedTTL > 0 else {
                continue
            }
            found.append(LeaseRecord(id: id, grantedSeconds: response.grantedTTL))
        }
        return found
    }

    /// Writes a heartbeat which records that there have been no changes.
    private func writeHeartbeat() async throws(ArchiveError) {
        let now = ClusterRevisionClock.now
        let revision: Int64
        do throws(ClientError) {
            var request = RangeRequest(key: [0], rangeEnd: [0])
            (request.countOnly, request.limit) = (true, 1)
            revision = try await client.kv.range(request).header?.revision ?? 0
        } catch { throw .cluster("cannot read the current revision: \(error)") }
        // A higher revision means that the cluster is not idle and a segment will follow, so no heartbeat is written.
        guard revision == progress.revision else { return }
        let (name, text) = (settings.timeline.heartbeatPath, ChangeRecorderHeartbeat(revision: revision, moment: now).text)
        try await target.run { target throws(ArchiveError) in
            do throws(TargetError) { try target.writeAll(name, Array(text.utf8)) } catch { throw .target(error) }
        }
        state.withLock { ($0.progress.moment, $0.progress.failure) = (now, nil) }
    }
}
