// Executes the actions that `MemberCore` returns, in order: WAL writes, sends and applies.
//
// A leader sends entries before its own sync, so that its disk works in parallel with its followers'. WALSyncPolicy decides which
// thread syncs.

import Formats
import GRPC
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import RaftTransport
import ReplicaCore
import StateMachine
import Telemetry
import WAL

extension ReplicaServer {
    func drive() {
        processDeferredReady()
        resumeApplying()
        while !isStopped, let action = core.next() {
            perform(action)
            processDeferredReady()
        }
    }

    private func perform(_ action: MemberCore.Action) {
        switch action {
        case .persistFencing: do throws(SystemError) { try ackWatermarks.persistFence() } catch { halt("\(error)") }
        case .leadershipChanged(let leader): leadershipChanged(leader)
        case .accept(let snapshot): accept(snapshot)
        case .write(let entries, let hardState): write(entries, hardState)
        case .send(let messages): send(messages)
        case .sync(let ticket): sync(ticket)
        case .apply(let entries): apply(entries[...])
        case .confirm(let responses): confirmed(responses)
        }
    }

    private func write(_ entries: [Entry], _ hardState: HardState?) {
        for entry in entries {
            log.append(term: entry.term, index: entry.index, kind: UInt64(entry.kind.rawValue), data: entry.data)
        }
        if let hardState { log.set(WALHardState(term: hardState.term, vote: hardState.vote, commit: hardState.commit)) }
    }

    /// Writes what must be durable, and sends the messages.
    func write(_ ready: Ready) {
        write(ready.entries, ready.hardState)
        send(ready.messages)
        if let ticket = ready.ticket { sync(ticket) }
    }

    // MARK: Leadership

    func leadershipChanged(_ soft: SoftState) {
        let hasStopped = core.leadershipChanged(soft)
        let stoodBefore = isCandidate
        isCandidate = soft.role == .preCandidate || soft.role == .candidate
        if isCandidate && !stoodBefore { report("\(identity.member) is starting a new election at term \(raft.term)", []) }
        let hadLeader = metrics.leader != .none
        metrics.leader = soft.leader
        if hasStopped { report("stopped leading", [("term", "\(raft.term)")]) }
        formerLeaderCutoff = core.proposals.first?.started ?? loop.now &+ 1
        if soft.leader == .none {
            if leaderlessSince == 0 { leaderlessSince = loop.now }
            if hadLeader { journal(.warn, .lostLeader, [("term", "\(raft.term)")]) }
        } else {
            leaderlessSince = 0
            leaderSince = loop.now
            metrics.leaderChanges += 1
            journal(
                .info, .electedLeader,
                [("local-member-id", "\(identity.member)"), ("leader", "\(soft.leader)"), ("term", "\(raft.term)")])
        }
        failInFlightReads(EtcdError.leaderChanged)
        onLeaderChanged()
    }

    /// Fails the proposals that were sent to former leaders, so that their callers need not wait for the whole timeout. Called when the
    /// first entry of a new term is applied. It waits half an election timeout first, for proposals that are still in transit.
    private func expireProposalsOfFormerLeaders() {
        let bound = formerLeaderCutoff
        guard bound > 0, waiters.count > 0 else { return }
        loop.schedule(after: settings.electionTimeout / 2) { [weak self] in
            guard let self, !isStopped else { return }
            for waiter in waiters.expire(now: bound &- 1 &+ settings.requestTimeout) {
                metrics.proposalsFailed += 1
                respond(waiter.reply, .failure(EtcdError.timeoutDueToLeaderFail))
            }
        }
    }

    // MARK: The log

    private func sync(_ ticket: WriteTicket) {
        lastTicket = ticket
        if syncPolicy.inBackground || hasLongReads {
            if !log.isSyncing { syncStarted = Linux.Clock.monotonic() }
            log.syncInBackground(ticket: ticket)
            return
        }
        if isServicingRaft { transport?.flushStreams(withLinkHeartbeat: false) } else { transport?.flush() }
        if !isServicingRaft { publishedViews.publish(self) }
        let start = Linux.Clock.monotonic()
        do throws(LogError) { try log.sync() } catch { return halt("\(error)") }
        let took = Linux.Clock.monotonic() - start
        lastSync = WALSyncTiming(took: took, ended: start + took)
        iterationTimes.note("fdatasync of the log", took)
        syncPolicy.note(took)
        checkSyncDuration(took)
        persisted(ticket)
    }

    private func persisted(_ ticket: WriteTicket) {
        raft.persisted(through: ticket)
        do throws(LogError) { try snapshots.synced(ticket, keepingSegments: keepsLog) } catch { halt("\(error)") }
    }

    /// Logs every sync that takes over a second, and at most once a minute that the average is over 50 ms.
    private func checkSyncDuration(_ took: UInt64) {
        averageSyncDuration = (averageSyncDuration * 15 + took) / 16
        if took > 1_000_000_000 { return logSlowSync(took, "1s") }
        guard averageSyncDuration > 50_000_000, slowDiskLoggedAt == 0 || loop.now &- slowDiskLoggedAt > 60_000_000_000 else { return }
        slowDiskLoggedAt = loop.now
        logSlowSync(averageSyncDuration, "50ms")
    }

    private func logSlowSync(_ took: UInt64, _ expected: String) {
        journal(.warn, .slowSync, [("took", "\(took / 1_000_000)ms"), ("expected-duration", expected), ("path", log.directory)])
    }

    /// Called by the log's thread when all writes up to the ticket are durable, or have failed.
    func logSynced(_ ticket: UInt64, _ error: LogError?) {
        guard !isStopped else { return }
        if let error { return halt("\(error)") }
        persisted(ticket)
        lastSync.ended = Linux.Clock.monotonic()
        lastSync.took = lastSync.ended &- syncStarted
        syncStarted = lastSync.ended
        syncPolicy.note(lastSync.took)
        checkSyncDuration(lastSync.took)
    }

    // MARK: Peers

    private func send(_ messages: [Message]) {
        guard !messages.isEmpty, let transport else { return }
        if messages.contains(where: { $0.kind == .snapshot }) {
            for message in messages where message.kind == .snapshot { sendStore(message) }
            transport.send(messages.filter { $0.kind != .snapshot })
        } else {
            transport.send(messages)
        }
    }

    /// Connects the transport to exactly the current members.
    func syncPeers() {
        guard isMembershipDirty, let transport else { return }
        isMembershipDirty = false
        let others = state.membership.members.filter { $0.id != identity.member }
        for id in connectedPeers where !others.contains(where: { $0.id == id }) { transport.removePeer(id) }
        for member in others { transport.setPeer(member.id, urls: member.peerURLs) }
        connectedPeers = others.map(\.id)
    }

    // MARK: Applying

    /// Applies committed entries until the time slice ends. `before`: when resuming, the index of the entry that precedes them.
    func apply(_ entries: ArraySlice<Entry>, after before: LogIndex = 0) {
        applyTimes?.begin()
        let end = sliceEnd(least: 2_000_000)
        var last = entries.last?.index ?? before
        if sendLarge != nil { state.responseWeightMax = ReplicaServer.largeChunkWeight }
        // Skip entries that the store already has. This includes membership changes, because Raft was initialized from the stored list.
        for place in entries.indices where !core.hasApplied(entries[place]) {
            let entry = entries[place]
            if entry.kind == .normal {
                let request = LogEntrySummary(in: entry.data ?? [])
                let isLong = request.map { $0.mayVisitMany && beginIncrementalApply(entry, $0) } ?? false
                if !isLong { apply(entry, request) }
            } else {
                applyMembership(entry)
            }
            if isStopped { return }
            guard incrementalApply != nil || hub.isNotifying || applyTimes?.mark ?? 0 > end else { continue }
            unapplied = (entries[(place + 1)...], entry.index)
            last = incrementalApply == nil ? entry.index : entry.index - 1
            loop.iterateAgain()
            break
        }
        run(core.applied(through: last))
        raft.isApplyPaused = store.isBacklogged || unapplied != nil
        if isMembershipDirty { syncPeers() }
    }

    private func apply(_ entry: Entry, _ request: LogEntrySummary?) {
        output.removeAll(keepingCapacity: output.capacity <= 1 << 20)
        let waiter = request.flatMap { waiters.take($0.id) }
        let applied = core.apply(entry, entry.data ?? [], isAwaited: waiter != nil, output: &output)
        finish(entry, request, waiter, applied)
    }

    /// Completes an applied entry: responds to its caller, notifies watchers and runs its side effects. The response is in `output`.
    func finish(_ entry: Entry, _ request: LogEntrySummary?, _ waiter: ProposalWaiter?, _ applied: ApplyResult, isLong: Bool = false) {
        var waiter = waiter
        let data = entry.data ?? []
        if case .halt(let reason) = applied.effect {
            if let waiter { respond(waiter.reply, .failure(EtcdError.stopped)) }
            return halt(reason)
        }
        metrics.applied += 1
        // A legacy entry (a published name, a new cluster version) has no request header, so its ID is only known after applying it.
        if waiter == nil, applied.requestID != 0 { waiter = waiters.take(applied.requestID) }
        if let waiter {
            completeProposal(waiter, applied)
            noteSlowRequest(waiter, data, response: output.count)
        }
        if applied.hasChanges {
            if !isLong, quotas.update(state.kv) { quotasChanged() }
            if let watches { hub.notify(state.kv, watches) }
        }
        perform(applied.effect, entry)
        if !data.isEmpty, request.map({ $0.kind == RequestKind.legacy }) ?? true { legacyIndex = entry.index }
        if let request, RequestKind.countsTowardsQuota(request.kind) { checkQuota() }
        if !data.isEmpty, let applyTimes {
            let took = applyTimes.applied(request?.kind ?? RequestKind.legacy, data, ok: !applied.hasFailed, asked: waiter?.started)
            if !isLong { iterationTimes.note("applying \(RequestLogFormat.text(data))", took) }
        }
    }

    private func completeProposal(_ waiter: ProposalWaiter, _ applied: ApplyResult) {
        switch applied.outcome {
        case .failed(let status):
            respond(waiter.reply, .failure(status))
        case .responded, .noResponse:
            if waiter.compactsTo > 0 && state.kv.isCompacting {
                compactionWaiters.append((waiter.compactsTo, waiter.reply, output))
                return
            }
            succeed(waiter.reply, applied.hasChanges)
        }
    }

    private func succeed(_ reply: Reply, _ hasChanges: Bool) {
        switch reply {
        case .logged(let call, let note):
            accessLog?.end(note, responseBytes: output.count, hasChanges: hasChanges, nil)
            succeed(.call(call), hasChanges)
        case .call(let call) where state.responseCursor == nil: server?.reply(call) { $0.append(contentsOf: output) }
        case .call, .body, .chunks, .discard:
            if let rest = state.responseCursor.take() { sendLarge?(reply, output, rest) } else { respond(reply, .success(output)) }
        case .intercepted(let call):
            call.applied(hasChanges: hasChanges)
            call.end(responseBytes: output.count, nil)
            succeed(call.reply, hasChanges)
        }
    }

    private func applyMembership(_ entry: Entry) {
        let applied = core.applyMembership(entry)
        if let reason = applied.halt { return halt(reason) }
        isMembershipDirty = true
        if let change = applied.change, applied.failure == nil {
            journal(.info, .membershipChanged, [("change", "\(change)"), ("index", "\(entry.index)")])
        }
        if let waiter = waiters.take(applied.requestID) {
            respond(waiter.reply, applied.failure.map { .failure($0) } ?? .success([]))
        }
        if applied.removesSelf {
            markRemoved()
            // The delay lets the other members learn of the removal first. A removed leader still has to replicate the entry.
            loop.schedule(after: 1_000_000_000) { [weak self] in
                self?.onRemoved("the member has been permanently removed from the cluster")
            }
        }
    }

    private func perform(_ effect: ApplyResult.SideEffect, _ entry: Entry) {
        switch effect {
        case .none, .leaseRevoked: break
        case .compactionScheduled:
            if compactionStarted == 0 { compactionStarted = Linux.Clock.monotonic() }
            onCompacted(state.kv.compactedRevision)
        case .termBegan:
            // Retry pending ReadIndex requests: older etcd leaders drop those that arrive before the first entry of their term commits.
            retryReads(askedBefore: .max)
            expireProposalsOfFormerLeaders()
            if raft.isLeader, entry.term == raft.term { onLeaderChanged() }
        case .alarmsChanged:
            quotaAlarmProposed = false
            for alarm in state.alarms.list() {
                let kind = alarm.type == .nospace ? "NOSPACE" : "CORRUPT"
                journal(.warn, .alarmRaised, [("alarm", kind), ("member-id", "\(MemberID(alarm.member))")])
            }
            onAlarmsChanged()
        case .clusterVersionChanged(let version, let former): versionChanged(to: version, from: former, at: entry.index)
        case .permissionsChanged: onPermissionsChanged()
        case .halt: break  // Already handled in `finish`.
        }
    }

    /// Starts a leadership transfer. Callers poll `leader` to see when it has completed.
    package func transferLeadership(to id: MemberID) {
        raft.transferLeader(to: id)
        loop.iterateAgain()
    }
}
