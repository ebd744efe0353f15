// Examines a suspect store before the member opens it, and repairs it from other members:
//
//     suspect store       the last process recorded damage, or exited within its first minute
//     damaged revisions   are fetched one by one and overwritten
//     other damage        requires a whole store, which a peer sends as a snapshot
//
// Until the store is repaired the member is not opened, so it does not serve, apply, lead, send its store or report hashes. It only serves
// its intact revisions to peers, and keeps retrying the repair. Only `covey util accept-damage` accepts damage.

import Formats
import LMDB
import Linux
import Primitives
import Raft
import RaftTransport
import Replica
import StateMachine
import Systemd
import WAL

final class StoreMending: NobodyAtHome {
    enum Outcome {
        case mended(by: String)
        /// No other Covey member can repair the store.
        case hopeless(String)
    }

    /// How long a peer may take to start sending its store.
    private static let patience: UInt64 = 10_000_000_000
    private static let pause: UInt64 = 2_000_000_000

    private let directory: BootDirectory
    private let findings: StoreFindings
    private let log: (String, [(String, String)]) -> Void
    private let done: (Outcome) -> Void
    private var transport: PeerTransport!
    private var others: [MemberRecord] = []
    private var place: BootDirectory.Place
    private var lists: [Bytes] = []
    private var asked = 0
    private var isOver = false
    /// Messages already logged, so that retries do not repeat them.
    private var told: Set<String> = []
    /// Some peers were unavailable, so a retry may succeed.
    private var isIncomplete = false

    /// Nil when the store need not be repaired. `transport` makes one for this member's identity.
    init?(
        _ directory: BootDirectory, transport: (LogIdentity, any PeerTransportOwner) -> PeerTransport,
        log: @escaping (String, [(String, String)]) -> Void, done: @escaping (Outcome) -> Void
    ) throws(BootError) {
        guard directory.isInDoubt else { return nil }
        let systemd = ServiceManager()
        findings = try directory.examineStore { try? systemd.watchdog() }
        guard !findings.isGood else {
            if let noted = directory.notedDamage { log("the previously recorded store damage is no longer present", [("what", noted)]) }
            try directory.endDoubt()
            return nil
        }
        self.directory = directory
        self.log = log
        self.done = done
        place = try directory.place()
        super.init()
        self.transport = transport(place.identity, self)
        // The list in the store is newer than the one of the last snapshot.
        let stored = findings.members.compactMap { MemberRecord(json: $0) }
        others = (stored.isEmpty ? place.members : stored).filter { $0.id != place.identity.member && !$0.peerURLs.isEmpty }
    }

    func start() {
        log("the store is damaged", [("what", findings.summary), ("other-members", "\(others.count)")])
        directory.note(damage: findings.summary)
        attempt()
    }

    private func attempt() {
        guard !isOver else { return }
        (lists, asked, isIncomplete) = ([], 0, false)
        askForRevisions()
    }

    /// What an operator can do while no other member helps.
    private var advice: String {
        let rebuild =
            "if another member has intact data, start it, or rebuild this member (covey member rebuild); "
            + "otherwise restore a backup (covey restore, etcdutl snapshot restore)"
        guard findings.unacceptable == nil else { return rebuild }
        return rebuild + ", or stop this member and review the damaged keys with: covey util accept-damage \(directory.directory.root)"
    }

    override func page(_ page: PeerPage, _ answer: @escaping (PeerPageAnswer) -> Void) {
        guard case .revisions(let body) = page, findings.rest == nil, !isOver else { return super.page(page, answer) }
        let path = directory.storePath
        answer(.revisions(requestedBy: body) { try StoreMend.revisions(in: path, from: $0, to: $1, bytesMax: $2) })
    }

    private func finish(_ outcome: Outcome) {
        guard !isOver else { return }
        isOver = true
        done(outcome)
    }

    // MARK: Revisions

    /// Requests the next damaged revision range from one peer after another.
    private func askForRevisions() {
        guard findings.rest == nil else { return askForStore() }
        guard lists.count < findings.revisions.count else {
            do throws(BootError) { try directory.mend(with: lists) } catch {
                log("failed to repair the store from fetched revisions", [("error", "\(error)")])
                return askForStore()
            }
            return finish(.mended(by: "revisions of other members"))
        }
        // If no peer has these revisions, a whole store, which may be newer, can still repair the damage.
        guard asked < others.count else { return askForStore() }
        let gap = findings.revisions[lists.count], other = others[asked]
        let body = Hexadecimal.encode(gap.range.from) + " " + Hexadecimal.encode(gap.range.to)
        transport.fetch(request(other, "/covey/revisions", body)) { [self] result in
            guard !isOver else { return }
            if case .success(let answer) = result, answer.status == 200, gap.isMended(by: answer.body) {
                lists.append(answer.body)
                asked = 0
            } else {
                note(other, result)
                asked += 1
            }
            askForRevisions()
        }
    }

    private func request(_ other: MemberRecord, _ path: String, _ body: String) -> PeerRequest {
        PeerRequest(other.peerURLs, path, method: "POST", body: Bytes(body.utf8), cluster: place.identity.cluster, timeout: 3_000_000_000)
    }

    private func note(_ other: MemberRecord, _ result: PeerResult) {
        let problem: String
        switch result {
        case .success(let answer):
            // etcd members do not have this endpoint, so retrying them is pointless.
            if answer.status != 404 { isIncomplete = true }
            problem = "status \(answer.status) \(answer.text)"
        case .failure(let failure):
            isIncomplete = true
            problem = "\(failure)"
        }
        if told.insert(other.name + problem).inserted {
            log("a peer cannot repair the store", [("member", other.name), ("error", problem)])
        }
    }

    // MARK: A whole store

    private func askForStore() {
        asked = 0
        askNextForStore()
    }

    private func askNextForStore() {
        guard !isOver else { return }
        guard asked < others.count else { return nobodyHelps() }
        let other = others[asked]
        asked += 1
        transport.fetch(request(other, "/covey/store", "\(place.identity.member) \(place.index)")) { [self] result in
            guard !isOver else { return }
            if case .success(let answer) = result, answer.status == 202 { return wait(from: transport.loop.now) }
            note(other, result)
            askNextForStore()
        }
    }

    /// Waits for the peer to send its store. The timeout does not apply while a transfer is in progress.
    private func wait(from began: UInt64) {
        transport.loop.schedule(after: Self.pause / 4) { [weak self] in
            guard let self, !isOver else { return }
            try? ServiceManager().watchdog()
            let isComing = !transport.snapshotsUnderWay.isEmpty
            guard isComing || transport.loop.now &- began < Self.patience else {
                isIncomplete = true
                return askNextForStore()
            }
            wait(from: isComing ? transport.loop.now : began)
        }
    }

    private func nobodyHelps() {
        guard isIncomplete else { return finish(.hopeless("\(findings.summary). No other member can repair it. Next: \(advice)")) }
        let wait = "the store is damaged; waiting for a member that can repair it"
        if told.insert(wait).inserted { log(wait, [("what", findings.summary), ("next", advice)]) }
        // Without systemd there is nobody to notify, and the log has the same message.
        try? ServiceManager().status(wait)
        try? ServiceManager().watchdog()
        transport.loop.schedule(after: Self.pause) { [weak self] in self?.attempt() }
    }

    override func receivedSnapshot(_ message: Message, _ database: ReceivedDatabase) {
        guard !isOver, let snapshot = message.snapshot, snapshot.metadata.index >= place.index, case .store(let folder) = database else {
            return log("ignored a received store", [("from", "\(message.from)"), ("path", database.path)])
        }
        do throws(BootError) { try directory.take(snapshot, folder) } catch {
            // `wait` continues to the next member.
            return log("failed to replace the damaged store with the received one", [("error", "\(error)")])
        }
        finish(.mended(by: "the store of member \(others.first { $0.id == message.from }?.name ?? "\(message.from)")"))
    }
}
