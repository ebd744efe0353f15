// Decides when clients' writes may be proposed (docs/adr/0039-write-admission.md). Writes wait here while the member cannot keep up, and
// small ones overtake bulk ones.

import Primitives

struct WriteAdmission {
    struct Write {
        /// Nil for a forwarded write, whose caller waits on another member.
        var id: UInt64?
        var data: Bytes
        var started: UInt64
    }

    /// Which writes the WAL, the state machine and the store have room for.
    enum Capacity { case all, smallOnly, none }

    private struct Queue {
        private(set) var writes = Deque<Write>()
        private(set) var bytes = 0

        mutating func append(_ write: Write) {
            bytes += write.data.count
            writes.append(write)
        }

        mutating func takeFirst(if isTaken: (Write) -> Bool) -> Write? {
            guard let first = writes.first, isTaken(first) else { return nil }
            bytes -= first.data.count
            return writes.removeFirst()
        }
    }

    /// Less than the limit of all waiting callers, so that bulk writes leave room for small ones.
    private static let bulkCountMax = 25_000

    private let bulkBytesMin: Int
    private let windowBytes: Int
    private let queueBytesMax: Int
    private var small = Queue()
    private var bulk = Queue()
    /// Bulk writes that followers have forwarded. They have passed their own member's window.
    private var forwarded = Queue()
    /// The bulk writes that were admitted and have not been applied yet.
    private var window = Deque<(id: UInt64, bytes: Int, since: UInt64)>()
    private var windowUsed = 0
    /// The bytes of small writes that have overtaken the first waiting bulk write.
    private var overtaken = 0
    /// Own and forwarded bulk writes take turns.
    private var wasLastForwarded = false

    init(_ settings: ReplicaSettings) {
        (bulkBytesMin, windowBytes, queueBytesMax) = (settings.bulkBytesMin, settings.bulkWindowBytes, settings.entryBytesMax)
    }

    var waitingCount: Int { small.writes.count + bulk.writes.count + forwarded.writes.count }

    func isFull(forBytes count: Int) -> Bool {
        count < bulkBytesMin ? small.bytes > queueBytesMax : bulk.bytes > queueBytesMax || bulk.writes.count >= Self.bulkCountMax
    }

    /// Returns true if the write may be proposed at once. Otherwise `next` or `takeWaiting` returns it later.
    mutating func admit(_ write: Write, _ capacity: Capacity) -> Bool {
        let isSmall = write.data.count < bulkBytesMin
        guard isSmall ? small.writes.isEmpty && capacity != .none : bulk.writes.isEmpty && fits(write, capacity) else {
            if isSmall { small.append(write) } else { bulk.append(write) }
            return false
        }
        noteAdmitted(write, at: write.started)
        return true
    }

    /// Whether a forwarded write of this size must be dropped, because too many are waiting.
    func isFull(forForwardedBytes count: Int) -> Bool { count >= bulkBytesMin && forwarded.bytes > queueBytesMax }

    /// Like `admit`, for a follower's write on the leader.
    mutating func admitForwarded(_ data: Bytes, _ capacity: Capacity, now: UInt64) -> Bool {
        let write = Write(data: data, started: now)
        guard data.count < bulkBytesMin || forwarded.writes.isEmpty && fits(write, capacity) else {
            forwarded.append(write)
            return false
        }
        noteAdmitted(write, at: now)
        return true
    }

    /// The next waiting write that may be proposed now.
    mutating func next(_ capacity: Capacity, now: UInt64) -> Write? {
        let isOwnTurn = forwarded.writes.isEmpty || wasLastForwarded && !bulk.writes.isEmpty && windowUsed < windowBytes
        let isDue = (isOwnTurn ? bulk.writes.first : forwarded.writes.first).map { fits($0, capacity) } ?? false
        let large = isOwnTurn ? bulk.takeFirst { _ in isDue } : forwarded.takeFirst { _ in isDue }
        guard let write = large ?? small.takeFirst(if: { _ in capacity != .none }) else { return nil }
        noteAdmitted(write, at: now)
        return write
    }

    /// Removes the oldest waiting write of a queue if it meets the condition.
    mutating func takeWaiting(if isTaken: (Write) -> Bool) -> Write? {
        bulk.takeFirst(if: isTaken) ?? small.takeFirst(if: isTaken) ?? forwarded.takeFirst(if: isTaken)
    }

    mutating func takeForwarded() -> Write? { forwarded.takeFirst { _ in true } }

    /// Frees the window of the admitted writes for which `isOver` returns true.
    mutating func advanceWindow(_ isOver: (_ id: UInt64, _ since: UInt64) -> Bool) {
        while let first = window.first, isOver(first.id, first.since) { windowUsed -= window.removeFirst().bytes }
        invariant(window.isEmpty == (windowUsed == 0), "\(window.count) admitted writes have \(windowUsed) bytes")
    }

    private func fits(_ bulkWrite: Write, _ capacity: Capacity) -> Bool {
        (windowUsed < windowBytes || bulkWrite.id == nil)
            && (capacity == .all || capacity == .smallOnly && overtaken >= 4 * bulkWrite.data.count)
    }

    private mutating func noteAdmitted(_ write: Write, at now: UInt64) {
        let bytes = write.data.count
        if bytes < bulkBytesMin {
            overtaken = bulk.writes.isEmpty && forwarded.writes.isEmpty ? 0 : overtaken + bytes
        } else {
            overtaken = max(0, overtaken - 4 * bytes)
            wasLastForwarded = write.id == nil
            guard let id = write.id else { return }
            window.append((id, bytes, now))
            windowUsed += bytes
        }
    }
}
