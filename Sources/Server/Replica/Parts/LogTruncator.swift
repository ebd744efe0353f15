// Shortens the log behind the store, in memory and on disk. A `.snap` file records the membership at an entry that the store has, and a
// snapshot record in the WAL refers to that file. Replay starts at the newest such record, so the store must never be behind it.
//
// Other releases may read this log, as peers or after a downgrade. A `.snap` file must soon cover the entries that they cannot read:
//
//     a legacy entry, once no 3.4 member is left    crashes a 3.7 member that finds it
//     any entry, when the cluster is downgraded     may use features that the lower release does not know

import Compatibility
import Formats
import Linux
import Primitives
import Raft
import StateMachine
import Telemetry

final class LogTruncator: ReplicaPart {
    private enum Stage {
        case idle
        /// The file describes a batch that the store has not committed yet.
        case captured(SnapFile)
        case saving
        /// The file is durable and its record is in the WAL. The first sync after this ticket makes the record durable.
        case recorded(LogIndex, after: WriteTicket)
    }

    /// A file is also due after this many bytes of WAL, because startup replays everything after it and entries may be large.
    private static let walBytesMax = 32 << 20

    /// The last v2 entry in the log.
    var legacyIndex: LogIndex
    private(set) var snapshotIndex: LogIndex
    private(set) var transfers = 0
    private let wal: WALWriter
    private let disk: any ReplicaDisk
    private let worker: Worker
    private var stage = Stage.idle
    /// The value of `log.writtenBytes` at the last file; negative for the entries that were replayed at startup.
    private var bytesAtSnapshot: Int
    private var downgradeIndex: LogIndex = 0
    private var keptUntil: UInt64 = 0
    /// The index of the second newest file. This member does not need the WAL before it.
    private var replayStart: LogIndex = 0
    private var releasedIndex: LogIndex = 0

    init(_ context: ReplicaContext, _ wal: WALWriter, _ disk: any ReplicaDisk, _ worker: Worker, restart: RaftNode.InitialState) {
        (self.wal, self.disk, self.worker, snapshotIndex) = (wal, disk, worker, restart.snapshotIndex)
        bytesAtSnapshot = -restart.entries.reduce(0) { $0 + $1.weight }
        legacyIndex = restart.entries.last { $0.kind == .normal && $0.data.map { V2RequestEntry.isLegacy($0.rawSpan) } == true }?.index ?? 0
        super.init(context)
    }

    private var keepsLog: Bool { transfers > 0 || loop.now < keptUntil || isInstalling }
    /// Whether a snapshot is so expensive that followers catch up from the WAL (docs/adr/0041-catch-up-from-the-wal.md).
    private var isStoreLarge: Bool { store.usedBytes >= settings.largeStoreBytes }
    private var hasNoV34Members: Bool { state.membership.version?.supportsV3MembershipRequests ?? false }

    func transferBegan() { transfers += 1 }

    func transferEnded() {
        invariant(transfers > 0, "a snapshot transfer ended twice")
        transfers -= 1
        keptUntil = loop.now + settings.transferGrace
    }

    // MARK: On disk

    /// Describes the applied state if a `.snap` file is due. If this returns true, the open batch must be submitted.
    func captureIfDue() -> Bool {
        let index = state.appliedIndex
        guard case .idle = stage, index > snapshotIndex, index <= raft.commitIndex, !isInstalling else { return false }
        guard
            index - snapshotIndex > settings.snapshotCount || wal.log.writtenBytes - bytesAtSnapshot > Self.walBytesMax
                || downgradeIndex > snapshotIndex || legacyIndex > snapshotIndex && legacyIndex <= index && hasNoV34Members
        else { return false }
        let document = state.membership.snapshotDocument
        stage = .captured(SnapFile(data: document, index: index, term: state.appliedTerm, confState: raft.confState.encoded))
        bytesAtSnapshot = wal.log.writtenBytes
        return true
    }

    /// Called when the store has everything up to `index`.
    func stored(through index: LogIndex) {
        compactMemory(stored: index)
        guard case .captured(let file) = stage, file.index <= index else { return }
        stage = .saving
        let done = whileRunning { [unowned self] (result: Result<(encoding: UInt64, writing: UInt64), any Error>) in
            do { try saved(file, result.get()) } catch { halt("\(error)") }
        }
        worker.run(loop, { [disk] in Result { try disk.save(file) } }, done)
    }

    private func saved(_ file: SnapFile, _ times: (encoding: UInt64, writing: UInt64)) throws {
        guard case .saving = stage else { unreachable("one file is saved at a time") }
        stage = .idle
        // A snapshot from the leader may have made the file obsolete.
        guard file.index > snapshotIndex else { return }
        invariant(file.index <= raft.commitIndex, "the snapshot at \(file.index) is not committed")
        record(file, times)
        report("saved snapshot", [("snapshot-index", "\(file.index)")])
        if wal.syncsInBackground {
            stage = .recorded(file.index, after: wal.requested)
            return raft.requestSync()
        }
        try wal.log.sync()
        release(before: file.index)
    }

    /// Makes a snapshot from the leader the start of the log.
    func saveReceived(_ file: SnapFile) throws {
        invariant(file.index > snapshotIndex, "the snapshot at \(file.index) was accepted after that at \(snapshotIndex)")
        record(file, try disk.save(file))
        bytesAtSnapshot = wal.log.writtenBytes
        wal.write([], raft.hardState)
        try wal.log.sync()
        release(before: file.index)
    }

    private func record(_ file: SnapFile, _ times: (encoding: UInt64, writing: UInt64)) {
        wal.log.append(WALSnapshotRecord(index: file.index, term: file.term, confState: file.confState))
        families?.debugging.snapSaveMarshallingDurationSeconds.observe(nanoseconds: times.encoding)
        families?.snap.fsyncDurationSeconds.observe(nanoseconds: times.writing)
        families?.debugging.snapSaveTotalDurationSeconds.observe(nanoseconds: times.encoding + times.writing)
    }

    func releaseIfSynced() {
        guard case .recorded(let index, let ticket) = stage, wal.durable > ticket else { return }
        stage = .idle
        if index > snapshotIndex { release(before: index) }
    }

    /// Called when a snapshot record is durable. The entries after the previous one stay, because the newest file may become damaged.
    private func release(before index: LogIndex) {
        let removed = whileRunning { [unowned self] (result: Result<Void, any Error>) in
            if case .failure(let error) = result { halt("\(error)") }
        }
        worker.run(loop, { [disk] in Result { try disk.removeOldSnapFiles() } }, removed)
        (replayStart, snapshotIndex) = (snapshotIndex, index)
        releaseSegments()
        guard downgradeIndex > 0, index >= downgradeIndex else { return }
        downgradeIndex = 0
        guard state.membership.downgrade.isEnabled else { return }
        report(
            "The server is ready to downgrade", [("target-version", state.membership.downgrade.target), ("server-version", serverVersion)])
    }

    /// Releases the WAL that neither this member nor a follower needs. Called after each file, and at every heartbeat.
    func releaseSegments() {
        guard !isInstalling else { return }
        var index = min(replayStart, followersIndex)
        if index < replayStart {
            // The writes during a transfer and its installation may well exceed the size of the store.
            let bytesMax = 2 * max(store.usedBytes, settings.entryBytesMax)
            index = min(replayStart, max(index, wal.log.firstIndex(holding: bytesMax)))
        }
        releasedIndex = max(releasedIndex, index)
        guard releasedIndex > 0 else { return }
        raft.forgetCompacted(through: releasedIndex)
        wal.log.releaseSegments(upTo: releasedIndex)
    }

    /// The index after which followers may need the WAL. During an election, any member may be about to lead.
    private var followersIndex: LogIndex {
        guard isStoreLarge else { return keepsLog ? 0 : .max }
        return hasLeader ? raft.peerStatus.lazy.map(\.match).min() ?? .max : 0
    }

    func versionChanged(to version: ClusterVersion, from former: ClusterVersion?, at index: LogIndex) {
        report(
            former == nil ? "set initial cluster version" : "updated cluster version",
            (former.map { [("from", $0.short)] } ?? []) + [(former == nil ? "cluster-version" : "to", version.short)])
        if version.storageVersion != former?.storageVersion {
            report("updated storage version", [("new-storage-version", "\(version.storageVersion ?? CompatibilityVersion.v3_5.version)")])
        }
        guard let former, version < former else { return }
        report("Cluster version downgrade detected, forcing snapshot", [])
        downgradeIndex = index
    }

    // MARK: In memory

    /// Drops stored entries, keeping some for followers that were briefly disconnected. One that lags more is served from the
    /// WAL or gets a snapshot.
    private func compactMemory(stored: LogIndex) {
        guard !isInstalling else { return }
        let bytesMax = state.membership.members.count > 1 ? settings.entryBytesMax : 4 << 20
        let (kept, step) = raft.isOnlyVoter ? (64, 1_000) : (settings.catchUpEntries, min(1_000, settings.catchUpEntries))
        var last: LogIndex = stored > kept && stored - kept > raft.firstIndex + step ? stored - kept : 0
        if keepsLog, !isStoreLarge { last = 0 }
        // Go down to half the limit, so that this does not happen for every batch.
        if raft.heldBytes > bytesMax { last = raft.firstIndex(holding: bytesMax / 2) - 1 }
        last = min(last, stored, raft.appliedIndex, raft.stableIndex)
        if last >= raft.firstIndex { raft.compact(to: last, keepingOnDisk: isStoreLarge || keepsLog) }
    }

    /// Drops legacy entries once all active followers have them, so that a new member gets a snapshot instead.
    func compactLegacyEntries(stored: LogIndex) {
        if hasNoV34Members, legacyIndex < raft.firstIndex { raft.forgetCompacted(through: legacyIndex) }
        guard legacyIndex >= raft.firstIndex, hasNoV34Members, !keepsLog, legacyIndex <= min(stored, raft.appliedIndex),
            raft.peerStatus.allSatisfy({ $0.match >= legacyIndex || !$0.isRecentlyActive })
        else { return }
        raft.compact(to: legacyIndex)
    }
}
