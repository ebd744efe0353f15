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

final class StoreRepair: NotReadyPeerHandler {
    enum Outcome {
        case repaired(by: String)
        /// No other Covey member can repair the store.
        case unrepairable(String)
    }

    /// How long a peer may take to start sending its store.
    private static let timeout: UInt64 = 10_000_000_000
    private static let pause: UInt64 = 2_000_000_000

    private let directory: LockedDataDirectory
    private let findings: StoreDamageReport
    private let log: (String, [(String, String)]) -> Void
    private let done: (Outcome) -> Void
    private var transport: PeerTransport!
    private var others: [MemberRecord] = []
    private var logSummary: LockedDataDirectory.WALSummary
    private var lists: [Bytes] = []
    private var peerIndex = 0
    private var isOver = false
    /// Messages already logged, so that retries do not repeat them.
    private var logged: Set<String> = []
    /// Some peers were unavailable, so a retry may succeed.
    private var isIncomplete = false

    /// Returns nil if the store needs no repair. `transport` creates the peer transport for this member's identity.
    init?(
        _ directory: LockedDataDirectory, transport: (WALMemberIdentity, any PeerTransportDelegate) -> PeerTransport,
        log: @escaping (String, [(String, String)]) -> Void, done: @escaping (Outcome) -> Void
    ) throws(BootError) {
        guard directory.needsExamination else { return nil }
        let systemd = SystemdNotifier()
        findings = try directory.examineStore { try? systemd.watchdog() }
        guard !findings.isGood else {
            if let noted = directory.recordedDamage { log("the previously recorded store damage is no longer present", [("what", noted)]) }
            try directory.clearDamageMarkers()
            return nil
        }
        self.directory = directory
        self.log = log
        self.done = done
        logSummary = try directory.readLogSummary()
        super.init()
        self.transport = transport(logSummary.identity, self)
        // Prefer the member list in the store, which is newer than the one in the last snapshot.
        let stored = findings.members.compactMap { MemberRecord(json: $0) }
        others = (stored.isEmpty ? logSummary.members : stored).filter { $0.id != logSummary.identity.member && !$0.peerURLs.isEmpty }
    }

    func start() {
        log("the store is damaged", [("what", findings.summary), ("other-members", "\(others.count)")])
        directory.note(damage: findings.summary)
        attempt()
    }

    private func attempt() {
        guard !isOver else { return }
        (lists, peerIndex, isIncomplete) = ([], 0, false)
        fetchRevisions()
    }

    /// Advice for the operator while no other member can supply the damaged records.
    private var advice: String {
        let rebuild =
            "if another member has intact data, start it, or rebuild this member (covey member rebuild); "
            + "otherwise restore a backup (covey restore, etcdutl snapshot restore)"
        guard findings.unacceptable == nil else { return rebuild }
        return rebuild + ", or stop this member and review the damaged keys with: covey util accept-damage \(directory.directory.root)"
    }

    override func serveEndpoint(_ page: PeerEndpoint, _ response: @escaping (PeerEndpointResponse) -> Void) {
        guard case .revisions(let body) = page, findings.otherDamage == nil, !isOver else { return super.serveEndpoint(page, response) }
        let path = directory.storePath
        response(.revisions(requestedBy: body) { try RevisionRepair.revisions(in: path, from: $0, to: $1, bytesMax: $2) })
    }

    private func finish(_ outcome: Outcome) {
        guard !isOver else { return }
        isOver = true
        done(outcome)
    }

    // MARK: Revisions

    /// Requests the next damaged revision range from one peer after another.
    private func fetchRevisions() {
        guard findings.otherDamage == nil else { return requestStore() }
        guard lists.count < findings.revisions.count else {
            do throws(BootError) { try directory.repair(with: lists) } catch {
                log("failed to repair the store from fetched revisions", [("error", "\(error)")])
                return requestStore()
            }
            return finish(.repaired(by: "revisions of other members"))
        }
        // If no peer has these revisions, a whole store, which may be newer, can still repair the damage.
        guard peerIndex < others.count else { return requestStore() }
        let gap = findings.revisions[lists.count], other = others[peerIndex]
        let body = Hexadecimal.encode(gap.range.from) + " " + Hexadecimal.encode(gap.range.to)
        transport.fetch(request(other, "/covey/revisions", body)) { [self] result in
            guard !isOver else { return }
            if case .success(let response) = result, response.status == 200, gap.isRepaired(by: response.body) {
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
            other.peerURLs, path, method: "POST", body: Bytes(body.utf8), cluster: logSummary.identity.cluster, timeout: 3_000_000_000)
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
        let other = others[peerIndex]
        peerIndex += 1
        transport.fetch(request(other, "/covey/store", "\(logSummary.identity.member) \(logSummary.index)")) { [self] result in
            guard !isOver else { return }
            if case .success(let response) = result, response.status == 202 { return wait(from: transport.loop.now) }
            note(other, result)
            requestStoreFromNextPeer()
        }
    }

    /// Waits for the peer to send its store. The timeout does not apply while a transfer is in progress.
    private func wait(from began: UInt64) {
        transport.loop.schedule(after: Self.pause / 4) { [weak self] in
            guard let self, !isOver else { return }
            try? SystemdNotifier().watchdog()
            let isComing = !transport.snapshotsUnderWay.isEmpty
            guard isComing || transport.loop.now &- began < Self.timeout else {
                isIncomplete = true
                return requestStoreFromNextPeer()
            }
            wait(from: isComing ? transport.loop.now : began)
        }
    }

    private func retryOrGiveUp() {
        guard isIncomplete else { return finish(.unrepairable("\(findings.summary). No other member can repair it. Next: \(advice)")) }
        let wait = "the store is damaged; waiting for a member that can repair it"
        if logged.insert(wait).inserted { log(wait, [("what", findings.summary), ("next", advice)]) }
        // Errors are ignored: systemd may be absent, and the message is also in the log.
        try? SystemdNotifier().status(wait)
        try? SystemdNotifier().watchdog()
        transport.loop.schedule(after: Self.pause) { [weak self] in self?.attempt() }
    }

    override func receivedSnapshot(_ message: Message, _ database: ReceivedSnapshotDatabase) {
        guard !isOver, let snapshot = message.snapshot, snapshot.metadata.index >= logSummary.index,
            case .store(let directoryPath) = database
        else {
            return log("ignored a received store", [("from", "\(message.from)"), ("path", database.path)])
        }
        do throws(BootError) { try directory.replaceStore(snapshot, directoryPath) } catch {
            // No retry is needed here: `wait` times out and tries the next member.
            return log("failed to replace the damaged store with the received one", [("error", "\(error)")])
        }
        finish(.repaired(by: "the store of member \(others.first { $0.id == message.from }?.name ?? "\(message.from)")"))
    }
}
