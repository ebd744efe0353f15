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
import Glibc
import Linux
import Primitives
import Raft
import RaftTransport
import StateMachine
import Telemetry
import WAL

final class AckWatermarkStore {

    private unowned let member: ReplicaServer
    private let ownFile: UnsyncedNumberFile?
    private var recorded: AckWatermark?
    /// Whether the next new entry triggers a write of the watermark file. Reset at every heartbeat.
    private var recordsNextEntry = true
    private let peersFile: UnsyncedNumberFile
    private var watermarks: [MemberID: AckWatermark]
    private var isPeersFileStale = false
    private var lastSent: AckWatermark?
    /// The peers that have responded since startup, including those that do not support watermarks.
    private var responded: Set<MemberID> = []
    private var inFlight: Set<MemberID> = []
    /// Peers that run etcd and do not support watermarks. They are retried every minute, because they may have been replaced.
    private var unsupportedPeers: Set<MemberID> = []
    private var seconds = 0
    private var heldVotes: [MemberID: Message] = [:]
    private var hasLoggedWriteError = false
    /// The term stored in the fencing file; nil if the member is not fenced.
    private(set) var fencedAfter: Term?

    init(_ member: ReplicaServer, fencedAfter: Term?, peers: [MemberID: AckWatermark]) {
        self.member = member
        self.fencedAfter = fencedAfter
        ownFile = member.settings.ackWatermarkFile.isEmpty ? nil : UnsyncedNumberFile(member.settings.ackWatermarkFile)
        peersFile = UnsyncedNumberFile(member.directory.peerWatermarksFile)
        watermarks = peers
    }

    /// The watermarks that a restarting member had recorded for its peers.
    static func readPeers(_ directory: DataDirectory) throws(BootError) -> [MemberID: AckWatermark] {
        Dictionary(
            try lines(of: directory.peerWatermarksFile).compactMap { line in
                line.count == 5 ? AckWatermark(line[1...]).map { (MemberID(line[0]), $0) } : nil
            }, uniquingKeysWith: { $1 })
    }

    /// An unreadable file stops the start, because it may hold the only evidence that data was rolled back.
    private static func lines(of path: String) throws(BootError) -> [[UInt64]] {
        do throws(SystemError) { return try UnsyncedNumberFile(path).read() } catch { throw .disk(error) }
    }

    /// The watermark that a restarting member recorded earlier; nil if there is no file or it belongs to another member.
    static func read(_ path: String, _ identity: WALMemberIdentity) throws(BootError) -> AckWatermark? {
        guard !path.isEmpty, let line = try lines(of: path).first, line.count == 6, line[0] == identity.cluster.rawValue,
            line[1] == identity.member.rawValue
        else { return nil }
        return AckWatermark(line[2...])
    }

    // MARK: This member's watermark

    /// Writes the watermark file after a change of term or vote; called after each loop iteration. It is also written for the first entry
    /// after a heartbeat or startup, or it would reflect none of the many entries that may be acknowledged before the next heartbeat.
    func recordIfNeeded() {
        guard ownFile != nil else { return }
        if recorded?.term != member.raft.term || recorded?.vote != member.raft.vote {
            writeOwnWatermark()
        } else if recordsNextEntry, recorded?.index != member.raft.lastIndex, writeOwnWatermark() {
            recordsNextEntry = false
        }
    }

    /// Writes the watermark if it has changed, and returns whether it had.
    @discardableResult
    private func writeOwnWatermark() -> Bool {
        guard let ownFile, let watermark = member.raft.ackWatermark, watermark != recorded else { return false }
        recorded = watermark
        do throws(SystemError) {
            try ownFile.write([[member.identity.cluster.rawValue, member.identity.member.rawValue] + watermark.numbers])
        } catch {
            guard !hasLoggedWriteError else { return true }
            hasLoggedWriteError = true
            member.warn("failed to write the ack watermark file", [("error", "\(error)")])
        }
        return true
    }

    /// Called at every heartbeat. `isSecond`: true once a second.
    func tick(isSecond: Bool) {
        recordsNextEntry = true
        writeOwnWatermark()
        guard isSecond else { return }
        seconds += 1
        if seconds % 60 == 0 { unsupportedPeers = [] }
        let id = member.identity.member
        if member.raft.role == .leader, watermarks[id]?.term != member.raft.term, let watermark = member.raft.ackWatermark {
            watermarks[id] = watermark
            isPeersFileStale = true
        }
        if isPeersFileStale {
            isPeersFileStale = false
            let known = [id] + others.map(\.id)
            watermarks = watermarks.filter { known.contains($0.key) }
            // Peers resend their watermarks, so a failed write is harmless. A failing disk is reported by the WAL or the store.
            bestEffort { try peersFile.write(watermarks.sorted { $0.key < $1.key }.map { [$0.key.rawValue] + $0.value.numbers }) }
        }
        guard let watermark = member.raft.ackWatermark, watermark != lastSent else { return }
        lastSent = watermark
        for other in others where !unsupportedPeers.contains(other.id) && member.transport?.activeSince(other.id) != nil { exchange(other) }
    }

    // MARK: Fencing

    /// Persists a change of the fence. Called before any Raft message is sent, because a fenced member must stay fenced after a restart.
    func persistFence() throws(SystemError) {
        let now = member.raft.fencedAfter
        guard now != fencedAfter else { return }
        fencedAfter = now
        guard let now else {
            try FileSystem.remove(member.directory.fencingFile)
            return member.journal(.info, .unfenced, [("term", "\(member.raft.term)")])
        }
        try FileSystem.replace(member.directory.fencingFile, with: Array("\(now)\n".utf8))
        member.journal(
            .warn, .fenced,
            [
                ("data-dir", member.settings.dataDirectory), ("term", "\(now)"), ("last-index", "\(member.raft.lastIndex)"),
                (
                    "error",
                    "its data was restored from an old copy, or the disk lost writes; it fetches the missing data from the leader, and "
                        + "neither votes nor campaigns until it has caught up"
                ),
            ])
    }

    static func readFence(_ directory: DataDirectory) throws(BootError) -> Term? {
        // The file exists only after data loss was detected. An unreadable one must not let the member vote again.
        let bytes: Bytes?
        do throws(SystemError) { bytes = try FileSystem.readIfExists(directory.fencingFile) } catch { throw .disk(error) }
        guard let bytes else { return nil }
        return Term(String(decoding: bytes.prefix { $0 != 0x0a }, as: UTF8.self)) ?? .max - 1
    }

    // MARK: Peers' watermarks

    private var others: [MemberRecord] { member.state.membership.members.filter { $0.id != member.identity.member } }

    func begin() {
        let all = others
        // A sole voter campaigns without waiting for the watermarks that its learners hold.
        guard !all.isEmpty, !member.isOnlyVoter, member.transport != nil else { return }
        member.raft.isCampaignPaused = true
        for other in all { exchange(other) }
        member.loop.schedule(after: member.settings.electionTimeout) { [weak self] in self?.stopWaiting() }
    }

    private func stopWaiting() {
        guard member.raft.isCampaignPaused else { return }
        member.raft.isCampaignPaused = false
        member.loop.iterateAgain()
    }

    /// Sends this member's watermark to a peer, and receives the one that the peer has stored for it.
    private func exchange(_ other: MemberRecord) {
        guard let transport = member.transport, inFlight.insert(other.id).inserted else { return }
        let watermark = member.raft.ackWatermark.map(\.numbers) ?? []
        let body = ([member.identity.member.rawValue] + watermark).map { String($0, radix: 16) }.joined(separator: " ")
        let request = PeerRequest(
            other.peerURLs, "/covey/ack-watermark", method: "POST", body: Bytes(body.utf8), cluster: member.identity.cluster,
            timeout: member.settings.electionTimeout)
        transport.fetch(request) { [weak self] result in self?.exchangeCompleted(other.id, result) }
    }

    private func exchangeCompleted(_ id: MemberID, _ result: PeerResult) {
        guard !member.isStopped else { return }
        inFlight.remove(id)
        if case .success(let response) = result {
            // Any other status comes from a member that is still starting. It is queried again later.
            if response.status == 200 || response.status == 404 { responded.insert(id) }
            if response.status == 404 { unsupportedPeers.insert(id) }
            if response.status == 200, let watermark = AckWatermark(Self.numbers(response.body)[...]) {
                member.raft.checkWatermark(watermark)
            }
        }
        if let vote = heldVotes.removeValue(forKey: id) { member.raft.step(vote) }
        if inFlight.isEmpty { stopWaiting() }
        member.loop.iterateAgain()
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
        if let own = member.raft.ackWatermark(of: id), known.map(own.isLater) ?? true { known = own }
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
