// Keeps Raft running during long work that cannot be sliced, such as building the index of a received store. Clients wait until the work is
// done, but peers must not: followers replace a leader that sends nothing for an election timeout, and a leader that hears from no quorum
// steps down. Work over many keys therefore has yield points (`YieldPoint`), at which the member receives messages, appends to the WAL and
// responds.
//
//     iteration [ requests ][ consensus: apply  a million checks ~~ yield ~~ yield ~~ yield ~~      ][ flush ]
//                                                                      |  peers' streams -> Raft -> WAL -> peers' streams
//
// A yield touches only Raft, the WAL and the peers' streams. All other results (a new leader, confirmed reads, a snapshot to send, a halt)
// are deferred until the work is done: see `processDeferredReady`.

import Linux
import Primitives
import Raft
import RaftTransport
import StateMachine
import WAL

/// The Raft results that were deferred at yield points.
struct DeferredReady {
    var softState: SoftState?
    var readStates: [ReadState] = []
    var snapshots: [Message] = []
    var halt: String?
}

extension ReplicaServer {
    func serviceRaft() {
        if yieldIncrementalApply() { return }
        let now = Linux.Clock.monotonic()
        guard now &- max(lastRaftService, loop.now) > settings.heartbeat / 4, !isStopped, !isServicingRaft else { return }
        lastRaftService = now
        // Do not run Raft while a received snapshot is pending, because it cannot be installed at a yield point.
        guard let transport, !isOnlyVoter, received == nil else { return }
        isServicingRaft = true
        loop.serveUrgent()
        if now &- lastTick >= settings.heartbeat {
            lastTick = now
            raft.tick()
        }
        let wasPaused = raft.isApplyPaused
        raft.isApplyPaused = true
        while raft.hasReady, deferredReady?.halt == nil { perform(atYieldPoint: raft.ready()) }
        raft.isApplyPaused = wasPaused
        let isHeartbeatDue = now &- lastLinkHeartbeat > PeerTransport.heartbeatInterval
        if isHeartbeatDue { lastLinkHeartbeat = now }
        transport.flushStreams(withLinkHeartbeat: isHeartbeatDue)
        isServicingRaft = false
    }

    private func perform(atYieldPoint ready: Ready) {
        invariant(ready.snapshot == nil && ready.committed.isEmpty, "nothing is installed or applied at a yield point")
        var ready = ready
        if ready.softState != nil || !ready.readStates.isEmpty || ready.messages.contains(where: { $0.kind == .snapshot }) {
            var rest = deferredReady ?? DeferredReady()
            rest.softState = ready.softState ?? rest.softState
            rest.readStates += ready.readStates
            rest.snapshots += ready.messages.filter { $0.kind == .snapshot }
            ready.messages.removeAll { $0.kind == .snapshot }
            deferredReady = rest
        }
        write(ready)
    }

    /// Processes the results deferred at yield points. Called when the long work is done.
    func processDeferredReady() {
        guard let rest = deferredReady else { return }
        deferredReady = nil
        if let reason = rest.halt { return halt(reason) }
        if let softState = rest.softState { leadershipChanged(softState) }
        for message in rest.snapshots { sendStore(message) }
        if !rest.readStates.isEmpty { confirmed(rest.readStates) }
    }

    // MARK: Slow loop iterations

    func observeIterations() {
        // The first iteration opens the data, and no client waits for it.
        var isStarting = true
        var long = SlowIterationLogLimiter()
        loop.observeIteration = { [unowned self] took in
            let parts = iterationTimes.end(took)
            if isStarting {
                isStarting = false
                return
            }
            // Do not log the last iteration, which saves the index at shutdown while no client is waiting.
            guard !isStopped, let suppressedCount = long.note(took, now: loop.now) else { return }
            let what = parts.map { "\($0.what) \(RequestLogFormat.duration($0.took))" }.joined(separator: ", ")
            let emit = took > SlowIterationLogLimiter.warningThreshold ? warn : report
            emit(
                "event loop was blocked",
                [
                    ("took", RequestLogFormat.duration(took)),
                    ("expected-duration", RequestLogFormat.duration(SlowIterationLogLimiter.threshold)),
                    ("what", what.isEmpty ? "many small tasks, or waiting for the CPU" : what), ("suppressed", "\(suppressedCount)"),
                ])
        }
    }
}
