// Stores ack watermarks (the latest term, vote and index that a member has acknowledged) where they survive a rollback of that member's
// data directory:
//
//   --ack-watermark-file         this member's own watermark. Written, without a sync, at each election, at each heartbeat and at
//                                the first entry after it.
//   DATA/member/peer-watermarks  the peers' watermarks, which they send every second while they change. A leader also records its
//                                own here once per term, which shows after a disaster whether any data can be missing.
//
// `AckWatermark` in the Raft module explains why. At startup, a member first fetches its own watermark from its peers. It waits at most an
// election timeout for them, but always queries a candidate before voting for it. etcd members do not support the request; with them, only
// this member's own file counts.

import Formats
import Linux
import Primitives
import Raft
import RaftTransport
import StateMachine
import Telemetry

final class AckWatermarkStore: ReplicaPart {
    private let disk: any ReplicaDisk
    private var recorded: AckWatermark?
    /// Whether the next new entry triggers a write of the watermark file. Reset at every heartbeat.
    private var recordsNextEntry = true
    private var watermarks: [MemberID: AckWatermark]
    private var isPeersFileStale = false
    /// Writes the peers' file, which is on the store's disk and can hang with it.
    private let worker = Worker(name: "watermarks")
    private var isWritingPeersFile = false
    private var lastSent: AckWatermark?
    /// The peers that have responded since startup, including those that do not support watermarks.
    private var responded: Set<MemberID> = []
    private var inFlight: Set<MemberID> = []
    /// Peers that run etcd and do not support watermarks. They are retried every minute, because they may have been replaced.
    private var unsupportedPeers: Set<MemberID> = []
    private var heartbeats: UInt64 = 0
    private var heldVotes: [MemberID: Message] = [:]
    private var hasLoggedWriteError = false
    /// The term stored in the fencing file; nil if the member is not fenced.
    private(set) var fencedAfter: Term?

    init(_ context: ReplicaContext, _ disk: any ReplicaDisk, fencedAfter: Term?, peers: [MemberID: AckWatermark]) {
        (self.disk, self.fencedAfter, watermarks) = (disk, fencedAfter, peers)
        super.init(context)
    }

    /// The watermarks that a restarting member had recorded for its peers.
    static func readPeers(_ disk: any ReplicaDisk) throws -> [MemberID: AckWatermark] {
        let pairs = try disk.read(.peers).compactMap { line in AckWatermark(line.dropFirst()).map { (MemberID(line[0]), $0) } }
        return Dictionary(pairs, uniquingKeysWith: { $1 })
    }

    /// The watermark that a restarting member recorded earlier; nil if there is no file or it belongs to another member.
    static func readOwn(_ disk: any ReplicaDisk, _ identity: WALMemberIdentity) throws -> AckWatermark? {
        guard let line = try disk.read(.own).first, line.starts(with: [identity.cluster.rawValue, identity.member.rawValue])
        else { return nil }
        return AckWatermark(line[2...])
    }

    // MARK: This member's watermark

    /// Writes the watermark file after a change of term or vote; called after each loop iteration. It is also written for the first entry
    /// after a heartbeat or startup, or it would reflect none of the many entries that may be acknowledged before the next heartbeat.
    func recordIfNeeded() {
        if recorded?.term != raft.term || recorded?.vote != raft.vote {
            writeOwnWatermark()
        } else if recordsNextEntry, recorded?.index != raft.lastIndex, writeOwnWatermark() {
            recordsNextEntry = false
        }
    }

    /// Writes the watermark if it has changed, and returns whether it had.
    @discardableResult
    private func writeOwnWatermark() -> Bool {
        guard let watermark = raft.ackWatermark, watermark != recorded else { return false }
        recorded = watermark
        do {
            try disk.write(.own, [[identity.cluster.rawValue, identity.member.rawValue] + watermark.numbers])
        } catch {
            guard !hasLoggedWriteError else { return true }
            hasLoggedWriteError = true
            warn("failed to write the ack watermark file", [("error", "\(error)")])
        }
        return true
    }

    /// Called at every heartbeat.
    func tick() {
        recordsNextEntry = true
        writeOwnWatermark()
        heartbeats += 1
        let perSecond = max(1, 1_000_000_000 / settings.heartbeat)
        guard heartbeats % perSecond == 0 else { return }
        if heartbeats % (60 * perSecond) == 0 { unsupportedPeers = [] }
        let id = identity.member
        if raft.role == .leader, watermarks[id]?.term != raft.term, let watermark = raft.ackWatermark {
            watermarks[id] = watermark
            isPeersFileStale = true
        }
        if isPeersFileStale, !isWritingPeersFile { writePeersFile() }
        guard let watermark = raft.ackWatermark, watermark != lastSent else { return }
        lastSent = watermark
        for other in others where !unsupportedPeers.contains(other.id) && transport?.activeSince(other.id) != nil { exchange(other) }
    }

    private func writePeersFile() {
        isPeersFileStale = false
        isWritingPeersFile = true
        let known = [identity.member] + others.map(\.id)
        watermarks = watermarks.filter { known.contains($0.key) }
        let lines = watermarks.sorted { $0.key < $1.key }.map { [$0.key.rawValue] + $0.value.numbers }
        // Peers resend their watermarks, so a failed write is harmless. A failing disk is reported by the WAL or the store.
        worker.run(
            loop, { [disk] in bestEffort { try disk.write(.peers, lines) } }, whileRunning { [unowned self] in isWritingPeersFile = false })
    }

    // MARK: Fencing

    /// Persists a change of the fence. Called before any Raft message is sent, because a fenced member must stay fenced after a restart.
    func persistFence() throws {
        let now = raft.fencedAfter
        guard now != fencedAfter else { return }
        fencedAfter = now
        try disk.writeFence(now)
        guard let now else { return journal(.info, .unfenced, [("term", "\(raft.term)")]) }
        journal(
            .warn, .fenced,
            [
                ("data-dir", settings.dataDirectory), ("term", "\(now)"), ("last-index", "\(raft.lastIndex)"),
                (
                    "error",
                    "its data was restored from an old copy, or the disk lost writes; it fetches the missing data from the leader, and "
                        + "neither votes nor campaigns until it has caught up"
                ),
            ])
    }

    // MARK: Peers' watermarks

    private var others: [MemberRecord] { state.membership.members.filter { $0.id != identity.member } }

    func begin() {
        let all = others
        // A sole voter campaigns without waiting for the watermarks that its learners hold.
        guard !all.isEmpty, !raft.isOnlyVoter, transport != nil else { return }
        raft.isCampaignPaused = true
        for other in all { exchange(other) }
        after(settings.electionTimeout) { [unowned self] in stopWaiting() }
    }

    private func stopWaiting() {
        guard raft.isCampaignPaused else { return }
        raft.isCampaignPaused = false
        loop.iterateAgain()
    }

    /// Sends this member's watermark to a peer, and receives the one that the peer has stored for it.
    private func exchange(_ other: MemberRecord) {
        guard let transport, inFlight.insert(other.id).inserted else { return }
        let watermark = raft.ackWatermark.map(\.numbers) ?? []
        let body = ([identity.member.rawValue] + watermark).map { String($0, radix: 16) }.joined(separator: " ")
        let request = PeerRequest(
            other.peerURLs, "/covey/ack-watermark", method: "POST", body: Bytes(body.utf8), cluster: identity.cluster,
            timeout: settings.electionTimeout)
        transport.fetch(request, whileRunning { [unowned self] in exchangeCompleted(other.id, $0) })
    }

    private func exchangeCompleted(_ id: MemberID, _ result: PeerResult) {
        invariant(inFlight.contains(id), "an exchange completed twice")
        inFlight.remove(id)
        if case .success(let response) = result {
            // Any other status comes from a member that is still starting. It is queried again later.
            if response.status == 200 || response.status == 404 { responded.insert(id) }
            if response.status == 404 { unsupportedPeers.insert(id) }
            if response.status == 200, let watermark = AckWatermark(Self.numbers(response.body)[...]) {
                raft.checkWatermark(watermark)
            }
        }
        if let vote = heldVotes.removeValue(forKey: id) { raft.step(vote) }
        if inFlight.isEmpty { stopWaiting() }
        loop.iterateAgain()
    }

    /// Defers a vote request until watermarks have been exchanged with the candidate, which may know that this member has lost data.
    /// Returns true if the message was deferred.
    func defersVote(_ message: Message) -> Bool {
        guard message.kind == .vote || message.kind == .preVote, !responded.contains(message.from),
            let candidate = others.first(where: { $0.id == message.from })
        else { return false }
        heldVotes[message.from] = message
        exchange(candidate)
        return true
    }

    /// Stores the watermark that a peer sends, and responds with the one previously known for that peer.
    func serve(_ body: Bytes) -> PeerEndpointResponse {
        let numbers = Self.numbers(body)
        guard let id = numbers.first.map({ MemberID($0) }), others.contains(where: { $0.id == id }) else {
            return .error(404, "no such member")
        }
        var known = watermarks[id]
        if let own = raft.ackWatermark(of: id), known.map(own.isLater) ?? true { known = own }
        if let watermark = AckWatermark(numbers.dropFirst()), watermarks[id].map(watermark.isLater) ?? true {
            watermarks[id] = watermark
            isPeersFileStale = true
        }
        let text = known.map { $0.numbers.map { String($0, radix: 16) }.joined(separator: " ") } ?? ""
        return PeerEndpointResponse(contentType: "text/plain", body: Bytes(text.utf8))
    }

    private static func numbers(_ body: Bytes) -> [UInt64] {
        let words = String(decoding: body.prefix(128), as: UTF8.self).split(separator: " ")
        let numbers = words.compactMap { UInt64($0, radix: 16) }
        return numbers.count == words.count ? numbers : []
    }
}

extension AckWatermark {
    fileprivate var numbers: [UInt64] { [term, vote.rawValue, index, logTerm] }

    fileprivate init?(_ numbers: ArraySlice<UInt64>) {
        let numbers = Array(numbers)
        // Reject an implausibly high term: terms increase by one, so no real member gets near this limit.
        guard numbers.count == 4, numbers[0] < RaftNode.counterMax / 2 else { return nil }
        self.init(term: numbers[0], vote: MemberID(numbers[1]), index: numbers[2], logTerm: numbers[3])
    }
}
