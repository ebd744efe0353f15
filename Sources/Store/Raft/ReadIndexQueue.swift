// Holds ReadIndex requests until a quorum confirms that this member is still the leader. Each read records the commit index at its arrival
// and starts a new confirmation round. Heartbeats carry the newest round number. Once a majority has echoed a round, no newer leader can
// have committed anything that the reads up to that round should have seen.
//
// The leader numbers the rounds itself. If it used the requester's token, a delayed echo would confirm a retried request, and with it
// all reads that arrived in between (etcd issue 20418).

import Primitives

struct ReadIndexQueue {
    struct PendingRead {
        var token: Bytes
        /// The member that requested the read; `.none` for the leader itself.
        var requester: MemberID
        var index: LogIndex
        var round: UInt64
    }

    /// The reads in the order of their arrival.
    private(set) var waiting: [PendingRead] = []
    /// Reads that arrived before an entry of this term was committed. Until then the commit index may be outdated.
    var early: [(token: Bytes, requester: MemberID)] = []
    /// The number of the newest leadership confirmation round. It restarts at 0 in each term; responses from other terms never get here.
    private var round: UInt64 = 0
    /// The highest confirmation round that each member has returned in a heartbeat response.
    private var echoed: [(member: MemberID, round: UInt64)] = []

    var count: Int { waiting.count + early.count }

    /// The context for the next heartbeat: the newest confirmation round, or empty if no read is waiting.
    var heartbeatContext: Bytes { waiting.isEmpty ? [] : Bytes(bigEndian: round) }

    /// Decodes the ReadIndex round from a heartbeat context; nil if it is malformed or this leader has not issued that round.
    func round(in context: Bytes) -> UInt64? {
        guard context.count == 8 else { return nil }
        let number = context.reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
        return number <= round ? number : nil
    }

    mutating func add(token: Bytes, requester: MemberID, index: LogIndex) {
        round += 1
        waiting.append(PendingRead(token: token, requester: requester, index: index, round: round))
    }

    mutating func recordEcho(of round: UInt64, by member: MemberID) {
        guard let position = echoed.firstIndex(where: { $0.member == member }) else { return echoed.append((member, round)) }
        echoed[position].round = max(echoed[position].round, round)
    }

    /// Removes and returns the reads whose round a majority has echoed. The leader itself counts for every round.
    mutating func takeConfirmed(_ conf: ConfState, leader: MemberID) -> [PendingRead] {
        let confirmed = conf.quorumIndex { member in member == leader ? round : echoed.first { $0.member == member }?.round ?? 0 }
        let done = Array(waiting.prefix { $0.round <= confirmed })
        waiting.removeFirst(done.count)
        return done
    }
}

extension Bytes {
    /// Encodes a number as eight big-endian bytes, for a read token or a heartbeat context.
    package init(bigEndian number: UInt64) {
        self = (0..<8).map { UInt8(truncatingIfNeeded: number >> UInt64(56 - 8 * $0)) }
    }
}
