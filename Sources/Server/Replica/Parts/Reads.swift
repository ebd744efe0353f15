// Linearizable reads that write nothing to the log (ReadIndex). The leader confirms that it still leads, and names the index that a
// member must have applied before it responds. Reads that arrive while a request is in progress share the next one.
//
//     waiting -> in flight: requested with a new token -> confirmed: at an index -> the index is applied, and the reads run

import GRPC
import Linux
import Primitives
import Raft
import StateMachine

package final class Reads: ReplicaPart {
    private typealias Read = (started: UInt64, body: (GRPCStatus?) -> Void)

    private struct Batch {
        var reads: [Read]
        /// One token per attempt. A response to any of them is valid, because every attempt began after the reads arrived.
        var tokens: [Bytes]
        var requested: UInt64
        var lastSent: UInt64
        /// The member that was the leader at the first attempt.
        var leader: MemberID
    }

    private static let countMax = 100_000
    /// A second request may start before the first has its response.
    private static let inFlightMax = 2

    private let leadership: Leadership
    private let slowLog: SlowRequestLog
    private var ids: RequestIDGenerator
    private var waiting: [Read] = []
    private var inFlight: [Batch] = []
    private var confirmed: [(batch: Batch, index: LogIndex, at: UInt64)] = []
    /// The number of reads in all three stages.
    private var count = 0
    /// The last entry that a former member may have received.
    private var sharedIndex: LogIndex = 0

    init(_ context: ReplicaContext, _ leadership: Leadership, _ slowLog: SlowRequestLog) {
        (self.leadership, self.slowLog) = (leadership, slowLog)
        ids = RequestIDGenerator(member: context.identity.member, startMilliseconds: context.loop.readWallClock() / 1_000_000 + (1 << 30))
        super.init(context)
    }

    /// Whether linearizable reads need no ReadIndex round. That holds for a sole member, which applies every write before acknowledging it.
    /// Any other member, even a learner or one that is being added or removed, could apply and reveal a write first.
    package var areLocal: Bool {
        leadership.isEstablished && raft.isOnlyVoter && max(raft.pendingConfIndex, sharedIndex) <= raft.log.applied
            && raft.confState.learners.isEmpty
    }

    /// Runs `body` once the applied state includes everything that was acknowledged before this call, or with an error.
    package func linearizable(_ body: @escaping (GRPCStatus?) -> Void) {
        loop.assertOwner()
        guard !isStopped, !isRemovedFromCluster else { return body(EtcdError.stopped) }
        if areLocal { return body(nil) }
        guard count < Self.countMax else { return body(EtcdError.tooManyRequests) }
        count += 1
        waiting.append((loop.now, body))
        loop.iterateAgain()
    }

    /// Like `linearizable`, but retries after a leader change. For lease calls, which clients expect to survive an election.
    package func linearizableAcrossElections(until deadline: UInt64? = nil, _ body: @escaping (GRPCStatus?) -> Void) {
        let deadline = deadline ?? loop.now + settings.requestTimeout
        linearizable { [unowned self] failure in
            guard failure == EtcdError.leaderChanged, loop.now < deadline else { return body(failure) }
            linearizableAcrossElections(until: deadline, body)
        }
    }

    /// Sends one ReadIndex request for all waiting reads.
    func requestIndex() {
        guard !waiting.isEmpty, inFlight.count < Self.inFlightMax else { return }
        if areLocal { return finish(exchange(&waiting, with: []), nil) }
        guard hasLeader else { return }
        let token = Bytes(bigEndian: ids.next())
        guard raft.readIndex(token) == .requested else { return }
        let reads = exchange(&waiting, with: [])
        inFlight.append(Batch(reads: reads, tokens: [token], requested: loop.now, lastSent: loop.now, leader: raft.leader))
    }

    /// Late and repeated responses are ignored.
    func confirm(_ response: ReadState) {
        guard let position = inFlight.firstIndex(where: { $0.tokens.contains(response.token) }) else { return }
        confirmed.append((inFlight.remove(at: position), settings.plantedDefect == .readsTooEarly ? 0 : response.index, loop.now))
    }

    /// Runs the confirmed reads whose index is applied.
    func runReady() {
        guard !confirmed.isEmpty else { return }
        for (batch, _, at) in confirmed.extract(where: { [applied = state.appliedIndex] in $0.index <= applied }) {
            invariant(batch.reads.last?.started ?? .max <= batch.requested, "a read shares a request that was sent before it arrived")
            slowLog.noteRead(started: batch.reads[0].started, asked: batch.requested, confirmed: at)
            finish(batch.reads, nil)
        }
    }

    /// Repeats the requests that have waited for `delay`, each with a new token. Returns their previous tokens.
    @discardableResult
    func retry(after delay: UInt64) -> [Bytes] {
        inFlight.indices.filter { loop.now - inFlight[$0].lastSent >= delay }.map { position in
            guard let previous = inFlight[position].tokens.last else { unreachable("a request in flight has a token") }
            let token = raft.settings.injectedBugs.contains(.repeatsReadTokens) ? previous : Bytes(bigEndian: ids.next())
            inFlight[position].lastSent = loop.now
            inFlight[position].tokens.append(token)
            raft.readIndex(token)
            return previous
        }
    }

    /// Fails the reads that have timed out, and retries requests whose responses may have been lost.
    func expire() {
        let cutoff = loop.now - min(loop.now, settings.requestTimeout)
        for read in take(before: cutoff) { finish([read], leadership.timeoutReason(started: read.started)) }
        for token in retry(after: settings.readRetryInterval) {
            metrics.slowReadIndexes += 1
            warn(
                "waiting for ReadIndex response took too long, retrying",
                [("sent-request-id", Hexadecimal.encode(token)), ("retry-timeout", RequestLogFormat.duration(settings.readRetryInterval))])
        }
    }

    func membershipChanged() { sharedIndex = raft.lastIndex }

    /// Fails the requests to former leaders; one to the new leader may have been sent already. A former leader's own confirmed reads fail
    /// too: it may be stalled, and the renewals that other members have forwarded wait for them.
    func leaderChanged() {
        let (leader, own) = (raft.leader, identity.member)
        let abandoned = confirmed.extract { $0.batch.leader == own && leader != own }.map(\.batch)
        let failed = (inFlight.extract { $0.leader != leader } + abandoned).flatMap(\.reads)
        metrics.readIndexesFailed += UInt64(failed.count)
        finish(failed, EtcdError.leaderChanged)
    }

    func failAll() { finish(take(before: .max), EtcdError.stopped) }

    /// Confirmed reads are taken too, because their index may never be applied: the disk may have stalled.
    private func take(before moment: UInt64) -> [Read] {
        guard count > 0 else { return [] }
        let batches = inFlight.extract { $0.requested < moment } + confirmed.extract { $0.batch.requested < moment }.map(\.batch)
        return waiting.extract { $0.started < moment } + batches.flatMap(\.reads)
    }

    private func finish(_ reads: [Read], _ failure: GRPCStatus?) {
        count -= reads.count
        invariant(count >= waiting.count, "a read was finished twice")
        for read in reads { read.body(failure) }
    }
}

extension Array {
    /// Removes the matching elements, and returns them.
    mutating func extract(where matches: (Element) -> Bool) -> [Element] {
        let matching = filter(matches)
        if !matching.isEmpty { removeAll(where: matches) }
        return matching
    }
}
