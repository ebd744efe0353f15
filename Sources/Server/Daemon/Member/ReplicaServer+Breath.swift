// Keeps in touch with other members during long work that cannot be cut into slices, such as building the index of a store that
// has arrived. Clients wait until it is done. Other members must not wait: they replace a leader that is silent for
// an election timeout, and a leader that hears nobody steps down. Work that goes through many keys therefore pauses now and then
// (`Breather`) to receive messages, write entries to the log, and answer.
//
//     turn [ requests ][ consensus: apply  a million checks ~~ breath ~~ breath ~~ breath ~~      ][ flush ]
//                                                                  |  peers' streams -> raft -> log -> peers' streams
//
// Such a pause touches only raft, the log and the peers' streams. All other results (a new leader, confirmed reads, a store to
// send, the end of this member) are kept until the work is done: see `catchBreath`.

import Linux
import Primitives
import Raft
import StateMachine
import WAL

/// The results of such pauses that are still to be processed.
struct HeldBreath {
    var softState: SoftState?
    var readStates: [ReadState] = []
    var stores: [Message] = []
    var halt: String?
}

extension ReplicaServer {
    func breathe() {
        if restFromLongEntry() { return }
        let now = Linux.Clock.monotonic()
        guard now &- max(lastBreath, loop.now) > settings.heartbeat / 4, !isStopped, !isBreathing else { return }
        lastBreath = now
        // The current turn itself installs a store that has just arrived.
        guard let transport, !isAlone, received == nil else { return }
        isBreathing = true
        loop.serveUrgent()
        if now &- lastTick >= settings.heartbeat {
            lastTick = now
            raft.tick()
        }
        let wasPaused = raft.isApplyPaused
        raft.isApplyPaused = true
        while raft.hasReady, held?.halt == nil { perform(inBreath: raft.ready()) }
        raft.isApplyPaused = wasPaused
        let isSilent = now &- lastSignOfLife > PeerTransport.heartbeatInterval
        if isSilent { lastSignOfLife = now }
        transport.flushStreams(withSignOfLife: isSilent)
        isBreathing = false
    }

    private func perform(inBreath ready: Ready) {
        invariant(ready.snapshot == nil && ready.committed.isEmpty, "nothing is installed or applied in a breath")
        var ready = ready
        if ready.softState != nil || !ready.readStates.isEmpty || ready.messages.contains(where: { $0.kind == .snapshot }) {
            var rest = held ?? HeldBreath()
            rest.softState = ready.softState ?? rest.softState
            rest.readStates += ready.readStates
            rest.stores += ready.messages.filter { $0.kind == .snapshot }
            ready.messages.removeAll { $0.kind == .snapshot }
            held = rest
        }
        write(ready)
    }

    /// The work is done: processes the results of the pauses in it.
    func catchBreath() {
        guard let rest = held else { return }
        held = nil
        if let reason = rest.halt { return halt(reason) }
        if let softState = rest.softState { leadershipChanged(softState) }
        for message in rest.stores { sendStore(message) }
        if !rest.readStates.isEmpty { confirmed(rest.readStates) }
    }

    // MARK: Long turns

    func watchTurns() {
        // In the turn that starts the member its data is opened, and no client waits yet.
        var isStarting = true
        var long = LongTurns()
        loop.observeTurn = { [unowned self] took in
            let parts = turns.end(took)
            if isStarting {
                isStarting = false
                return
            }
            // Nor does one wait for the turn that ends it, in which the index is saved.
            guard !isStopped, let untold = long.note(took, now: loop.now) else { return }
            let what = parts.map { "\($0.what) \(SlowRequest.shown($0.took))" }.joined(separator: ", ")
            let tell = took > LongTurns.alarming ? warn : report
            tell(
                "all clients waited for one turn of the member's thread",
                [
                    ("took", SlowRequest.shown(took)), ("expected-duration", SlowRequest.shown(LongTurns.least)),
                    ("what", what.isEmpty ? "many small things, or a wait for the processor" : what), ("long-turns-not-told", "\(untold)"),
                ])
        }
    }
}
