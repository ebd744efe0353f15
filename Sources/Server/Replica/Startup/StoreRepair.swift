// Repairs a damaged store from other members, before the replica opens it:
//
//     damaged revisions   are fetched one by one and overwritten
//     other damage        requires a whole store, which a peer sends as a snapshot
//
// Until the store is repaired the member is not opened, so it does not serve, apply, lead, send its store or report hashes. It only serves
// its intact revisions to peers, and keeps retrying the repair. Only `covey util accept-damage` accepts damage.

import Formats
import Linux
import MVCC
import Primitives
import Raft
import RaftTransport
import StateMachine

/// A closed store that was examined and found damaged.
package protocol DamagedStore {
    /// What is wrong, and what an operator can do if no other member helps.
    var summary: String { get }
    var advice: String { get }
    /// The intact records of the `members` table.
    var members: [Bytes] { get }
    /// The key ranges of the damaged revisions; nil if only a whole store can repair the damage.
    var damagedRanges: [(from: Bytes, to: Bytes)]? { get }
    func revisions(from: Bytes, to: Bytes, bytesMax: Int) throws -> Bytes?
    func isRange(_ number: Int, repairedBy records: Bytes) -> Bool
    /// Overwrites all damaged ranges, or none.
    func repair(with records: [Bytes]) throws
    /// Called periodically during the repair, for the supervisor.
    func reportWaiting(_ status: String)
}

package final class StoreRepair: NotReadyPeerHandler {
    package enum Outcome {
        case repaired(by: String)
        /// No other Covey member can repair the store.
        case unrepairable(String)
    }

    package let identity: WALMemberIdentity
    private let store: any DamagedStore
    private let disk: any ReplicaDisk
    private let loop: EventLoop
    private let settings: ReplicaSettings
    private let log: (String, LogFieldList) -> Void
    private let done: (Outcome) -> Void
    private let others: [MemberRecord]
    /// A replacement store must have applied at least this entry, because the log starts after it.
    private let snapshotIndex: LogIndex
    private var transport: (any ReplicaTransport)?
    private var lists: [Bytes] = []
    private var peerIndex = 0
    private var isOver = false
    /// Messages already logged, so that retries do not repeat them.
    private var logged: Set<String> = []
    /// Some peers were unavailable, so a retry may succeed.
    private var isIncomplete = false

    package init(
        _ store: any DamagedStore, _ disk: any ReplicaDisk, loop: EventLoop, settings: ReplicaSettings, hasher: any PasswordHasher,
        log: @escaping (String, LogFieldList) -> Void, done: @escaping (Outcome) -> Void
    ) throws {
        (self.store, self.disk, self.loop, self.settings, self.log, self.done) = (store, disk, loop, settings, log, done)
        let opened = try disk.openLog { _ in }
        (identity, snapshotIndex) = (opened.identity, opened.snapshot?.index ?? 0)
        // Prefer the member list in the store, which is newer than the one in the last snapshot.
        let stored = store.members.compactMap { MemberRecord(json: $0) }
        others = try (stored.isEmpty ? Self.members(in: opened, hasher) : stored).filter {
            $0.id != opened.identity.member && !$0.peerURLs.isEmpty
        }
    }

    private static func members(in opened: OpenedLog, _ hasher: any PasswordHasher) throws -> [MemberRecord] {
        let settings = StateMachine.Settings(member: opened.identity.member, cluster: opened.identity.cluster)
        let state = try StateMachine(InMemoryStore(), settings: settings, hasher: hasher)
        // Without a valid document, the membership entries may still name a peer.
        if let file = opened.snapshot { try? state.adopt(snapshotDocument: file.data ?? [], index: file.index, term: file.term) }
        for entry in opened.entries where entry.kind == 1 {
            let data = entry.data ?? []
            if state.applyMembershipChange(index: entry.index, term: entry.term, data: data.rawSpan).halt != nil { break }
        }
        return state.membership.members
    }

    /// The transport must deliver to this object.
    package func start(_ transport: any ReplicaTransport) {
        self.transport = transport
        log("the store is damaged", [("what", store.summary), ("other-members", "\(others.count)")])
        do {
            // Complete an interrupted installation, before another store takes the place of the one that the WAL refers to.
            if let pending = try disk.receivedDatabase(at: snapshotIndex), case .store = pending {
                try disk.replaceStore(with: pending)
                return finish(.repaired(by: "a store that was received earlier"))
            }
        } catch { log("failed to replace the damaged store with the received one", [("error", "\(error)")]) }
        attempt()
    }

    private func attempt() {
        guard !isOver else { return }
        (lists, peerIndex, isIncomplete) = ([], 0, false)
        fetchRevisions()
    }

    package override func serveEndpoint(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void) {
        guard case .revisions(let body) = page, store.damagedRanges != nil, !isOver else { return super.serveEndpoint(page, response) }
        response(.revisions(requestedBy: body, read: store.revisions))
    }

    private func finish(_ outcome: Outcome) {
        guard !isOver else { return }
        isOver = true
        // In the next loop iteration, because this may run inside a callback of the transport.
        loop.schedule(after: 0) { [done] in done(outcome) }
    }

    // MARK: Revisions

    /// Requests the next damaged revision range from one peer after another.
    private func fetchRevisions() {
        guard let ranges = store.damagedRanges else { return requestStore() }
        guard lists.count < ranges.count else {
            do { try store.repair(with: lists) } catch {
                log("failed to repair the store from fetched revisions", [("error", "\(error)")])
                return requestStore()
            }
            return finish(.repaired(by: "revisions of other members"))
        }
        // If no peer has these revisions, a whole store, which may be newer, can still repair the damage.
        guard peerIndex < others.count else { return requestStore() }
        let range = ranges[lists.count], other = others[peerIndex]
        let body = Hexadecimal.encode(range.from) + " " + Hexadecimal.encode(range.to)
        transport?.fetch(request(other, "/covey/revisions", body)) { [self] result in
            guard !isOver else { return }
            if case .success(let response) = result, response.status == 200, store.isRange(lists.count, repairedBy: response.body) {
                lists.append(response.body)
                peerIndex = 0
            } else {
                note(other, result)
                peerIndex += 1
            }
            fetchRevisions()
        }
    }

    private func request(_ other: MemberRecord, _ path: String, _ body: String) -> PeerRequest {
        PeerRequest(
            other.peerURLs, path, method: "POST", body: Bytes(body.utf8), cluster: identity.cluster, timeout: 3_000_000_000)
    }

    private func note(_ other: MemberRecord, _ result: PeerResult) {
        let problem: String
        switch result {
        case .success(let response):
            // etcd members do not have this endpoint, so retrying them is pointless.
            if response.status != 404 { isIncomplete = true }
            problem = "status \(response.status) \(response.text)"
        case .failure(let failure):
            isIncomplete = true
            problem = "\(failure)"
        }
        if logged.insert(other.name + problem).inserted {
            log("a peer cannot repair the store", [("member", other.name), ("error", problem)])
        }
    }

    // MARK: A whole store

    private func requestStore() {
        peerIndex = 0
        requestStoreFromNextPeer()
    }

    private func requestStoreFromNextPeer() {
        guard !isOver else { return }
        guard peerIndex < others.count else { return retryOrGiveUp() }
        peerIndex += 1
        askForStore("\(snapshotIndex)")
    }

    private func askForStore(_ argument: String) {
        let other = others[peerIndex - 1]
        transport?.fetch(request(other, "/covey/store", "\(identity.member) \(argument)")) { [self] result in
            guard !isOver else { return }
            if case .success(let response) = result, response.status == 202 { return wait(from: loop.now) }
            note(other, result)
            requestStoreFromNextPeer()
        }
    }

    /// Waits for the peer to send its store. While nothing arrives, the peer must confirm regularly that it is still preparing it.
    private func wait(from began: UInt64) {
        loop.schedule(after: settings.repairRetryInterval / 4) { [weak self] in
            guard let self, !isOver else { return }
            store.reportWaiting("the store is damaged; receiving that of another member")
            let isComing = transport?.isReceivingSnapshot == true
            guard isComing || loop.now &- began < 5 * settings.repairRetryInterval else {
                isIncomplete = true
                return askForStore("pending")
            }
            wait(from: isComing ? loop.now : began)
        }
    }

    private func retryOrGiveUp() {
        if settings.plantedDefect == .usesDamagedStore { return finish(.repaired(by: "nobody")) }
        guard isIncomplete else { return finish(.unrepairable("\(store.summary). No other member can repair it. Next: \(store.advice)")) }
        let wait = "the store is damaged; waiting for a member that can repair it"
        if logged.insert(wait).inserted { log(wait, [("what", store.summary), ("next", store.advice)]) }
        store.reportWaiting(wait)
        loop.schedule(after: settings.repairRetryInterval) { [weak self] in self?.attempt() }
    }

    package override func receivedSnapshot(_ message: Message, _ database: ReceivedSnapshotDatabase) {
        guard !isOver, let snapshot = message.snapshot, snapshot.metadata.index >= snapshotIndex, case .store = database
        else {
            return log("ignored a received store", [("from", "\(message.from)"), ("path", database.path)])
        }
        do { try replaceStore(SnapFile(snapshot), database) } catch {
            // No retry is needed here: `wait` times out and tries the next member.
            return log("failed to replace the damaged store with the received one", [("error", "\(error)")])
        }
        finish(.repaired(by: "the store of member \(others.first { $0.id == message.from }?.name ?? "\(message.from)")"))
    }

    /// As for any snapshot, the database is kept and recorded in the WAL first, so that a start after a crash can finish the job.
    private func replaceStore(_ file: SnapFile, _ database: ReceivedSnapshotDatabase) throws {
        let kept = try disk.keep(database, index: file.index)
        let opened = try disk.openLog { _ in }
        // Older releases would discard the entries between two records of this snapshot.
        if file.index == opened.snapshot?.index { return try disk.replaceStore(with: kept) }
        _ = try disk.save(file)
        opened.log.append(WALSnapshotRecord(index: file.index, term: file.term, confState: file.confState))
        var state = opened.hardState ?? WALHardState()
        if state.term < file.term { (state.term, state.vote) = (file.term, .none) }
        state.commit = max(state.commit, file.index)
        opened.log.set(state)
        try opened.log.sync()
        try disk.replaceStore(with: kept)
    }
}
