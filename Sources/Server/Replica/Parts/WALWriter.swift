// Writes Raft's entries and hard state to the WAL, and reports to Raft when they are durable.

import Formats
import Linux
import Primitives
import Raft
import Telemetry

package final class WALWriter: ReplicaPart {
    package let log: any ReplicaLog
    package private(set) var lastSync: (took: UInt64, ended: UInt64) = (0, 0)
    /// The newest write whose sync was requested, and the newest that is durable.
    private(set) var requested: WriteTicket = 0
    private(set) var durable: WriteTicket = 0
    private(set) var policy = WALSyncPolicy()
    private var syncStarted: UInt64 = 0
    private var averageSyncDuration: UInt64 = 0
    private var slowDiskLog = LogInterval(60_000_000_000)

    init(_ context: ReplicaContext, _ log: any ReplicaLog, syncs: LoopCallback<DiskCompletion>) {
        self.log = log
        super.init(context)
        syncs.handler = whileRunning { [unowned self] ticket, error in
            if let error { halt("\(error)") } else { synced(ticket) }
        }
    }

    /// A member with other voters never waits for the disk on its own thread, because it must notice when the disk hangs.
    var syncsInBackground: Bool { policy.inBackground || !raft.isOnlyVoter }

    /// The hard state follows the entries, so that even a torn write cannot leave a commit index beyond the log.
    func write(_ entries: [Entry], _ hardState: HardState?) {
        invariant(entries.first?.index ?? .max > raft.appliedIndex, "an applied entry is overwritten")
        for entry in entries { log.append(term: entry.term, index: entry.index, kind: UInt64(entry.kind.rawValue), data: entry.data) }
        guard let hardState else { return }
        invariant(hardState.commit <= raft.lastIndex, "the commit index \(hardState.commit) is beyond the log")
        log.set(WALHardState(term: hardState.term, vote: hardState.vote, commit: hardState.commit))
    }

    func sync(_ ticket: WriteTicket, inBackground: Bool) {
        invariant(ticket > requested, "sync \(ticket) was requested after \(requested)")
        requested = ticket
        if !inBackground || !log.isSyncing { syncStarted = loop.readClock() }
        if inBackground { return log.syncInBackground(ticket: ticket) }
        do { try log.sync() } catch { return halt("\(error)") }
        synced(ticket)
    }

    private func synced(_ ticket: WriteTicket) {
        invariant(ticket <= requested, "sync \(ticket) has completed, but was not requested")
        durable = max(durable, ticket)
        raft.persisted(through: ticket)
        let now = loop.readClock()
        (lastSync, syncStarted) = ((now - syncStarted, now), now)
        policy.note(lastSync.took)
        averageSyncDuration = (averageSyncDuration * 15 + lastSync.took) / 16
        if lastSync.took > 1_000_000_000 {
            logSlowSync(lastSync.took, "1s")
        } else if averageSyncDuration > 50_000_000, slowDiskLog.admits(at: now) {
            logSlowSync(averageSyncDuration, "50ms")
        }
    }

    private func logSlowSync(_ took: UInt64, _ expected: String) {
        journal(.warn, .slowSync, [("took", "\(took / 1_000_000)ms"), ("expected-duration", expected), ("path", log.directory)])
    }

    /// The start and end of the sync for a request made at `started`; nil if the last sync ended before that.
    package func syncInterval(since started: UInt64) -> (begin: UInt64, end: UInt64)? {
        lastSync.ended >= started ? (max(started, lastSync.ended - lastSync.took), lastSync.ended) : nil
    }
}
