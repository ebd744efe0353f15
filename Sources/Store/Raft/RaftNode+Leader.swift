// The leader's side of replication: what to send to whom, and when an entry is committed.
//
// Processing proposals and responses sends nothing; it only marks what has to be sent. `ready` then builds one append per member from all
// the input of the loop iteration, with the newest commit index.

import Primitives

extension RaftNode {
    /// Appends an entry in the current term.
    mutating func appendOwn(kind: Entry.Kind, data: Bytes?) {
        invariant(role == .leader, "only a leader appends by itself")
        log.append(Entry(term: term, index: log.lastIndex + 1, kind: kind, data: data))
        appendsDue = true
        if settings.injectedBugs.contains(.countsUnsynced) { updateOwnProgress(log.lastIndex) }
    }

    /// Records that the leader's own log is durable up to `index`. Only durable entries count towards the commit quorum.
    mutating func updateOwnProgress(_ index: LogIndex) {
        guard role == .leader, let slot = slot(of: id) else { return }
        if peers[slot].accepted(index) { advanceCommit() }
    }

    /// Advances the commit index to the highest entry that a majority has, if that entry is of the current term. Entries of earlier terms
    /// are committed only along with it (Raft paper, section 5.4.2 and figure 8).
    mutating func advanceCommit() {
        let index: LogIndex
        if isOnlyVoter, let slot = slot(of: id) {
            index = peers[slot].match
        } else if settings.injectedBugs.contains(.learnersCount) {
            index = ConfState(voters: confState.members).quorumIndex { member in peers[self.slot(of: member)!].match }
        } else {
            index = confState.quorumIndex { member in slot(of: member).map { peers[$0].match } ?? 0 }
        }
        guard index > log.committed else { return }
        guard log.term(at: index) == term || settings.injectedBugs.contains(.commitsOlderTerms) else { return }
        if settings.uncommittedBytesMax != .max {
            for at in (log.committed + 1)...index { uncommittedBytes -= log[at].data?.count ?? 0 }
            uncommittedBytes = max(0, uncommittedBytes)
        }
        let isFirstOfTerm = log.term(at: log.committed) != term
        log.commit(to: index)
        appendsDue = true
        if isFirstOfTerm { startEarlyReads() }
    }

    // MARK: - Sending

    mutating func flushAppends() {
        guard appendsDue else { return }
        appendsDue = false
        var shared: (from: LogIndex, entries: [Entry])?
        for slot in peers.indices where peers[slot].id != id {
            while sendAppend(slot, &shared) {}
        }
    }

    /// Sends one append if it is needed and allowed. `shared` caches the entries sent last, for reuse by followers at the same index.
    private mutating func sendAppend(_ slot: Int, _ shared: inout (from: LogIndex, entries: [Entry])?) -> Bool {
        let peer = peers[slot]
        if case .snapshot = peer.state { return false }
        let isBehind = peer.next <= log.lastIndex || peer.sentCommit < log.committed
        guard peer.needsProbe || isBehind && !peer.isBlocked else { return false }

        let previous = peer.next - 1
        let prefersSnapshot = previous == 0 && settings.startsMembersFromSnapshot || isSnapshotCheaper(for: peer)
        guard let previousTerm = log.term(at: previous) ?? log.compacted.term(at: previous), !prefersSnapshot else {
            sendSnapshot(slot)
            return false
        }
        if peer.isBlocked {
            sendAppend([], to: slot, previousTerm: previousTerm, checksum: peer.needsChecksum ? checksum(at: previous) : nil)
            return false
        }
        guard previous >= log.snapshotIndex else {
            requestRead(slot)
            return false
        }

        if shared?.from != peer.next {
            let entries = log.entries(from: peer.next, through: log.lastIndex, bytesMax: settings.appendBytesMax)
            shared = (peer.next, entries)
        }
        sendAppend(shared!.entries, to: slot, previousTerm: previousTerm, checksum: peer.needsChecksum ? checksum(at: previous) : nil)
        return true
    }

    private mutating func sendAppend(_ entries: [Entry], to slot: Int, previousTerm: Term, checksum: Bytes?) {
        send(
            Message(
                .append, to: peers[slot].id, from: id, term: term, logTerm: previousTerm, index: peers[slot].next - 1, entries: entries,
                commit: log.committed, context: checksum ?? []))
        let bytes = entries.reduce(0) { $0 + $1.weight }
        peers[slot].sentAppend(count: entries.count, bytes: bytes, commit: log.committed)
        if bytes > 0, peers[slot].room <= 0 { hasFilledRoom = true }
    }

    /// A member gets one such snapshot until it has caught up. The writes during the transfer could otherwise cause the next, without end.
    /// After three failures, the entries are the safer way.
    private func isSnapshotCheaper(for peer: borrowing Progress) -> Bool {
        guard peer.snapshots.sent == peer.snapshots.failed, peer.snapshots.failed < 3 else { return false }
        guard peer.next <= log.applied, peer.isRecentlyActive, peer.report?.isFull != true else { return false }
        return log.bytes(after: peer.next - 1, through: log.applied) > snapshotCostBytes
    }

    /// Asks the driver for the next compacted entries.
    private mutating func requestRead(_ slot: Int) {
        let peer = peers[slot]
        guard !peer.awaitsRead else { return }
        peers[slot].awaitsRead = true
        let appendsPerRead = peer.state == .replicate ? 2 : 1
        compactedReads.append(
            CompactedRead(follower: peer.id, after: peer.next - 1, bytesMax: appendsPerRead * settings.appendBytesMax, log: log.compacted))
    }

    /// Sends the entries that the driver has read, if the follower still needs them. They are committed, so they are valid in any term.
    /// `previous`: the entry before them, if the driver has it. After a failure, the driver passes none and calls `forgetCompacted`.
    package mutating func completeRead(_ read: CompactedRead, previous: Entry?, entries: [Entry]) {
        guard let slot = slot(of: read.follower) else { return }
        peers[slot].awaitsRead = false
        guard role == .leader else { return }
        appendsDue = true
        var (previous, rest) = (previous, entries[...])
        while let first = rest.first, first.index == peers[slot].next, !peers[slot].isPaused {
            guard let previousTerm = read.log.term(at: first.index - 1) else { unreachable("entry \(first.index) was not requested") }
            var (batch, bytes) = ([Entry](), 0)
            while bytes < settings.appendBytesMax, let entry = rest.popFirst() {
                batch.append(entry)
                bytes += entry.weight
            }
            sendAppend(batch, to: slot, previousTerm: previousTerm, checksum: peers[slot].needsChecksum ? Self.checksum(of: previous) : nil)
            previous = batch.last
        }
    }

    /// An inactive member gets no snapshot, because snapshots are expensive.
    private mutating func sendSnapshot(_ slot: Int) {
        guard peers[slot].isRecentlyActive else { return }
        let term = log.term(at: log.applied)
        invariant(term != nil, "no term for the applied index \(log.applied)")
        let metadata = SnapshotMetadata(index: log.applied, term: term!, confState: confState)
        peers[slot].sentSnapshot(index: metadata.index)
        send(
            Message(
                .snapshot, to: peers[slot].id, from: id, term: self.term, snapshot: Snapshot(metadata: metadata)))
    }

    mutating func broadcastHeartbeat() {
        let context = settings.injectedBugs.contains(.confirmsReadsByToken) ? reads.waiting.last?.token ?? [] : reads.heartbeatContext
        for peer in peers where peer.id != id {
            let commit =
                settings.injectedBugs.contains(.heartbeatsOvercommit)
                ? log.committed : min(peer.match, log.committed)
            send(Message(.heartbeat, to: peer.id, from: id, term: term, commit: commit, context: context))
        }
    }

    // MARK: - Responses

    mutating func receiveAppendResponse(_ message: Message) {
        guard role == .leader, let slot = slot(of: message.from), message.from != id else { return }
        peers[slot].isRecentlyActive = true
        if message.reject {
            // If the rejection includes a term, skip back over the leader's entries with later terms, which cannot match. Without a term
            // (etcd 3.4), the hint is just the follower's last index.
            var retry = message.rejectHint
            if message.logTerm > 0 {
                retry = log.lastIndex(notAfter: retry, termAtMost: message.logTerm)
                retry = log.compacted.lastIndex(notAfter: retry, termAtMost: message.logTerm)
            }
            if peers[slot].rejected(message.index, retry: retry) { appendsDue = true }
            return
        }
        guard message.index <= log.lastIndex else {
            peers[slot].hasDiverged = true
            return reject(.acknowledgesUnknownEntry)
        }
        if peers[slot].accepted(message.index) { advanceCommit() }
        if peers[slot].match >= log.committed { peers[slot].snapshots = (0, 0) }
        appendsDue = true
        completeTransferIfCaughtUp(slot)
    }

    mutating func receiveHeartbeatResponse(_ message: Message) {
        guard role == .leader, let slot = slot(of: message.from), message.from != id else { return }
        peers[slot].heartbeatResponded(FollowerReport(message))
        if peers[slot].match < log.lastIndex || peers[slot].isWaiting {
            peers[slot].needsProbe = true
            appendsDue = true
        }
        if !message.context.isEmpty { receiveReadConfirmation(message.context, from: message.from) }
    }

    // MARK: - Reports of the driver

    /// Sets how many bytes of entries the connection to each member takes. The leader exceeds that by at most one append, or one read.
    package mutating func updateRoom(_ room: (MemberID) -> Int) {
        hasFilledRoom = false
        guard role == .leader else { return }
        for slot in peers.indices where peers[slot].id != id {
            let wasFull = peers[slot].room <= 0
            peers[slot].room = room(peers[slot].id)
            if wasFull, peers[slot].room > 0 { appendsDue = true }
        }
    }

    /// Called when messages to this member were lost. The leader then probes again.
    package mutating func reportUnreachable(_ member: MemberID) {
        guard role == .leader, let slot = slot(of: member), member != id else { return }
        peers[slot].unreachableReported()
    }

    /// Called when a snapshot for this member was delivered or has failed.
    package mutating func reportSnapshot(to member: MemberID, succeeded: Bool) {
        guard role == .leader, let slot = slot(of: member), member != id else { return }
        peers[slot].snapshotReported(succeeded: succeeded)
    }
}
