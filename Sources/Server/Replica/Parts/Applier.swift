// Applies committed entries in order, responds to their callers and notifies watchers. It is a state machine that can pause after any step:
//
//     next entry --> small: applied in one step -----------> responded --> many watchers: notified in steps --> next entry
//                \-> visits many keys: applied in steps -/
//
// Until an entry is fully applied, reads see the state before it, which is correct because this member has not acknowledged it.

import GRPC
import Linux
import MVCC
import Primitives
import Raft
import StateMachine
import Telemetry

package final class Applier: ReplicaPart {
    private typealias PartialEntry = (work: IncrementalApply, entry: Entry, request: LogEntrySummary, waiter: Proposals.Waiter?)

    package let hub: WatchHub
    package let quotas = PrefixQuotas()
    // Unowned: the client API owns the sink, which refers to the replica, and clears this before it is deallocated.
    package unowned var watches: (any WatchSink)?
    /// Called for each entry before anybody else learns of it. The result is nil for a membership change.
    package var observer: ((Entry, ApplyResult?) -> Void)?
    var durations: ApplyDurationRecorder?

    private let proposals: Proposals
    private let responder: Responder
    private let writer: StoreWriter
    private let truncator: LogTruncator
    private let space: SpaceQuota
    private let slowLog: SlowRequestLog
    private let scheduler: WorkScheduler
    /// Bounded by Raft's `applyBytesMax`, because Raft hands out no more until these are applied.
    private var entries: ArraySlice<Entry> = []
    private var partial: PartialEntry?
    private var deferredReads: [() -> Void] = []
    private var output: Bytes = []

    init(
        _ context: ReplicaContext, _ proposals: Proposals, _ responder: Responder, _ writer: StoreWriter, _ truncator: LogTruncator,
        _ space: SpaceQuota, _ slowLog: SlowRequestLog, _ scheduler: WorkScheduler
    ) {
        (self.proposals, self.responder, self.writer, self.truncator) = (proposals, responder, writer, truncator)
        (self.space, self.slowLog, self.scheduler) = (space, slowLog, scheduler)
        hub = WatchHub(seed: context.loop.randomNumber())
        super.init(context)
    }

    package var isInsideEntry: Bool { partial != nil }
    var isIdle: Bool { entries.isEmpty && partial == nil && !hub.isNotifying }

    /// Runs `read` now, or when the current entry is complete. Needed to read a lease's keys, because the lessor exposes partial changes.
    package func betweenEntries(_ read: @escaping () -> Void) throws(GRPCStatus) {
        loop.assertOwner()
        guard isInsideEntry, settings.plantedDefect != .readsInsideEntry else { return read() }
        try checkRoom(deferredReads)
        deferredReads.append(read)
    }

    func add(_ committed: [Entry]) {
        invariant(isIdle && !isInstalling, "Raft handed out entries while applying was paused")
        invariant(committed.first?.index == raft.appliedIndex + 1, "committed entries do not follow entry \(raft.appliedIndex)")
        invariant(committed[committed.count - 1].index <= raft.stableIndex, "an entry is applied before it is in the WAL")
        // The protocol allows a received store to be ahead of its snapshot.
        entries = committed.drop { $0.index <= state.appliedIndex }
        if entries.startIndex > 0 { raft.applied(to: committed[entries.startIndex - 1].index) }
    }

    /// Applies for one time slice.
    func run() {
        guard !isIdle else { return }
        durations?.begin()
        if responder.sendLarge != nil { state.responseWeightMax = settings.chunkWeight }
        scheduler.run("applying entries", atLeast: isInsideEntry || hub.isNotifying ? 800_000 : 2_000_000, step)
        if raft.appliedIndex < state.appliedIndex { raft.applied(to: state.appliedIndex) }
        if entries.isEmpty { entries = [] }
    }

    /// Sends history to lagging watchers for one time slice.
    func catchUpWatchers() {
        guard hub.hasLagging, let watches else { return }
        scheduler.run("history for watchers", atLeast: 300_000) { !hub.catchUp(state.kv, watches) }
        if hub.hasLagging { loop.iterateAgain() }
    }

    private func step() -> Bool {
        if let partial {
            if partial.work.step(budget: settings.keysPerStep) { complete(partial) }
        } else if hub.isNotifying, let watches {
            hub.continueNotifying(state.kv, watches)
        } else {
            let entry = entries.removeFirst()
            invariant(entry.index == state.appliedIndex + 1, "entry \(entry.index) is applied after \(state.appliedIndex)")
            if entry.kind == .normal { apply(entry) } else { applyMembership(entry) }
        }
        return !isStopped && !isIdle
    }

    private func apply(_ entry: Entry) {
        let (data, state) = (entry.data ?? [], state)
        let request = LogEntrySummary(in: data)
        let waiter = request.flatMap { proposals.takeWaiter($0.id) }
        if let request, request.mayVisitMany, state.keysVisited(by: data.rawSpan) >= settings.incrementalKeysMin {
            return begin(entry, request, waiter)
        }
        output.removeAll(keepingCapacity: output.capacity <= 1 << 20)
        let result = state.apply(index: entry.index, term: entry.term, data: data.rawSpan, isAwaited: waiter != nil, output: &output)
        if result.hasChanges { _ = quotas.update(state.kv, budget: .max) }
        finish(entry, request, waiter, result)
    }

    private func begin(_ entry: Entry, _ request: LogEntrySummary, _ waiter: Proposals.Waiter?) {
        writer.suspend()
        let work = state.beginApply(index: entry.index, term: entry.term, data: entry.data ?? [], isAwaited: waiter != nil) {
            [quotas, kv = state.kv] budget in
            var isDone = quotas.update(kv, budget: budget)
            if case .intercepted(let call) = waiter?.reply {
                call.notifyAll { isDone = isDone && $0.didChangeManyKeys(in: kv, budget: budget) }
            }
            return isDone
        }
        partial = (work, entry, request, waiter)
    }

    private func complete(_ applied: PartialEntry) {
        (partial, output) = (nil, applied.work.output)
        writer.resume()
        finish(applied.entry, applied.request, applied.waiter, applied.work.result)
        for read in exchange(&deferredReads, with: []) { read() }
    }

    /// Responds to the entry's caller with `output`, notifies watchers and reports side effects.
    private func finish(_ entry: Entry, _ request: LogEntrySummary?, _ waiter: Proposals.Waiter?, _ result: ApplyResult) {
        let (data, state) = (entry.data ?? [], state)
        if case .halt(let reason) = result.effect {
            if let waiter { responder.respond(waiter.reply, .failure(EtcdError.stopped)) }
            return halt("\(reason)", needsOperator: true)
        }
        invariant(state.appliedIndex == entry.index && !state.kv.isWriting, "entry \(entry.index) is acknowledged before it is complete")
        metrics.applied += 1
        observer?(entry, result)
        // A legacy entry (a published name, a new cluster version) has no request header, so its ID is only known after applying it.
        let kind = request?.kind ?? RequestKind.legacy
        let waiter = waiter ?? (kind == RequestKind.legacy && result.requestID != 0 ? proposals.takeWaiter(result.requestID) : nil)
        if let waiter {
            if case .failed(let status) = result.outcome {
                responder.respond(waiter.reply, .failure(status))
            } else {
                responder.respond(waiter.reply, applied: output, rest: state.responseCursor.take(), hasChanges: result.hasChanges)
            }
            slowLog.noteWrite(started: waiter.started, data, response: output.count, pending: proposals.count)
        }
        if result.hasChanges {
            invariant(!state.kv.isIndexPublished, "I/O threads read the state before entry \(entry.index)")
            if quotas.takeRulesChanged() { logQuotas() }
            if let watches { hub.notify(state.kv, watches) }
        }
        switch result.effect {
        case .none, .leaseRevoked: break
        case .learnerAdmitted(let id):
            raft.applyConfChange(ConfChange(.addLearnerNode, id), at: entry.index)
            journal(.info, .membershipChanged, [("change", "added learner \(id) above --max-learners"), ("index", "\(entry.index)")])
            emit(.membershipChanged)
        default: emit(.effect(result.effect, entry))
        }
        guard !data.isEmpty else { return }
        if kind == RequestKind.legacy { truncator.legacyIndex = max(truncator.legacyIndex, entry.index) }
        if RequestKind.countsTowardsQuota(kind) { space.checkAfterWrite() }
        if let took = durations?.applied(kind, data, ok: !result.hasFailed, asked: waiter?.started) {
            scheduler.times.note("applying \(RequestLogFormat.text(data))", took)
        }
    }

    /// Applies a membership change to both the member list and Raft's configuration.
    private func applyMembership(_ entry: Entry) {
        let data = entry.data ?? []
        let applied = state.applyMembershipChange(index: entry.index, term: entry.term, data: data.rawSpan)
        if let reason = applied.halt { return halt("\(reason)", needsOperator: true) }
        observer?(entry, nil)
        let kind = ConfChange.Kind(rawValue: UInt8(clamping: applied.kind)) ?? .updateNode
        let conf = raft.applyConfChange(applied.node == .none ? .nothing : ConfChange(kind, applied.node), at: entry.index)
        state.recordConfState(
            voters: conf.voters, learners: conf.learners, votersOutgoing: conf.votersOutgoing, learnersNext: conf.learnersNext,
            autoLeave: conf.autoLeave)
        if let change = applied.change, applied.failure == nil {
            journal(.info, .membershipChanged, [("change", "\(change)"), ("index", "\(entry.index)")])
            emit(.membershipChanged)
        } else if let change = applied.change, let failure = applied.failure {
            warn("a membership change was refused and has no effect", [("change", "\(change)"), ("error", "\(failure)")])
        }
        if let waiter = proposals.takeWaiter(applied.requestID) {
            responder.respond(waiter.reply, applied.failure.map { .failure($0) } ?? .success([]))
        }
        // The delay lets the other members learn of the removal first. A removed leader still has to replicate the entry.
        if applied.removesSelf { markRemoved(stoppingAfter: 1_000_000_000) }
    }

    private func logQuotas() {
        report("quotas by prefix changed", [("count", "\(quotas.quotas.count)")])
        for prefix in quotas.ignored.prefix(8) {
            warn(
                "a quota is not enforced: its limit is not a number of bytes, or there are too many quotas",
                [("prefix", AccessLogKeyEscaping.text(prefix)), ("max-quotas", "\(PrefixQuotas.countMax)")])
        }
    }
}
