// Checks whether the members hold the same data, by comparing hashes of their stores on three occasions:
//
//     before this member serves      at its current revision                        --experimental-initial-corrupt-check
//     from time to time, the leader  at its current revision                        --corrupt-check-time
//     from time to time, the leader  at the last compactions, by remembered hashes  --feature-gates=CompactHashCheck=true
//
// The last check is cheap, because every member computed the hash when it compacted. A mismatch found at run time raises the CORRUPT alarm,
// because an inconsistent cluster must not keep running silently. In every check the majority decides which member is corrupt
// (`HashMajorityVote`); no single member is the reference.

import API
import Compatibility
import GRPC
import JSON
import MVCC
import Primitives
import Protobuf
import RaftTransport
import Replica
import StateMachine
import Telemetry

package final class CorruptionCheck {
    struct HashKVResult: Equatable {
        var hash: UInt32
        /// The responding member's current revision, not the revision that was hashed.
        var revision: Int64
        var compactRevision: Int64
    }

    private enum CheckKind { case stores, compactions }

    /// Log messages that are written as warnings.
    static let mismatch = "Detected compaction hash mismatch"
    static let skipped = "Skipped peer's hash"
    static let undecided = "members have different data and no majority agrees yet; waiting for the other members"
    static let unchecked = "initial corruption check cannot compare with a majority yet; it continues in the background"
    private static let inconsistent = StatusMarker.differentData
    /// How long clients wait for the initial check if there is no majority to compare with.
    private static let initialSeconds: UInt64 = 5
    /// Each attempt can be spoiled by a compaction, and some releases of etcd have no comparable hash.
    private static let initialAttemptsMax = 3

    private let member: Replica
    private let maintenance: MaintenanceService
    private var runningChecks: Set<CheckKind> = []
    /// The last compaction at which all members had the same hash. Older ones need no check.
    private var checkedRevision: Int64 = 0
    private var initialRetries = 0
    private var inconclusiveAttempts = 0
    private var mayServe = false
    private var hasSeenMismatch = false

    init(_ member: Replica, _ maintenance: MaintenanceService) {
        self.member = member
        self.maintenance = maintenance
    }

    package func compareStores(every interval: UInt64) { schedule(interval, .stores) }
    package func compareCompactions(every interval: UInt64) { schedule(interval, .compactions) }

    private func schedule(_ interval: UInt64, _ occasion: CheckKind) {
        member.loop.schedule(after: interval) { [weak self] in
            guard let self, !member.isStopped else { return }
            if member.raft.isLeader, runningChecks.insert(occasion).inserted {
                switch occasion {
                case .stores: checkCurrentRevision()
                case .compactions: checkCompactions()
                }
            }
            schedule(interval, occasion)
        }
    }

    private func end(_ occasion: CheckKind) { runningChecks.remove(occasion) }

    // MARK: Before serving

    /// Calls `done` with nil when the member may serve, and with a reason when it must stop. If too few members can be compared, the
    /// member serves and the check continues, so `done` may be called again.
    package func initial(_ done: @escaping (String?) -> Void) {
        member.report("starting initial corruption check", [("timeout", "\(Self.initialSeconds)s")])
        serveOnceAlone(done)
        attemptInitial(done)
    }

    /// A member must be able to serve local calls without a quorum. With one, it waits for the result, however large its store is.
    private func serveOnceAlone(_ done: @escaping (String?) -> Void) {
        member.loop.schedule(after: Self.initialSeconds * 1_000_000_000) { [weak self] in
            guard let self, !mayServe, !member.isStopped else { return }
            if !member.hasLeader || member.state.membership.members.count(where: { !$0.isLearner }) == 1 && member.raft.isLeader {
                serveUnchecked([("reason", "no other voters form a majority with this member")], done)
            }
            serveOnceAlone(done)
        }
    }

    private func attemptInitial(_ done: @escaping (String?) -> Void) {
        guard !member.isStopped else { return }
        hashAllMembers(isMajorityEnough: true) { [self] own, responses in
            guard let own else {
                // A damaged record is repaired only once the member serves.
                if member.catchUp.stage != .behind { noteInconclusive([("reason", "this member has no hash")], done) }
                return retryInitial(done)
            }
            let rule = majority(own, responses)
            reportFirstMismatch(rule, at: own.revision)
            switch rule.verdict {
            case .corrupt(let members) where members.contains(member.identity.member): done(Self.inconsistent)
            case .undecided where rule.skipped.isEmpty: done(Self.inconsistent)
            case _ where !rule.hasMajority:
                noteInconclusive(rule.skipped.map { ("\($0.member)", $0.reason) }, done)
                retryInitial(done)
            default:
                mayServe = true
                member.report("initial corruption checking passed; no corruption", [])
                done(nil)
            }
        }
    }

    private func noteInconclusive(_ reasons: [(String, String)], _ done: (String?) -> Void) {
        inconclusiveAttempts += 1
        if inconclusiveAttempts >= Self.initialAttemptsMax { serveUnchecked(reasons, done) }
    }

    private func serveUnchecked(_ reasons: [(String, String)], _ done: (String?) -> Void) {
        guard !mayServe, !hasSeenMismatch, !member.isStopped else { return }
        mayServe = true
        member.warn(Self.unchecked, reasons)
        done(nil)
    }

    /// Retries with backoff, because hashing reads the whole store. A retry waits for a leader, and runs sooner when another member
    /// connects.
    private func retryInitial(_ done: @escaping (String?) -> Void) {
        func connected() -> Int { others.count { member.transport?.activeSince($0.id) != nil } }
        // Clients wait for a member that has not served yet, so its pauses stay short.
        let (before, due) = (connected(), member.loop.now + member.settings.heartbeat << UInt64(min(initialRetries, mayServe ? 13 : 4)))
        initialRetries += 1
        func poll() {
            member.loop.schedule(after: member.settings.heartbeat) { [weak self] in
                guard let self, !member.isStopped else { return }
                if member.hasLeader, member.loop.now >= due || connected() > before { attemptInitial(done) } else { poll() }
            }
        }
        poll()
    }

    private func reportFirstMismatch(_ rule: HashMajorityVote, at revision: Int64) {
        guard rule.membersByHash.count > 1, !hasSeenMismatch else { return }
        hasSeenMismatch = true
        for id in rule.membersByHash.dropFirst().flatMap(\.members) {
            member.warn("found different hash values from remote peer", [("remote-peer-id", "\(id)"), ("revision", "\(revision)")])
        }
        if !rule.hasMajority, !rule.skipped.isEmpty { member.warn(Self.undecided, rule.skipped.map { ("\($0.member)", $0.reason) }) }
    }

    private func majority(_ own: StoreHash, _ responses: [PeerHash]) -> HashMajorityVote {
        HashMajorityVote(leader: member.identity.member, own, responses.map { ($0.id, $0.response.forRule) })
    }

    // MARK: While leading, at the current revision

    private func checkCurrentRevision() {
        member.reads.linearizable { [self] failure in
            guard failure == nil else { return end(.stores) }
            hashAllMembers { [self] own, responses in
                guard let own else { return end(.stores) }
                member.reads.linearizable { failure in
                    if failure == nil { self.compare(own, responses) }
                    self.end(.stores)
                }
            }
        }
    }

    private func compare(_ own: StoreHash, _ responses: [PeerHash]) {
        // Read the current revision after the peers have responded, so that no healthy peer can be ahead of it.
        let latest = member.state.kv.currentRevision
        for (id, response) in responses {
            guard case .success(let response) = response else { continue }
            let reason: String
            if response.revision > latest {
                reason = "revision from the future"
            } else if response.compactRevision > member.state.kv.compactedRevision {
                reason = "compacted beyond the leader"
            } else {
                continue
            }
            raiseAlarm(id, at: own.revision, reason)
        }
        let rule = majority(own, responses)
        for (id, reason) in rule.skipped { member.warn(Self.skipped, [("peer-id", "\(id)"), ("reason", reason)]) }
        switch rule.verdict {
        case .allMatch, .comparedMatch: break
        case .corrupt(let members): for id in members { raiseAlarm(id, at: own.revision, "different hash") }
        case .undecided: raiseAlarm(.none, at: own.revision, "no hash has a majority")
        }
    }

    // MARK: While leading, at the last compactions

    private func checkCompactions() {
        member.report("starting compact hash check", [("local-member-id", "\(member.identity.member)"), ("timeout", "7s")])
        let hashes = member.state.kv.rememberedHashes.filter { $0.revision > checkedRevision }.sorted { $0.revision > $1.revision }
        compareNext(hashes[...], asked: 0)
    }

    /// Starts with the newest compaction. If all members agree on that one, they agree on all earlier ones.
    private func compareNext(_ hashes: ArraySlice<StoreHash>, asked: Int) {
        func finish(_ asked: Int) {
            member.report("finished compaction hash check", [("number-of-hashes-checked", "\(asked)")])
            end(.compactions)
        }
        guard let own = hashes.first, !others.isEmpty else { return finish(asked) }
        fetchHashes(at: own.revision) { [self] responses, isComplete in
            guard isComplete else { return }
            // A member that no longer leads leaves this to the next leader.
            guard member.raft.isLeader, !member.isStopped else { return end(.compactions) }
            if evaluateCompactionHashes(own, responses) { finish(asked + 1) } else { compareNext(hashes.dropFirst(), asked: asked + 1) }
        }
    }

    /// Logs the result for one compaction, and raises the alarm on a mismatch. Returns false if older compactions must be checked too.
    private func evaluateCompactionHashes(_ own: StoreHash, _ responses: [PeerHash]) -> Bool {
        let rule = majority(own, responses)
        let revisions = [("revision", "\(own.revision)"), ("compactRevision", "\(own.compactRevision)")]
        for (id, reason) in rule.skipped {
            member.warn(
                CorruptionCheck.skipped,
                [("number-of-peers", "\(responses.count)"), ("peer-id", "\(id)"), ("reason", reason)] + revisions)
        }
        let compared = ("number-of-peers-checked", "\(rule.compared)")
        switch rule.verdict {
        case .allMatch:
            member.report("successfully checked hash on whole cluster", [compared] + revisions)
            checkedRevision = max(checkedRevision, own.revision)
        case .comparedMatch:
            member.report("successfully checked hash in part of the cluster", [compared] + revisions)
            return false
        case .corrupt(let members):
            reportMismatch(rule, revisions)
            for id in members { raiseAlarm(id, at: own.revision, "different hash of a compaction") }
        case .undecided:
            reportMismatch(rule, revisions)
            raiseAlarm(.none, at: own.revision, "no compaction hash has a majority")
        }
        return true
    }

    private func reportMismatch(_ rule: HashMajorityVote, _ revisions: [(String, String)]) {
        let hashes = rule.membersByHash.map { "\($0.hash): \($0.members.map(\.description).joined(separator: " "))" }
        member.warn(CorruptionCheck.mismatch, [("hashes", hashes.joined(separator: ", "))] + revisions)
    }

    // MARK: The alarm

    /// Raises the CORRUPT alarm for member `id`. `.none` means that the hashes differ, but the corrupt member cannot be identified.
    private func raiseAlarm(_ id: MemberID, at revision: Int64, _ reason: String) {
        member.journal(.warn, .hashMismatch, [("remote-peer-id", "\(id)"), ("revision", "\(revision)"), ("reason", reason)])
        guard !member.state.alarms.list(.corrupt).contains(where: { $0.member == id.rawValue }) else { return }
        var request = AlarmRequest()
        request.action = .activate
        request.memberID = id.rawValue
        request.alarm = .corrupt
        member.proposals.add(request, identity: member.state.rootIdentity, .discard)
    }

    // MARK: Fetching hashes

    typealias PeerHash = (id: MemberID, response: Result<HashKVResult, PeerFailure>)

    private var others: [MemberRecord] { member.state.membership.members.filter { $0.id != member.identity.member } }

    /// Hashes the current revision everywhere. This member's hash is nil if it is still catching up, or if a compaction or a snapshot
    /// has interrupted it.
    private func hashAllMembers(isMajorityEnough: Bool = false, _ done: @escaping (StoreHash?, [PeerHash]) -> Void) {
        member.catchUp.whenNotBehind { [self] failure in
            guard failure == nil else { return done(nil, []) }
            hashAllMembers(at: member.state.kv.currentRevision, isMajorityEnough: isMajorityEnough, done)
        }
    }

    /// The peers are asked after this member's hash, so that they have applied the revision, but after a second at the latest. Hashes
    /// are only comparable if they begin between the same two compactions.
    private func hashAllMembers(at revision: Int64, isMajorityEnough: Bool, _ done: @escaping (StoreHash?, [PeerHash]) -> Void) {
        var (own, peers, hasAsked) = (StoreHash?.none, [PeerHash](), false)
        var (isOwnComplete, arePeersComplete, isDone) = (false, false, false)
        func finishIfPossible() {
            // A member that hangs would otherwise delay the result by its whole timeout.
            let isDecided = isMajorityEnough && !peers.isEmpty && own.map { majority($0, peers).hasMajority } == true
            guard !isDone, isOwnComplete, arePeersComplete || isDecided else { return }
            isDone = true
            done(own, peers)
        }
        func askPeers() {
            guard !hasAsked, !member.isStopped else { return }
            hasAsked = true
            fetchHashes(at: revision) { responses, isComplete in
                peers = responses
                arePeersComplete = isComplete
                finishIfPossible()
            }
        }
        member.loop.schedule(after: 1_000_000_000, askPeers)
        maintenance.beginHash(revision) { [member] result in
            switch result {
            case .success(let hash): own = hash
            case .failure(let error): member.warn("corruption check failed to hash the local store", [("error", error.message)])
            }
            isOwnComplete = true
            askPeers()
            finishIfPossible()
        }
    }

    /// Fetches the other members' hashes at a revision. After each response, `update` gets a hash or an error for every one of them.
    private func fetchHashes(at revision: Int64, _ update: @escaping ([PeerHash], _ isComplete: Bool) -> Void) {
        let others = others
        guard let transport = member.transport, !others.isEmpty else { return update([], true) }
        var responses: [PeerHash] = others.map { ($0.id, .failure(PeerFailure(description: "it has not responded yet"))) }
        var missing = others.count
        let timeout = UInt64(StoreTimeout.seconds(7, storeBytes: member.store.usedBytes)) * 1_000_000_000
        for (index, other) in others.enumerated() {
            let request = PeerRequest(
                other.peerURLs, "/members/hashkv", body: Bytes("{\"revision\":\(revision)}".utf8),
                contentType: "application/json", cluster: member.identity.cluster, timeout: timeout)
            transport.fetch(request) { result in
                responses[index].response = result.flatMap { CorruptionCheck.hash(in: $0) }
                missing -= 1
                update(responses, missing == 0)
            }
        }
    }

    static func hash(in response: PeerResponse) -> Result<HashKVResult, PeerFailure> {
        guard response.status == 200 else { return .failure(PeerFailure(description: response.text)) }
        guard let object = try? JSONValue(parsing: response.body) else {
            return .failure(PeerFailure(description: "the response is not JSON"))
        }
        return .success(
            HashKVResult(
                hash: UInt32(truncatingIfNeeded: object["hash"]?.int64 ?? 0),
                revision: object["header"]?["revision"]?.int64 ?? 0,
                compactRevision: object["compact_revision"]?.int64 ?? 0))
    }
}

extension Result<CorruptionCheck.HashKVResult, PeerFailure> {
    fileprivate var forRule: HashMajorityVote.PeerHashResult {
        switch self {
        case .success(let hash): .hash(hash.hash, compactRevision: hash.compactRevision)
        case .failure(let failure): .none(reason: failure.description)
        }
    }
}
