// Which prefixes are busy is told of the last hour, in periods of five minutes. The store has no clock: it is told when one is over.

import Linux
import MVCC

final class ActivityPeriods {
    private static let length = 3_600_000_000_000 / UInt64(PrefixActivity.periods)

    private unowned let member: ReplicaServer

    init(_ member: ReplicaServer) {
        self.member = member
        schedule()
    }

    private func schedule() {
        member.loop.schedule(after: Self.length) { [weak self] in
            guard let self, !member.isStopped else { return }
            member.state.kv.activity.turnOver()
            schedule()
        }
    }
}
