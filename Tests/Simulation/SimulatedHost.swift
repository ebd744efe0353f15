// One simulated machine: a disk, and the server process that runs on it.

import Formats
import Primitives
import Raft
import Replica
import StateMachine

/// What one disk adds to the time of each write.
struct DiskCondition {
    var delay: Microseconds = 0
    var hungUntil: Microseconds = 0
}

final class SimulatedHost {
    let id: MemberID
    let record: MemberRecord
    let world: SimulatedCluster
    private(set) var process: SimulatedProcess?
    var disk = SimulatedDisk()
    /// The ack watermark file, which is on another disk.
    var watermark: [[UInt64]] = []
    /// A copy of the disk from some time ago.
    var copy: SimulatedDisk?
    /// The disk was rolled back to an old copy, and the member has not caught up yet.
    var isRolledBack = false
    var pausedUntil: Microseconds = 0
    /// After a pause, messages from members arrive slightly later than those from clients, because a process may read its sockets
    /// in any order.
    var peerInputPausedUntil: Microseconds = 0
    var isDiskSlow = false
    var walDisk = DiskCondition()
    var storeDisk = DiskCondition()
    var isOverQuota = false
    /// Its removal was requested, and may take effect at any time.
    var mayBeRemoved = false
    var isRetired = false

    init(id: MemberID, world: SimulatedCluster) {
        (self.id, self.world) = (id, world)
        record = MemberRecord(id: id, peerURLs: ["http://\(id):2380"])
    }

    var isUp: Bool { process != nil }
    var node: Replica? { process?.replica }
    var applied: LogIndex { node?.state.appliedIndex ?? 0 }

    /// `founders`: none for a member that joins.
    func create(founders: [MemberRecord]) {
        disk.wal = WALEncoder.newMemberSegment(WALMemberIdentity(member: id, cluster: ClusterID(1)), founders: founders, level: .standard)
        start()
    }

    func start() {
        guard !isUp, !isRetired else { return }
        (pausedUntil, peerInputPausedUntil) = (0, 0)
        process = SimulatedProcess(self)
    }

    func crash() {
        guard let process = process.take() else { return }
        world.log(id, "crashes")
        process.kill()
        if let old = copy.take(), watermarkReveals(rollbackTo: old), world.mayLoseData(self), world.random.chance(2, in: 3) {
            world.log(id, "is rolled back to an old disk copy")
            (disk, isRolledBack) = (old, true)
        } else if world.plan.bitFlips, !isRolledBack, world.mayLoseData(self), world.random.chance(1, in: 3) {
            disk.flipBit(using: &world.random)
        }
        if world.breakage == .losesIndex { disk.loseIndex() }
    }

    /// The watermark file may be a heartbeat old, so a rollback by less than that is not detected (docs/adr/0011-ack-watermarks.md).
    private func watermarkReveals(rollbackTo old: SimulatedDisk) -> Bool {
        guard let line = watermark.first, old.damage == nil, !isRolledBack else { return false }
        let (term, index, logTerm) = (line[2], line[4], line[5])
        return term == disk.durable.term && (logTerm, index) > (old.durable.terms.last ?? 0, LogIndex(old.durable.terms.count))
    }

    func pause(until end: Microseconds) {
        pausedUntil = end
        world.log(id, "is paused until \(end)")
        // A member is most likely to be out of date when it resumes.
        world.call(id) { $0.checker?.probeRead() }
    }
}
