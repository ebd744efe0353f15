// Where a member shows its state to further loops, so that they can answer small reads.
//
//     member    ... apply, apply | show ............ requests, fdatasync, sleep ............ hide | apply ...
//     loop          (passes reads on)   look  look        look   look  look                         (passes reads on)
//
// Invariant: what a window shows is the member's applied state, and not an older one. The member hides it before the first change, so
// before anybody can be told of that change. A read through the window is therefore as good as one on the member's thread.
//
// Each loop has its own window, so loops never wait for each other. A look takes the lock for a search of the index, not for a read of
// the store, and that is all the member may wait for. No part of what is shown may be kept after a look.

import LMDB
import Linux
import MVCC
import Primitives
import StateMachine

final class ShownState: Sendable {
    struct Facts: Equatable, Sendable {
        var term: Term
        var hasLeader: Bool
        var readsAtOnce: Bool
        /// Changes with every change of users and roles; nil without authentication.
        var permissions: UInt64?
    }

    /// Tells this state from all others that were shown.
    let number: UInt64
    let facts: Facts
    let keys: ShownKeys
    let store: LMDBStore

    fileprivate init(_ number: UInt64, _ facts: Facts, _ keys: ShownKeys, _ store: LMDBStore) {
        (self.number, self.facts, self.keys, self.store) = (number, facts, keys, store)
    }
}

final class ReadWindow: Sendable {
    let shown = Mutex<ShownState?>(nil)
    /// The reads that the loop has answered, by the versions of their clients.
    let answered = Mutex<[ClientVersions.Count]>([])
}

/// The member's side.
struct ReadWindows {
    private var windows: [ReadWindow] = []
    private var last: (number: UInt64, facts: ShownState.Facts?) = (0, nil)
    /// How often users or roles may have changed.
    var permissions: UInt64 = 0

    var answered: [ClientVersions.Count] { windows.flatMap { window in window.answered.withLock { $0 } } }

    mutating func add() -> ReadWindow {
        windows.append(ReadWindow())
        last.facts = nil
        return windows[windows.count - 1]
    }

    /// Called when the member is about to leave its state alone for a while.
    @inline(__always)
    mutating func show(_ member: ReplicaServer) { if !windows.isEmpty { open(member) } }

    private mutating func open(_ member: ReplicaServer) {
        let (state, kv) = (member.state, member.state.kv)
        guard !member.isStopped, !member.isExpelled, !member.isLearner, member.longEntry == nil else { return kv.hide() }
        let facts = ShownState.Facts(
            term: state.raftTerm, hasLeader: member.hasLeader, readsAtOnce: member.readsAtOnce,
            permissions: state.auth.isEnabled ? permissions : nil)
        if kv.isShown && facts == last.facts { return }
        kv.hide()
        last = (last.number + 1, facts)
        let keys = kv.show { [windows] in for window in windows { window.shown.withLock { $0 = nil } } }
        let shown = ShownState(last.number, facts, keys, member.store)
        for window in windows { window.shown.withLock { $0 = shown } }
    }
}
