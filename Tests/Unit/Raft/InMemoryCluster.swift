// Members that exchange messages in memory. Each has a disk that knows what was synced, and a state machine that is a list of
// texts. Nothing happens between two calls, and time passes only by `tick`.

import Primitives
import Raft

final class InMemoryCluster {
    /// What a member has left after a crash.
    private struct Disk {
        var hardState = HardState()
        var entries: [Entry] = []
        var snapshot = Snapshot(metadata: SnapshotMetadata())

        mutating func write(_ ready: borrowing Ready) {
            if let new = ready.snapshot { (snapshot, entries) = (new, []) }
            if let first = ready.entries.first {
                entries.removeAll { $0.index >= first.index }
                entries += ready.entries
            }
            if let state = ready.hardState { hardState = state }
        }
    }

    private final class Member {
        var node: RaftNode
        var texts: [String]
        var readsCompleted = 0
        var isUp = true
        var isCutOff = false
        var hasStuckDisk = false
        /// The writes issued to the disk, and its content after each batch is synced.
        var written: Disk
        var durable: Disk
        var unsynced: [(ticket: WriteTicket, disk: Disk)] = []

        init(_ id: MemberID, _ disk: Disk) {
            var restart = RaftNode.InitialState()
            restart.hardState = disk.hardState
            restart.entries = disk.entries
            (restart.snapshotIndex, restart.snapshotTerm) = (disk.snapshot.metadata.index, disk.snapshot.metadata.term)
            (restart.applied, restart.confState) = (disk.snapshot.metadata.index, disk.snapshot.metadata.confState)
            node = RaftNode(settings: Settings(id: id), seed: UInt64(id.rawValue), restart: restart)
            (written, durable) = (disk, disk)
            texts = InMemoryCluster.texts(disk.snapshot)
        }

        var snapshot: Snapshot {
            let metadata = SnapshotMetadata(
                index: node.appliedIndex, term: node.term(at: node.appliedIndex) ?? 0, confState: node.confState)
            return Snapshot(metadata: metadata, data: Bytes(texts.joined(separator: "\n").utf8))
        }
    }

    private var members: [MemberID: Member] = [:]
    private var onTheWay: [Message] = []

    private static func texts(_ snapshot: Snapshot) -> [String] {
        String(decoding: snapshot.data, as: UTF8.self).split(separator: "\n").map(String.init)
    }

    var ids: [MemberID] { members.keys.sorted() }

    // MARK: Actions

    /// Starts a new cluster: every member has the bootstrap log that makes them voters.
    func start(_ ids: [MemberID]) {
        let log = Bootstrap.restart(members: ids.map { ($0, Self.change(.addNode, $0)) })
        for id in ids { members[id] = Member(id, Disk(hardState: log.hardState, entries: log.entries)) }
        settle()
    }

    /// Starts a member with an empty log, which gets everything from the leader.
    func join(_ id: MemberID) { members[id] = Member(id, Disk()) }

    static func change(_ kind: ConfChange.Kind, _ id: MemberID) -> Bytes { Bytes("\(kind.rawValue) \(id.rawValue)".utf8) }

    func crash(_ id: MemberID) { members[id]?.isUp = false }

    func restart(_ id: MemberID) {
        guard let member = members[id] else { return }
        let again = Member(id, member.durable)
        again.isCutOff = member.isCutOff
        members[id] = again
        settle()
    }

    func cutOff(_ id: MemberID, _ isCutOff: Bool) { members[id]?.isCutOff = isCutOff }

    func stickDisk(_ id: MemberID, _ isStuck: Bool) {
        members[id]?.hasStuckDisk = isStuck
        settle()
    }

    /// A snapshot takes the place of the entries that are applied.
    func forget(_ id: MemberID) {
        guard let member = members[id], member.isUp else { return }
        let snapshot = member.snapshot
        member.written.snapshot = snapshot
        member.written.entries.removeAll { $0.index <= snapshot.metadata.index }
        member.durable = member.written
        member.node.compact(to: snapshot.metadata.index)
    }

    func with(_ id: MemberID, _ act: (inout RaftNode) -> Void) {
        guard let member = members[id], member.isUp else { return }
        act(&member.node)
        settle()
    }

    func tick() {
        for id in ids { with(id) { $0.tick() } }
    }

    // MARK: Queries

    /// The leader of the latest term that has one.
    var leader: MemberID? {
        ids.filter { members[$0]?.isUp == true && members[$0]?.node.isLeader == true }.max { term(of: $0) < term(of: $1) }
    }

    func term(of id: MemberID) -> Term { members[id]?.node.term ?? 0 }
    func softState(of id: MemberID) -> SoftState { members[id]?.node.softState ?? SoftState() }
    func texts(of id: MemberID) -> [String] { members[id]?.texts ?? [] }
    func readsCompleted(by id: MemberID) -> Int { members[id]?.readsCompleted ?? 0 }
    func confState(of id: MemberID) -> ConfState { members[id]?.node.confState ?? ConfState() }

    var description: String {
        ids.map { id in
            let state = softState(of: id)
            return "\(id.rawValue): \(state.role) of term \(term(of: id)), follows \(state.leader.rawValue), has \(texts(of: id))"
        }.joined(separator: "\n")
    }

    // MARK: The driver's loop, until all members are idle

    private func settle() {
        var turns = 0
        repeat {
            for id in ids { work(members[id]!) }
            let sent = onTheWay
            onTheWay = []
            for message in sent { deliver(message) }
            turns += 1
            invariant(turns < 10_000, "members talk without an end")
        } while !onTheWay.isEmpty || members.values.contains { $0.isUp && ($0.node.hasReady || !$0.unsynced.isEmpty && !$0.hasStuckDisk) }
    }

    private func work(_ member: Member) {
        guard member.isUp else { return }
        while member.node.hasReady {
            let ready = member.node.ready()
            member.written.write(ready)
            if let ticket = ready.ticket { member.unsynced.append((ticket, member.written)) }
            if let snapshot = ready.snapshot {
                member.texts = Self.texts(snapshot)
                sync(member)
                member.node.applied(to: snapshot.metadata.index)
            }
            onTheWay += ready.messages
            member.readsCompleted += ready.readStates.count
            apply(ready.committed, member)
        }
        sync(member)
    }

    private func sync(_ member: Member) {
        guard !member.hasStuckDisk, let last = member.unsynced.last else { return }
        member.durable = last.disk
        member.unsynced = []
        member.node.persisted(through: last.ticket)
    }

    private func apply(_ entries: [Entry], _ member: Member) {
        for entry in entries {
            let text = entry.data.map { String(decoding: $0, as: UTF8.self) }
            guard entry.kind != .normal else {
                if let text { member.texts.append(text) }
                member.node.applied(to: entry.index)
                continue
            }
            let words = (text ?? "").split(separator: " ").compactMap { UInt64($0) }
            let kind = words.first.flatMap { ConfChange.Kind(rawValue: UInt8($0)) } ?? .updateNode
            member.node.applyConfChange(ConfChange(kind, MemberID(words.last ?? 0)), at: entry.index)
        }
    }

    private func deliver(_ message: Message) {
        guard let from = members[message.from], let to = members[message.to] else { return }
        let arrives = from.isUp && to.isUp && !from.isCutOff && !to.isCutOff
        var message = message
        if message.kind == .snapshot { message.snapshot = from.snapshot }
        if arrives { to.node.step(message) }
        if message.kind == .snapshot { from.node.reportSnapshot(to: message.to, succeeded: arrives) }
    }
}
