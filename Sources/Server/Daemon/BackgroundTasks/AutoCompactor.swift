// Compacts old revisions automatically, by age (`periodic`) or by count (`revision`). Only the leader proposes compactions, but every
// member samples revisions, so that a new leader can continue immediately.

import GRPC
import Primitives
import Protobuf
import Replica
import StateMachine

package final class AutoCompactor {
    package enum RetentionRule: Equatable, Sendable {
        /// How long history is kept, in nanoseconds.
        case periodic(UInt64)
        /// How many revisions are kept.
        case revisions(Int64)
    }

    private static let hour: UInt64 = 3_600_000_000_000
    private static let revisionInterval: UInt64 = 300_000_000_000

    private let member: Replica
    private let rule: RetentionRule
    /// In periodic mode, the revision sampled at each interval, oldest first.
    private var samples: [Int64] = []
    private var sinceCompaction = 0
    private var lastCompacted: Int64 = 0

    package init(_ member: Replica, _ rule: RetentionRule) {
        self.member = member
        self.rule = rule
        schedule()
    }

    /// The timer interval. In periodic mode it is a tenth of the retention period, and at most six minutes.
    private var interval: UInt64 {
        switch rule {
        case .periodic(let period): max(min(period, AutoCompactor.hour) / 10, 1_000_000)
        case .revisions: AutoCompactor.revisionInterval
        }
    }

    private func schedule() {
        member.loop.schedule(after: interval) { [weak self] in
            guard let self, !member.isStopped else { return }
            compactIfDue()
            schedule()
        }
    }

    private func compactIfDue() {
        let current = member.state.kv.currentRevision
        switch rule {
        case .periodic(let period):
            samples.append(current)
            // Rounded up, so that no less than the period is kept.
            let needed = max(1, Int(period / interval) + (period % interval >= 1_000_000 ? 1 : 0))
            guard samples.count > needed else { return }
            samples.removeFirst(samples.count - needed - 1)
            sinceCompaction += 1
            guard sinceCompaction >= 10 || lastCompacted == 0 else { return }
            compact(to: samples[0])
        case .revisions(let kept):
            compact(to: current - kept)
        }
    }

    private func compact(to revision: Int64) {
        guard member.raft.isLeader, revision > 0, revision > lastCompacted else { return }
        sinceCompaction = 0
        var request = CompactionRequest()
        request.revision = revision
        member.report("starting auto compaction", [("revision", "\(revision)")])
        member.proposals.add(
            request, identity: member.state.rootIdentity,
            .body { [weak self] result in
                switch result {
                case .success:
                    self?.lastCompacted = revision
                    self?.member.report("completed auto compaction", [("revision", "\(revision)")])
                case .failure(let status) where status == EtcdError.compacted: self?.lastCompacted = revision
                case .failure(let status):
                    self?.member.warn("failed auto compaction", [("revision", "\(revision)"), ("error", status.message)])
                }
            })
    }
}
