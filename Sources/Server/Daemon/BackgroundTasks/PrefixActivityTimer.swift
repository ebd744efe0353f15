// Rotates the per-prefix activity counters every five minutes; they cover the last hour. The store has no clock, so a timer drives it.

import Linux
import MVCC
import Replica

final class PrefixActivityTimer {
    private static let length = 3_600_000_000_000 / UInt64(PrefixWriteStatistics.periods)

    private let member: Replica

    init(_ member: Replica) {
        self.member = member
        schedule()
    }

    private func schedule() {
        member.loop.schedule(after: Self.length) { [weak self] in
            guard let self, !member.isStopped else { return }
            member.state.kv.activity.startPeriod()
            schedule()
        }
    }
}
