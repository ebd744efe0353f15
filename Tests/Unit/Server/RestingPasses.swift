// Counts how often long entries offer to rest. That depends only on the work, and not on how long it takes on this machine.

import MVCC
import StateMachine

@testable import Daemon
@testable import Primitives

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

    /// How many passes over so many keys that amounts to.
    func over(keys: Int) -> Int { (offers + 1) * Breather.itemsMost / keys }
}
