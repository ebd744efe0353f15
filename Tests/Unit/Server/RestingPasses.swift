// Counts the yield points that long entries reach. The count depends only on the work, not on the machine's speed.

import MVCC
import StateMachine

@testable import Primitives
@testable import Replica

final class RestingPasses {
    private var offers = 0

    init(_ member: ReplicaServer) {
        let breather = member.state.kv.breather
        let pause = breather.pause
        breather.pause = { [self, unowned member] in
            if member.longEntry != nil, member.state.kv.isWriting, !member.state.kv.isConcealed { offers += 1 }
            pause()
        }
    }

    /// The number of passes over `keys` keys that this count corresponds to.
    func over(keys: Int) -> Int { (offers + 1) * Breather.itemsMost / keys }
}
