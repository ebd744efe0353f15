// Members that exchange messages in memory. Each has a disk that knows what was synced, and a state machine that is a list of
// texts. Nothing happens between two calls, and time passes only by `tick`.

import Primitives
import Raft

final class InMemoryCluster {
    /// What a member has left after a crash.
    struct Disk {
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

    final class Member {
        var node: RaftNode
        var texts: [String]
        var readIndexes: [LogIndex] = []
        var diskCopy: Disk?
        var isUp = true
        var isCutOff = false
        var hasStuckDisk = false
        /// The writes issued to the disk, and its content after each batch is synced.
        var written: Disk
        var durable: Disk
        var unsynced: [(ticket: WriteTicket, disk: Disk)] = []

        init(_ settings: Settings, _ disk: Disk, watermark: AckWatermark?, fencedAfter: Term?) {
            var restart = RaftNode.InitialState()
            (restart.ackWatermark, restart.fencedAfter) = (watermark, fencedAfter)
            restart.hardState = disk.hardState
            restart.entries = disk.entries
            (restart.snapshotIndex, restart.snapshotTerm) = (disk.snapshot.metadata.index, disk.snapshot.metadata.term)
            (restart.applied, restart.confState) = (disk.snapshot.metadata.index, disk.snapshot.metadata.confState)
            node = RaftNode(settings: settings, seed: UInt64(settings.id.rawValue), restart: restart)
            (written, durable) = (disk, disk)
            texts = InMemoryCluster.texts(disk.snapshot)
        }

        var snapshot: Snapshot {
            let metadata = SnapshotMetadata(
                index: node.appliedIndex, term: node.term(at: node.appliedIndex) ?? 0, confState: node.confState)
            return Snapshot(metadata: metadata, data: Bytes(texts.joined(separator: "\n").utf8))
        }
    }

    /// The settings of members that start from now on.
    var settings = Settings(id: .none)
    /// Messages that match one of these wait in `delayed`.
    var delays: [(Message) -> Bool] = []
    var delayed: [Message] = []
    /// The messages that were sent, whether or not they arrived.
    var history: [Message] = []
    private(set) var members: [MemberID: Member] = [:]
    private var onTheWay: [Message] = []

    private static func texts(_ snapshot: Snapshot) -> [String] {
        String(decoding: snapshot.data, as: UTF8.self).split(separator: "\n").map(String.init)
    }

    var all: [Member] { members.sorted { $0.key < $1.key }.map(\.value) }

    // MARK: Actions

    /// Starts a member, or crashes and restarts it.
    func start(_ id: MemberID, from disk: Disk, watermark: AckWatermark? = nil) {
        settings.id = id
        let member = Member(settings, disk, watermark: watermark, fencedAfter: members[id]?.node.fencedAfter)
        member.isCutOff = members[id]?.isCutOff ?? false
        members[id] = member
    }

    /// A snapshot takes the place of the entries that are applied.
    func compact(_ member: Member) {
        let snapshot = member.snapshot
        member.written.snapshot = snapshot
        member.written.entries.removeAll { $0.index <= snapshot.metadata.index }
        member.durable = member.written
        member.node.compact(to: snapshot.metadata.index)
    }

    func tick(_ ticking: [Member]) {
        for member in ticking where member.isUp {
            member.node.tick()
            settle()
        }
    }

    /// The leader of the latest term that has one.
    var leader: Member? { members.values.filter { $0.isUp && $0.node.isLeader }.max { $0.node.term < $1.node.term } }

    // MARK: The driver's loop, until all members are idle

    func settle() {
        var turns = 0
        repeat {
            for member in all { work(member) }
            let sent = onTheWay
            onTheWay = []
            history += sent
            for message in sent {
                if delays.contains(where: { $0(message) }) { delayed.append(message) } else { deliver(message) }
            }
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
            for var message in ready.messages {
                if message.kind == .snapshot { message.snapshot = member.snapshot }
                onTheWay.append(message)
            }
            member.readIndexes += ready.readStates.map(\.index)
            apply(ready.committed, member)
        }
        sync(member)
    }

    private func sync(_ member: Member) {
        guard !member.hasStuckDisk, let last = member.unsynced.last else { return }
        member.durable = last.disk
        member.unsynced = []
        member.node.persisted(through: last.ticket)
        if let index = member.node.installing {
            member.texts = Self.texts(member.durable.snapshot)
            member.node.applied(to: index)
        }
    }

    private func apply(_ entries: [Entry], _ member: Member) {
        for entry in entries {
            let text = entry.data.map { String(decoding: $0, as: UTF8.self) }
            guard entry.kind != .normal else {
                if let text { member.texts.append(text) }
                member.node.applied(to: entry.index)
                continue
            }
            guard let change = ConfChange(words: text ?? "") else { unreachable("a change was proposed without being parsed") }
            member.node.applyConfChange(change, at: entry.index)
        }
    }

    func deliver(_ message: Message) {
        guard let from = members[message.from], let to = members[message.to] else { return }
        let arrives = from.isUp && to.isUp && !from.isCutOff && !to.isCutOff
        if arrives { to.node.step(message) }
        if message.kind == .snapshot { from.node.reportSnapshot(to: message.to, succeeded: arrives) }
    }
}

extension ConfChange {
    /// Parses the payload of an entry, such as "add 4, add learner 5, remove 1, stay joint".
    init?(words: String) {
        self.init([])
        let kinds: [Substring: Kind] = ["add ": .addNode, "add learner ": .addLearnerNode, "remove ": .removeNode]
        for step in words.split(separator: ", ") {
            if step == "stay joint" {
                transition = .jointExplicit
            } else if let kind = kinds[step.dropLast()], let id = UInt64(step.suffix(1)) {
                steps.append(SingleChange(kind, MemberID(id)))
            } else {
                return nil
            }
        }
    }
}
