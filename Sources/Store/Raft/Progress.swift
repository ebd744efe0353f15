// What a leader knows about one member's log, and how fast it may send.
//
//            accepted append                       entries are forgotten
//     probe ------------------> replicate      any ----------------------> snapshot
//       ^   <------------------     |                                        |
//       |    reject, unreachable                                             |
//       +--------------------------------------------------------------------+
//                 snapshot reported (done or failed), or acknowledged by an append response
//
// probe: one append at a time, until we know where the logs agree. replicate: appends are sent without waiting for responses, as far
// as the window allows. snapshot: nothing is sent until the snapshot has arrived or failed.
//
// Entries are sent again only when they are known to be lost. While none may be sent, an empty append finds that out.

import Primitives

struct Progress {
    enum State: Equatable { case probe, replicate, snapshot(pending: LogIndex) }

    let id: MemberID
    /// The last entry that is known to be durable at the member. Always less than `next`.
    private(set) var match: LogIndex = 0
    /// The next entry to send.
    private(set) var next: LogIndex
    private(set) var state = State.probe
    /// Whether the member has responded since the last quorum check.
    var isRecentlyActive = false
    /// Set if the follower has committed entries that this leader lacks. The leader ignores it for the rest of the term, because its
    /// acknowledgements would wrongly look valid once the leader's log has grown.
    var hasDiverged = false
    /// Whether appends to this follower carry the previous entry's checksum, to detect diverged logs. A follower does not compare an append
    /// below its commit index, so this stays set until it has acknowledged new entries in the `replicate` state.
    private(set) var needsChecksum = true
    /// Whether the next append must be sent even if it has no entries, to find the last index at which the two logs match.
    var needsProbe = false
    /// The commit index last sent to the member.
    private(set) var sentCommit: LogIndex = 0
    /// While probing: an append was sent, and the leader waits for its response.
    private(set) var isWaiting = false
    /// Whether the driver is reading compacted entries for this member.
    var awaitsRead = false
    private(set) var window: InflightWindow
    /// How many more bytes of entries the connection takes; see `RaftNode.updateRoom`.
    var room = Int.max
    /// From the last heartbeat response; nil if the member runs etcd.
    private(set) var report: FollowerReport?
    /// The ticks since the last heartbeat response in this term; nil before the first.
    var silentTicks: Int?
    /// The snapshots that were sent to the member since it last had all committed entries, and how many of them have failed.
    var snapshots = (sent: 0, failed: 0)

    init(id: MemberID, next: LogIndex, windowMessagesMax: Int, windowBytesMax: Int) {
        self.id = id
        self.next = next
        window = InflightWindow(messagesMax: windowMessagesMax, bytesMax: windowBytesMax)
    }

    var isPaused: Bool {
        switch state {
        case .probe: isWaiting
        case .replicate: window.isFull
        case .snapshot: true
        }
    }

    /// Whether no entries may be sent now.
    var isBlocked: Bool { isPaused || room <= 0 || report?.isFull == true }

    /// Resets the follower's progress when this member becomes the leader.
    mutating func reset(match: LogIndex, next: LogIndex) {
        self.match = match
        self.next = next
        change(to: .probe)
        isRecentlyActive = false
        hasDiverged = false
        needsProbe = false
        sentCommit = 0
        report = nil
        silentTicks = nil
        snapshots = (0, 0)
    }

    // MARK: - Sending

    mutating func sentAppend(count: Int, bytes: Int, commit: LogIndex) {
        needsProbe = false
        sentCommit = commit
        room -= bytes
        switch state {
        case .probe:
            isWaiting = true
        case .replicate:
            guard count > 0 else { return }
            next += LogIndex(count)
            window.add(last: next - 1, bytes: bytes)
        case .snapshot:
            unreachable("an append sent to \(id) while a snapshot is under way")
        }
    }

    mutating func sentSnapshot(index: LogIndex) {
        change(to: .snapshot(pending: index))
        snapshots.sent += 1
    }

    // MARK: - Responses

    /// Called when the follower has acknowledged all entries up to `index`. Returns true if `match` advanced.
    mutating func accepted(_ index: LogIndex) -> Bool {
        let hasAdvanced = index > match
        if hasAdvanced { match = index }
        if hasAdvanced, state == .replicate, index < next { needsChecksum = false }
        // Send another append even without new entries, so that the follower verifies the checksum of the entry that it acknowledged.
        if hasAdvanced, needsChecksum { needsProbe = true }
        if index >= next { next = index + 1 }
        switch state {
        case .probe:
            if hasAdvanced || index == match { change(to: .replicate) }
        case .replicate:
            window.free(through: index)
        case .snapshot(let pending):
            if match >= pending { change(to: .replicate) }
        }
        if state == .replicate { next = max(next, match + 1) }
        check()
        return hasAdvanced
    }

    /// Called when the member has no matching entry at `index`. `retry`: the index to probe next. False if the response is stale.
    mutating func rejected(_ index: LogIndex, retry: LogIndex) -> Bool {
        switch state {
        case .replicate:
            guard index > match else { return false }
            change(to: .probe)
            next = match + 1
        case .probe:
            guard index == next - 1 else { return false }
            next = max(min(index, retry + 1), match + 1)
            isWaiting = false
        case .snapshot:
            return false
        }
        needsProbe = true
        check()
        return true
    }

    mutating func heartbeatResponded(_ report: FollowerReport?) {
        isRecentlyActive = true
        silentTicks = 0
        self.report = report
    }

    mutating func unreachableReported() {
        guard state == .replicate else { return }
        change(to: .probe)
        next = match + 1
    }

    /// Called when a snapshot transfer has ended. Returns to probing, and sends nothing until the follower's next response.
    mutating func snapshotReported(succeeded: Bool) {
        guard case .snapshot(let pending) = state else { return }
        change(to: .probe)
        if !succeeded { snapshots.failed += 1 }
        next = succeeded ? max(match + 1, pending + 1) : match + 1
        isWaiting = true
        needsProbe = false
    }

    private mutating func change(to newState: State) {
        state = newState
        needsChecksum = true
        isWaiting = false
        window.removeAll()
        if case .replicate = newState { next = match + 1 }
    }

    private func check() {
        invariant(match < next, "progress of \(id): match \(match), next \(next)")
    }
}

/// Appends sent and not yet acknowledged: bounded by number and bytes, oldest first.
struct InflightWindow {
    private let messagesMax: Int
    private let bytesMax: Int
    private var sent: [(last: LogIndex, bytes: Int)] = []
    private var head = 0
    private(set) var bytes = 0

    init(messagesMax: Int, bytesMax: Int) {
        self.messagesMax = messagesMax
        self.bytesMax = bytesMax
    }

    var count: Int { sent.count - head }
    var isFull: Bool { count >= messagesMax || bytes >= bytesMax }

    mutating func add(last: LogIndex, bytes: Int) {
        invariant(!isFull, "an append beyond the window of \(messagesMax)")
        sent.append((last, bytes))
        self.bytes += bytes
    }

    mutating func free(through index: LogIndex) {
        while head < sent.count && sent[head].last <= index { dropFirst() }
        reclaimSpace()
    }

    mutating func removeAll() {
        sent.removeAll(keepingCapacity: true)
        head = 0
        bytes = 0
    }

    private mutating func dropFirst() {
        bytes -= sent[head].bytes
        head += 1
    }

    private mutating func reclaimSpace() {
        if head == sent.count {
            removeAll()
        } else if head >= messagesMax {
            sent.removeFirst(head)
            head = 0
        }
    }
}
