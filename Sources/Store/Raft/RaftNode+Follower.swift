// The follower's side of replication.

import Primitives

extension RaftNode {
    mutating func receiveAppend(_ message: Message) {
        leaderCommit = message.commit
        if message.index < log.committed {
            return sendWhenDurable(appendResponse(to: message.from, index: log.committed))
        }
        guard
            log.matches(index: message.index, term: message.logTerm)
                || (settings.injectedBugs.contains(.appendsUnmatched) && message.index <= log.lastIndex)
        else {
            return rejectAppend(message)
        }
        let last = message.index + LogIndex(message.entries.count)
        appendConflictFree(message.entries)
        acknowledged = max(acknowledged, last)
        log.commit(to: min(message.commit, last))
        sendWhenDurable(appendResponse(to: message.from, index: last))
    }

    private func appendResponse(to leader: MemberID, index: LogIndex) -> Message {
        Message(.appendResponse, to: leader, from: id, term: term, index: index)
    }

    /// Appends the entries that the log does not have yet. A conflicting entry replaces the existing one and all after it (Raft paper,
    /// figure 7).
    private mutating func appendConflictFree(_ entries: [Entry]) {
        var new = 0
        while new < entries.count, log.matches(index: entries[new].index, term: entries[new].term) { new += 1 }
        guard new < entries.count else { return }
        if entries[new].index <= log.lastIndex { truncate(from: entries[new].index) }
        for entry in entries[new...] {
            invariant(entry.index == log.lastIndex + 1, "an append with a gap: \(entry.index) after \(log.lastIndex)")
            invariant(
                entry.term >= log.lastTerm && entry.term <= term,
                "an append of term \(entry.term) after \(log.lastTerm), in term \(term)")
            log.append(entry)
        }
    }

    /// Removes the entries from `index` on, and adjusts the writes in flight so that their sync does not mark the replacements as stable.
    private mutating func truncate(from index: LogIndex) {
        log.truncate(from: index)
        for i in writes.indices { writes[i].lastIndex = min(writes[i].lastIndex, index - 1) }
    }

    /// Rejects an append, with a hint at the last entry that might match. Entries with a later term than the leader's entry cannot match.
    private mutating func rejectAppend(_ message: Message) {
        let hint = log.lastIndex(notAfter: message.index, termAtMost: message.logTerm)
        sendWhenDurable(
            Message(
                .appendResponse, to: message.from, from: id, term: term, logTerm: log.term(at: hint) ?? 0,
                index: message.index, reject: true, rejectHint: hint))
    }

    mutating func receiveHeartbeat(_ message: Message) {
        // A leader never sends a commit index beyond what this member acknowledged, so this member must have lost entries.
        if message.commit > log.lastIndex {
            // Fence this member only if the sender is a known member, because fencing is durable and can cost the cluster its quorum.
            // Otherwise just move to a new term, which makes the next leader probe this member's log.
            let isCredible = confState.contains(message.from) || !confState.isVoter(id)
            return isCredible ? fence(after: term) : becomeFollower(term: term + 1, leader: .none)
        }
        log.commit(to: message.commit)
        var response = Message(.heartbeatResponse, to: message.from, from: id, term: term, context: message.context)
        report?.add(to: &response)
        send(response)
    }

    mutating func receiveSnapshot(_ message: Message) {
        guard let snapshot = message.snapshot else { return }
        _ = restore(snapshot)
        sendWhenDurable(appendResponse(to: message.from, index: log.committed))
    }

    /// Replaces the log with a snapshot from the leader. Returns false if the snapshot is outdated, does not list this member, or is
    /// already covered by the log.
    private mutating func restore(_ snapshot: Snapshot) -> Bool {
        let metadata = snapshot.metadata
        guard metadata.index > log.committed else { return false }
        guard metadata.confState.contains(id) else { return false }
        if log.matches(index: metadata.index, term: metadata.term) {
            log.commit(to: metadata.index)
            return false
        }
        for i in writes.indices { writes[i].lastIndex = min(writes[i].lastIndex, log.committed) }
        log.restore(index: metadata.index, term: metadata.term)
        snapshotToWrite = snapshot
        installing = metadata.index
        confState = metadata.confState
        confState.check()
        peers = confState.members.map { makeProgress($0) }
        return true
    }
}
