// The view of the applied state that the main thread publishes to I/O threads, so that they can serve small reads.
//
//     main thread   ... apply, apply | publish ....... requests, fdatasync, sleep ....... retract | apply ...
//     I/O thread    (forwards reads)     read  read        read   read  read                       (forwards reads)
//
// Invariant: a published view is the member's current applied state, never an older one. The main thread retracts it before the first
// change, and thus before any client can learn of that change. A read from the view is therefore equivalent to one on the main thread.
//
// Each I/O thread has its own view, so they never contend. A read holds the lock for the index search but not for reading the store, which
// bounds how long the main thread can be blocked. No part of the view may be retained after the lock is released.

import Linux
import MVCC
import Primitives
import StateMachine

package final class PublishedReadState: Sendable {
    package struct ReadConditions: Equatable, Sendable {
        package var term: Term
        package var hasLeader: Bool
        package var canReadLocally: Bool
        package var omitsLeasesFromKeysOnly: Bool
        /// Changes with every change of users and roles; nil without authentication.
        package var permissions: UInt64?
    }

    /// Unique among all published states.
    package let number: UInt64
    package let facts: ReadConditions
    package let keys: SharedKeyIndexView
    package let store: any ReplicaStore

    fileprivate init(_ number: UInt64, _ facts: ReadConditions, _ keys: SharedKeyIndexView, _ store: any ReplicaStore) {
        (self.number, self.facts, self.keys, self.store) = (number, facts, keys, store)
    }
}

/// The number of calls from one version of the client library.
package struct ClientVersionCount: Sendable {
    package let version: Bytes
    package var unary: UInt64 = 0
    package var streams: UInt64 = 0

    package init(version: Bytes) { self.version = version }
}

package final class IOThreadReadView: Sendable {
    package let state = Mutex<PublishedReadState?>(nil)
    /// The number of reads that the I/O thread has served, by client version.
    package let servedReads = Mutex<[ClientVersionCount]>([])
}

/// The main thread's handles to all views.
package final class IOThreadReadViews: ReplicaPart {
    /// A counter that increases whenever users or roles may have changed.
    package internal(set) var permissions: UInt64 = 0
    private let reads: Reads
    private let applier: Applier
    private var views: [IOThreadReadView] = []
    private var last: (number: UInt64, facts: PublishedReadState.ReadConditions?) = (0, nil)

    init(_ context: ReplicaContext, _ reads: Reads, _ applier: Applier) {
        (self.reads, self.applier) = (reads, applier)
        super.init(context)
    }

    package var servedReads: [ClientVersionCount] { views.flatMap { view in view.servedReads.withLock { $0 } } }

    package func add() -> IOThreadReadView {
        loop.assertOwner()
        views.append(IOThreadReadView())
        last.facts = nil
        return views[views.count - 1]
    }

    /// Publishes the state. Called when the main thread will not modify it for a while.
    func publish() {
        guard !views.isEmpty else { return }
        let kv = state.kv
        guard !isStopped, !isRemovedFromCluster, !raft.isLearner || settings.isReadReplica, !applier.isInsideEntry else {
            return kv.retractIndex()
        }
        invariant(!kv.isWriting, "I/O threads would see part of an entry")
        let facts = PublishedReadState.ReadConditions(
            term: state.raftTerm, hasLeader: hasLeader, canReadLocally: reads.areLocal,
            omitsLeasesFromKeysOnly: kv.omitsLeasesFromKeysOnly,
            permissions: state.auth.isEnabled ? permissions : nil)
        if kv.isIndexPublished && facts == last.facts { return }
        kv.retractIndex()
        last = (last.number + 1, facts)
        let keys = kv.publishIndex { [views] in for view in views { view.state.withLock { $0 = nil } } }
        invariant(keys.revision == kv.currentRevision, "an outdated view is published")
        let published = PublishedReadState(last.number, facts, keys, store)
        for view in views { view.state.withLock { $0 = published } }
    }
}
