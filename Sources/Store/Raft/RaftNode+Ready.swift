// Builds the `Ready` for one loop iteration, and handles the caller's reports that entries were persisted or applied.

import Primitives

extension RaftNode {
    package var hasReady: Bool {
        appendsDue || !outbox.isEmpty || !withheldNew.isEmpty || !readStates.isEmpty || log.written < log.lastIndex
            || snapshotToWrite != nil || isSyncRequested || mayHandOut || hardState != lastHardState || softState != lastSoftState
    }

    package mutating func ready() -> Ready {
        flushAppends()
        var ready = Ready()
        gatherWrites(&ready)
        withholdUntilDurable()
        if changeTicket != nil {
            for message in outbox { withheld.append((lastTicket, message)) }
            outbox.removeAll(keepingCapacity: true)
        }
        if softState != lastSoftState {
            lastSoftState = softState
            ready.softState = softState
        }
        if mayHandOut {
            ready.committed = log.entries(
                from: log.handedOut + 1, through: handOutLimit, bytesMax: settings.applyBytesMax)
            log.markHandedOut(to: log.handedOut + LogIndex(ready.committed.count))
        }
        swap(&ready.messages, &outbox)
        swap(&ready.readStates, &readStates)
        swap(&ready.compactedReads, &compactedReads)
        return ready
    }

    private mutating func gatherWrites(_ ready: inout Ready) {
        var mustSync = false
        var isNewTermOrVote = false
        var isChangeOfTwo = false
        let state = hardState
        if state != lastHardState {
            invariant(
                state.term >= lastHardState.term && state.commit >= lastHardState.commit,
                "the hard state goes backwards: \(lastHardState), then \(state)")
            isNewTermOrVote = state.term != lastHardState.term || state.vote != lastHardState.vote
            isChangeOfTwo = commitsTwoVoterChange(after: lastHardState.commit)
            mustSync = isNewTermOrVote || isChangeOfTwo
            lastHardState = state
            ready.hardState = state
        }
        if let snapshot = snapshotToWrite {
            snapshotToWrite = nil
            ready.snapshot = snapshot
            log.markHandedOut(to: snapshot.metadata.index)
            mustSync = true
        }
        if log.written < log.lastIndex {
            ready.entries = log.entries(from: log.written + 1, through: log.lastIndex, bytesMax: .max)
            log.markWritten()
            mustSync = true
        }
        guard exchange(&isSyncRequested, with: false) || mustSync else { return }
        lastTicket += 1
        ready.ticket = lastTicket
        writes.append((lastTicket, log.lastIndex))
        if isNewTermOrVote { hardStateTicket = lastTicket }
        if isChangeOfTwo { changeTicket = lastTicket }
        if let own = ownVote, own.ticket == nil { ownVote = (own.term, lastTicket) }
    }

    /// Whether a configuration change was just committed in a cluster of two voters. That commit index must be synced: a removed voter
    /// stops permanently, so a leader that lost the commit in a crash would wait for its vote forever. With more voters, the remaining ones
    /// are a majority of the old configuration.
    private func commitsTwoVoterChange(after known: LogIndex) -> Bool {
        let first = max(known, log.handedOut) + 1
        guard isLeader, first <= log.committed, confState.voters.count == 2 else { return false }
        return log.entries(from: first, through: log.committed, bytesMax: .max).contains { $0.kind != .normal }
    }

    /// Withholds new acknowledgements and votes until the latest write is durable. If no write is in flight, they are sent at once.
    private mutating func withholdUntilDurable() {
        guard !withheldNew.isEmpty else { return }
        if writes.isEmpty {
            outbox.append(contentsOf: withheldNew)
        } else {
            for message in withheldNew { withheld.append((lastTicket, message)) }
        }
        withheldNew.removeAll(keepingCapacity: true)
    }

    private var handOutLimit: LogIndex {
        settings.appliesBeforeStable ? log.committed : min(log.committed, log.stable)
    }

    private var mayHandOut: Bool {
        !isApplyPaused && installing == nil && changeTicket == nil && log.handedOut < handOutLimit
    }

    // MARK: - Reports of the driver

    /// Makes the next `Ready` have a ticket, for a record that the driver has added to the WAL by itself.
    package mutating func requestSync() { isSyncRequested = true }

    /// Called when all writes up to and including `ticket` have been synced to disk.
    package mutating func persisted(through ticket: WriteTicket) {
        invariant(ticket <= lastTicket, "batch \(ticket) is durable, the last one was \(lastTicket)")
        var done = 0
        while done < writes.count && writes[done].ticket <= ticket {
            log.markStable(to: writes[done].lastIndex)
            done += 1
        }
        guard done > 0 else { return }
        writes.removeFirst(done)
        if let awaited = changeTicket, awaited <= ticket { changeTicket = nil }
        var released = 0
        while released < withheld.count && withheld[released].ticket <= ticket {
            outbox.append(withheld[released].message)
            released += 1
        }
        withheld.removeFirst(released)
        if fencedAfter != nil { unfenceIfCaughtUp() }
        updateOwnProgress(log.stable)
        countOwnVote(durableThrough: ticket)
    }

    /// Called when the state machine has applied everything up to this entry.
    package mutating func applied(to index: LogIndex) {
        log.markApplied(to: index)
        if let waiting = installing, log.applied >= waiting { installing = nil }
        proposeLeavingJoint()
    }

    /// Drops entries from memory, because there is a snapshot of the state machine at `index` or later.
    /// `keepingOnDisk`: the driver can still read them for followers.
    package mutating func compact(to index: LogIndex, keepingOnDisk: Bool = false) {
        log.compact(to: index)
        if !keepingOnDisk { forgetCompacted(through: index) }
    }

    /// Called when the driver can no longer read the entries up to `index` from its disk.
    package mutating func forgetCompacted(through index: LogIndex) {
        log.forgetCompacted(through: index)
    }
}
