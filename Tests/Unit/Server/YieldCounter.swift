// Counts the yield points that long entries reach. The count depends only on the work, not on the machine's speed.

import MVCC
import StateMachine

@testable import Primitives
@testable import Replica

final class YieldCounter {
    private var offers = 0

    init(_ member: ReplicaServer) {
        let yieldPoint = member.state.kv.yieldPoint
        let pause = yieldPoint.onYield
        yieldPoint.onYield = { [self, unowned member] in
            if member.incrementalApply != nil, member.state.kv.isWriting, !member.state.kv.hidesUncommitted { offers += 1 }
            pause()
        }
    }

    /// The number of passes over `keys` keys that this count corresponds to.
    func over(keys: Int) -> Int { (offers + 1) * YieldPoint.itemsPerYield / keys }
}
