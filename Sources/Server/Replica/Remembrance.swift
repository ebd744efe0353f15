// Stores ack watermarks (the latest term, vote and index that a member has acknowledged) where they survive a rollback of that member's
// data directory:
//
//   --ack-watermark-file    this member's own watermark. Written, without a sync, at each election, at each heartbeat and at the
//                           first entry after it.
//   DATA/member/neighbours  the peers' watermarks, which they send every second while they change. A leader also records here
//                           once per term that it led, which shows after a disaster whether any data can be missing.
//
// `Promise` in the Raft module explains why. At startup, a member first fetches its own watermark from its peers. It waits at most an
// election timeout for them, but always queries a candidate before voting for it. etcd members do not support the request; with them, only
// this member's own file counts.

import Formats
import Linux
import Primitives
import Raft
import RaftTransport
import StateMachine
import Telemetry
import WAL

final class Remembrance {

    private unowned let member: ReplicaServer
    private let own: NoteFile?
    private var noted: Promise?
    /// No entry has been recorded since the last heartbeat.
    private var notesNext = true
    private let neighbours: NoteFile
    private var promises: [MemberID: Promise]
    private var isNeighboursFileOld = false
    private var told: Promise?
    /// The peers that have responded since startup, including those that do not support watermarks.
    private var heard: Set<MemberID> = []
    private var asked: Set<MemberID> = []
    /// Peers that run etcd and do not support watermarks. They are retried every minute, because they may have been replaced.
    private var deaf: Set<MemberID> = []
    private var seconds = 0
    private var heldVotes: [MemberID: Message] = [:]
    private var hasComplained = false
    /// The term in the fence file; nil if the member is not fenced.
    private(set) var silentAfter: Term?

    init(_ member: ReplicaServer, silentAfter: Term?) {
        self.member = member
        self.silentAfter = silentAfter
        own = member.settings.promiseFile.isEmpty ? nil : NoteFile(member.settings.promiseFile)
        neighbours = NoteFile(member.directory.neighboursFile)
        promises = Dictionary(
            neighbours.read().compactMap { line in
                line.count == 5 ? Promise(line[1...]).map { (MemberID(line[0]), $0) } : nil
            }, uniquingKeysWith: { $1 })
    }

    /// The watermark that a restarting member recorded earlier; nil if there is no file or it belongs to another member.
    static func read(_ path: String, _ identity: LogIdentity) -> Promise? {
        guard !path.isEmpty, let line = NoteFile(path).read().first, line.count == 6, line[0] == identity.cluster.rawValue,
            line[1] == identity.member.rawValue
        else { return nil }
        return Promise(line[2...])
    }

    // MARK: This member's watermark

    /// Called after each loop iteration; without an election this costs three comparisons. The first entry after a heartbeat or after
    /// startup is recorded too, because many entries may be acknowledged before the next heartbeat and the file would reflect none of them.
    func noteElection() {
        guard own != nil else { return }
        if noted?.term != member.raft.term || noted?.vote != member.raft.vote {
            note()
        } else if notesNext, noted?.index != member.raft.lastIndex, note() {
            notesNext = false
        }
    }

    /// Writes the watermark if it has changed, and returns whether it had.
    @discardableResult
    private func note() -> Bool {
        guard let own, let promise = member.raft.promise, promise != noted else { return false }
        noted = promise
        do throws(SystemError) {
            try own.write([[member.identity.cluster.rawValue, member.identity.member.rawValue] + promise.numbers])
        } catch {
            guard !hasComplained else { return true }
            hasComplained = true
            member.warn("failed to write the ack watermark file", [("error", "\(error)")])
        }
        return true
    }

    /// Called at every heartbeat. `isSecond`: true once a second.
    func tick(isSecond: Bool) {
        notesNext = true
        note()
        guard isSecond else { return }
        seconds += 1
        if seconds % 60 == 0 { deaf = [] }
        let id = member.identity.member
        if member.raft.role == .leader, promises[id]?.term != member.raft.term, let promise = member.raft.promise {
            promises[id] = promise
            isNeighboursFileOld = true
        }
        if isNeighboursFileOld {
            isNeighboursFileOld = false
            let known = [id] + others.map(\.id)
            promises = promises.filter { known.contains($0.key) }
            // Peers resend their watermarks, so a failed write is harmless. A failing disk is reported by the WAL or the store.
            try? neighbours.write(promises.sorted { $0.key < $1.key }.map { [$0.key.rawValue] + $0.value.numbers })
        }
        guard let promise = member.raft.promise, promise != told else { return }
        told = promise
        for other in others where !deaf.contains(other.id) && member.transport?.activeSince(other.id) != nil { ask(other) }
    }

    // MARK: Fencing

    /// Persists a change of the fence. Called before any Raft message is sent, because a fenced member must stay fenced after a restart.
    func keepSilence() throws(SystemError) {
        let now = member.raft.silentAfter
        guard now != silentAfter else { return }
        silentAfter = now
        guard let now else {
            try FileSystem.remove(member.directory.silenceFile)
            return member.journal(.info, .unfenced, [("term", "\(member.raft.term)")])
        }
        try FileSystem.replace(member.directory.silenceFile, with: Array("\(now)\n".utf8))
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

    static func silence(_ directory: DataDirectory) -> Term? {
        // The file exists only after a loss.
        guard let bytes = try? FileSystem.read(directory.silenceFile) else { return nil }
        return Term(String(decoding: bytes.prefix { $0 != 0x0a }, as: UTF8.self)) ?? .max - 1
    }

    // MARK: Peers' watermarks

    private var others: [MemberRecord] { member.state.membership.members.filter { $0.id != member.identity.member } }

    func begin() {
        let all = others
        // A single voter decides alone, whatever its learners know.
        guard !all.isEmpty, !member.isAlone, member.transport != nil else { return }
        member.raft.waitsToStand = true
        for other in all { ask(other) }
        member.loop.schedule(after: member.settings.electionTimeout) { [weak self] in self?.stopWaiting() }
    }

    private func stopWaiting() {
        guard member.raft.waitsToStand else { return }
        member.raft.waitsToStand = false
        member.loop.turnAgain()
    }

    /// Sends this member's watermark to a peer, and receives the one that the peer has stored for it.
    private func ask(_ other: MemberRecord) {
        guard let transport = member.transport, asked.insert(other.id).inserted else { return }
        let promise = member.raft.promise.map(\.numbers) ?? []
        let body = ([member.identity.member.rawValue] + promise).map { String($0, radix: 16) }.joined(separator: " ")
        let request = PeerRequest(
            other.peerURLs, "/covey/promise", method: "POST", body: Bytes(body.utf8), cluster: member.identity.cluster,
            timeout: member.settings.electionTimeout)
        transport.fetch(request) { [weak self] result in self?.answered(other.id, result) }
    }

    private func answered(_ id: MemberID, _ result: PeerResult) {
        guard !member.isStopped else { return }
        asked.remove(id)
        if case .success(let answer) = result {
            // Any other status comes from a member that is still starting. It is queried again later.
            if answer.status == 200 || answer.status == 404 { heard.insert(id) }
            if answer.status == 404 { deaf.insert(id) }
            if answer.status == 200, let promise = Promise(Self.numbers(answer.body)[...]) { member.raft.remind(promise) }
        }
        if let vote = heldVotes.removeValue(forKey: id) { member.raft.step(vote) }
        if asked.isEmpty { stopWaiting() }
        member.loop.turnAgain()
    }

    /// Holds back a vote request until the candidate has responded, because it may know a later watermark of this member. Returns true if
    /// the message was held.
    func holds(_ message: Message) -> Bool {
        guard message.kind == .vote || message.kind == .preVote, !heard.contains(message.from),
            let candidate = others.first(where: { $0.id == message.from })
        else { return false }
        heldVotes[message.from] = message
        ask(candidate)
        return true
    }

    /// Stores the watermark that a peer sends, and responds with the one previously known for that peer.
    func answer(_ body: Bytes) -> PeerPageAnswer {
        let numbers = Self.numbers(body)
        guard let id = numbers.first.map({ MemberID($0) }), others.contains(where: { $0.id == id }) else {
            return .error(404, "no such member")
        }
        var known = promises[id]
        if let own = member.raft.promise(of: id), known.map(own.isLater) ?? true { known = own }
        if let promise = Promise(numbers.dropFirst()), promises[id].map(promise.isLater) ?? true {
            promises[id] = promise
            isNeighboursFileOld = true
        }
        let text = known.map { $0.numbers.map { String($0, radix: 16) }.joined(separator: " ") } ?? ""
        return PeerPageAnswer(contentType: "text/plain", body: Bytes(text.utf8))
    }

    private static func numbers(_ body: Bytes) -> [UInt64] {
        let words = String(decoding: body.prefix(128), as: UTF8.self).split(separator: " ")
        let numbers = words.compactMap { UInt64($0, radix: 16) }
        return numbers.count == words.count ? numbers : []
    }
}

extension Promise {
    fileprivate var numbers: [UInt64] { [term, vote.rawValue, index, logTerm] }

    fileprivate init?(_ numbers: ArraySlice<UInt64>) {
        let numbers = Array(numbers)
        // Terms go up one by one, so no real member comes near this number.
        guard numbers.count == 4, numbers[0] < RaftNode.counterMax / 2 else { return nil }
        self.init(term: numbers[0], vote: MemberID(numbers[1]), index: numbers[2], logTerm: numbers[3])
    }
}
