// One running member: Raft, WAL, state machine and store, and the loop iteration that takes a request from proposal to response. The main
// thread (loop 0) owns it and makes all calls. The logic that needs no threads, disk or clock is in `MemberCore`, which the simulator runs
// too.
//
// This file has the state, proposing, the loop iteration and shutdown. The extensions beside it cover consensus, yield points, incremental
// apply, reads, store batches, snapshot transfer and repair, peer callbacks and version compatibility.
//
//     propose -> (end of iteration) Raft -> WAL, peers -> committed -> apply in order -> responses, watch events
//                                                                        \-> every 1,000 changes or 100 ms: batch to the store

import Compatibility
import Formats
import GRPC
import LMDB
import Linux
import MVCC
import Primitives
import Protobuf
import Raft
import RaftTransport
import ReplicaCore
import StateMachine
import Telemetry
import Transport
import WAL

package final class ReplicaServer {
    package struct Settings: Sendable {
        package var name = "default"
        package var dataDirectory = ""
        package var snapshotCount: UInt64 = 10_000
        package var catchUpEntries: UInt64 = 5_000
        package var quotaBytes: Int? = QuotaCost.defaultQuotaBytes
        package var maxRequestBytes = 1_572_864
        package var maxTxnOperations = 128
        package var electionTimeout: UInt64 = 1_000_000_000
        package var heartbeat: UInt64 = 100_000_000
        package var batchInterval: UInt64 = 100_000_000
        package var batchLimit = 1_000
        package var progressInterval: UInt64 = 600_000_000_000
        /// The etcd compatibility version; nil to follow the cluster version, or `joinedAt` until that is known.
        package var compatibilityVersion: CompatibilityVersion?
        package var joinedAt: ClusterVersion?
        package var slowRequest: UInt64 = 300_000_000
        package var slowApply: UInt64 = 100_000_000
        package var preVote = true
        package var strictReconfiguration = true
        package var advancesFirstElection = true
        package var leaseCheckpoints = false
        /// A file outside the data directory that records what this member has acknowledged; empty for none.
        package var ackWatermarkFile = ""
        /// How long a client may stop reading a snapshot that it has requested.
        package var snapshotTimeout: UInt64 = 60_000_000_000

        package init() {}

        package var electionTicks: Int { max(2, Int(electionTimeout / heartbeat)) }

        /// How long a proposal may wait: five seconds and two election timeouts.
        package var requestTimeout: UInt64 { 5_000_000_000 + 2 * electionTimeout }
    }

    /// A proposed request whose caller is waiting for the result.
    struct ProposalWaiter {
        var reply: Reply
        var started: UInt64
        var compactsTo: Int64 = 0
    }

    /// The size of one chunk of a large response; see `RangeOptions.weight`.
    package static var largeChunkWeight: Int { 256 << 10 }

    typealias Proposal = ProposalQueue.Proposal

    package let settings: Settings
    package let identity: WALMemberIdentity
    package let loop: EventLoop
    let directory: DataDirectory
    let lock: DirectoryLock
    package let log: DiskLog
    let core: MemberCore
    /// The backend store. It is replaced, together with the state machine, when a snapshot is installed.
    package internal(set) var store: LMDBStore
    package let hub: WatchHub
    let makeState: (LMDBStore) throws(StoreLoadError) -> StateMachine
    let openStore: (_ generation: Int) throws(StoreError) -> LMDBStore
    /// Incremented when the store is replaced, so that late completions from the old store can be ignored.
    var storeGeneration = 0

    /// Nil in single-member tests.
    package internal(set) var transport: PeerTransport?

    /// Set by the client API, which clears it before it is deallocated.
    package unowned var watches: (any WatchSink)?
    package var server: HTTPServer?
    package var onHalt: (String) -> Void = { _ in }
    /// Called when this member has been removed from the cluster and must stop for good.
    package var onRemoved: (String) -> Void = { _ in }
    package var onAlarmsChanged: () -> Void = {}
    package var onPermissionsChanged: () -> Void = {}
    /// Completes access log records. `makeLeaseExpiryReply` returns the reply that records the keys of an expired lease.
    package var accessLog: (any AccessRecorder)?
    package var makeLeaseExpiryReply: () -> Reply = { .discard }
    /// Streams a large response: its encoded beginning, then the remainder. If nil, responses are encoded in full.
    package var sendLarge: ((Reply, Bytes, ResponseCursor) -> Void)?
    package var onLeaderChanged: () -> Void = {}
    package var onVersionChanged: () -> Void = {}
    package var onCompacted: (Int64) -> Void = { _ in }
    package var servePeerEndpoint: (PeerEndpoint, @escaping (PeerEndpointResponse) -> Void) -> Void = { _, completeProposal in
        completeProposal(.error(503, "not ready"))
    }
    package var report: (String, [(String, String)]) -> Void = { _, _ in }
    /// Logs a warning.
    package var warn: (String, [(String, String)]) -> Void = { _, _ in }
    /// Logs a message that has an ID in the journal.
    package var journal: (LogLevel, JournalMessage, [(String, String)]) -> Void = { _, _, _ in }
    package var metrics = MemberMetrics()
    /// The metric families for durations. Plain counts are read from `metrics` on request.
    package var families: ServerMetrics? {
        didSet {
            applyTimes = families.map { ApplyDurationRecorder($0.server) }
            observeDiskDurations()
        }
    }
    var applyTimes: ApplyDurationRecorder?
    /// The number of bytes written to the WAL since startup.
    package var writtenLogBytes: Int { log.writtenBytes }
    package var waitingProposals: Int { waiters.count }
    package internal(set) var isStopped = false
    /// The member stopped for a reason that a restart does not fix. An operator has to act.
    package private(set) var needsOperator = false
    /// The member was removed from the cluster and is about to stop.
    package private(set) var isRemovedFromCluster = false

    /// The last heartbeat, in monotonic nanoseconds.
    var lastTick: UInt64 = 0
    private var isExpiringLeases = false
    var lateHeartbeatLoggedAt: UInt64 = 0
    var lastRaftService: UInt64 = 0
    var lastLinkHeartbeat: UInt64 = 0
    var isServicingRaft = false
    var deferredReady: DeferredReady?
    /// The entry that is being applied in slices.
    package var incrementalApply: IncrementalApply?
    /// Committed entries queued while applying is paused, and the index of the entry before them.
    var unapplied: (entries: ArraySlice<Entry>, after: LogIndex)?
    /// The time that the current loop iteration spent on requests.
    private(set) var requestsTook: UInt64 = 0
    package var iterationTimes = LoopIterationTimes()
    package var publishedViews = IOThreadReadViews()
    /// When the current compaction was accepted; 0 when there is none.
    var compactionStarted: UInt64 = 0

    // Proposals
    /// Proposals from other members to remove this member while it is the leader; see `holdOwnRemoval`.
    var heldRemovals: [Proposal] = []
    var waiters: PendingProposals<ProposalWaiter>
    var output: Bytes = []
    package let quotas = PrefixQuotas()
    var compactionWaiters: [(revision: Int64, reply: Reply, response: Bytes)] = []
    var defragmentationWaiters: [(DefragmentationError?) -> Void] = []

    // Consensus
    package internal(set) var leaderSince: UInt64 = 0
    /// Since when there has been no leader, in monotonic nanoseconds; 0 while there is one.
    package internal(set) var leaderlessSince: UInt64
    /// Proposals that began before this time were sent to former leaders.
    var formerLeaderCutoff: UInt64 = 0
    var lastTicket: WriteTicket = 0
    package var lastSync = WALSyncTiming()
    var slowRequestLimit = SlowRequestLogLimiter()
    var syncStarted: UInt64 = 0
    var syncPolicy = WALSyncPolicy()
    /// Long reads are in progress, so the main thread has work to do while the WAL syncs.
    package var hasLongReads = false
    /// The moving average of sync times in nanoseconds, and when it was last reported as too high.
    var averageSyncDuration: UInt64 = 0
    var slowDiskLoggedAt: UInt64 = 0
    /// When refused writes were last reported.
    var backlogLoggedAt: UInt64 = 0
    var isMembershipDirty = true
    var connectedPeers: [MemberID] = []

    var readIDs: RequestIDGenerator

    // Store
    var submitTimer: TimerID?
    let snapshots: SnapFileManager
    /// A .snap file must cover this entry soon, however few entries there were since the last file; see `snapshotNeeded`.
    var snapshotNeededAt: LogIndex = 0
    /// The index of the last v2 entry in the log. Such entries crash etcd 3.7 members.
    var legacyIndex: LogIndex
    var quotaAlarmProposed = false
    /// Whether this member is a candidate.
    var isCandidate = false
    private(set) var ackWatermarks: AckWatermarkStore!
    private var heartbeatCount = 0

    // Transfers
    package let transfers = Worker(name: "transfers")
    /// Until this time (monotonic) the log is not shortened, because a member that has just received a store needs the following
    /// entries.
    var transferGrace: UInt64 = 0
    var transfersUnderWay = 0
    var received: (index: LogIndex, database: ReceivedSnapshotDatabase)?
    package internal(set) var isInstalling = false

    init(opened: OpenedMemberStorage, loop: EventLoop, settings: Settings) {
        self.settings = settings
        self.loop = loop
        identity = opened.identity
        store = opened.store
        log = opened.log
        directory = opened.directory
        lock = opened.lock
        makeState = opened.makeState
        openStore = opened.openStore
        legacyIndex = opened.restart.entries.last { $0.isLegacy }?.index ?? 0
        snapshots = SnapFileManager(
            opened.log, opened.directory.snap, every: settings.snapshotCount, lastIndex: opened.snapshotIndex,
            indexes: opened.snapshotIndexes, bytesRead: opened.restart.entries.reduce(0) { $0 + $1.weight })
        hub = WatchHub(seed: Linux.Clock.monotonic())
        let milliseconds = Linux.Clock.wall() / 1_000_000
        waiters = PendingProposals(ids: RequestIDGenerator(member: opened.identity.member, startMilliseconds: milliseconds))
        readIDs = RequestIDGenerator(member: opened.identity.member, startMilliseconds: milliseconds + (1 << 30))
        var raftSettings = Raft.Settings(id: opened.identity.member)
        raftSettings.electionTicks = settings.electionTicks
        raftSettings.preVote = settings.preVote
        core = MemberCore(
            RaftNode(settings: raftSettings, seed: Linux.Clock.wall() ^ opened.identity.member.rawValue, restart: opened.restart),
            opened.state, fencedAfter: opened.fencedAfter)
        leaderlessSince = loop.now
        ackWatermarks = AckWatermarkStore(self, fencedAfter: opened.fencedAfter, peers: opened.peerWatermarks)
        loop.atEndOfIteration { [unowned self] in runIteration() }
        opened.yieldPoint.onYield = { [unowned self] in serviceRaft() }
        var diskWaits = DiskStallDetector()
        opened.yieldPoint.diskStallCheck = { diskWaits.hasStalled(turn: loop.iterations) }
        observeIterations()
        setClock()
    }

    package var state: StateMachine {
        @inline(__always) get { core.state }
    }
    package var raft: RaftNode {
        @inline(__always) _read { yield core.raft }
        @inline(__always) _modify { yield &core.raft }
    }
    /// Whether this leader has applied an entry of its own term. Only then does it know what is committed, and may expire or renew leases.
    package var isEstablishedLeader: Bool { core.isEstablishedLeader }
    /// The last entry that is durable in the store.
    package var storedIndex: LogIndex { core.batches.storedIndex }

    /// The etcd compatibility version that this member presents to clients and peers.
    package var compatibilityVersion: CompatibilityVersion {
        if let level = settings.compatibilityVersion { return level }
        return (state.membership.version ?? settings.joinedAt).map { CompatibilityVersion.least(for: $0) } ?? .standard
    }
    package var serverVersion: String { "\(compatibilityVersion.release)" }

    package var term: Term { raft.term }
    package var committed: LogIndex { raft.commitIndex }
    package var leader: MemberID { raft.leader }
    package var isLeader: Bool { raft.isLeader }
    package var isLearner: Bool { raft.isLearner }
    package var hasLeader: Bool { raft.leader != .none }
    package var peerStatus: [RaftNode.PeerStatus] { raft.peerStatus }
    package var raftRole: Raft.RaftRole { raft.role }
    package var vote: MemberID { raft.vote }
    /// Whether the member is fenced after losing data: it neither votes nor campaigns.
    package var isFenced: Bool { raft.fencedAfter != nil }

    /// Why this member cannot recover lost data; nil when it can, or when nothing was lost.
    package var unrecoverableLoss: String? {
        guard isOnlyVoter, let term = raft.fencedAfter else { return nil }
        return
            "\(settings.dataDirectory) is older than what this member has acknowledged in term \(term); it ends at entry \(raft.lastIndex)."
            + " It is the only voter, so no other member has the missing data. Restore the newest data or, to accept the loss of the "
            + "later writes: rm -f \(settings.ackWatermarkFile) \(directory.fencingFile)"
    }

    /// Whether this member is the only voter, in which case nothing was acknowledged that it has not applied.
    var isOnlyVoter: Bool { raft.isOnlyVoter }

    /// Starts to take part in the cluster. `transport` must be connected already.
    package func start(_ transport: PeerTransport?) {
        self.transport = transport
        syncPeers()
        quotas.reload(state.kv)
        // Apply the committed entries first, including a new cluster's member list, because they determine the voters.
        driveToTheEnd()
        if isStopped { return }
        ackWatermarks.begin()
        if isOnlyVoter {
            raft.campaign()
        } else if settings.advancesFirstElection {
            // When a whole cluster starts there is no leader, so skip most of the first election timeout. Pre-vote keeps this from
            // disrupting an existing leader.
            for _ in 0..<max(0, settings.electionTicks - 3) { raft.tick() }
        }
        tick()
        loop.iterateAgain()
    }

    // MARK: Proposing

    /// Proposes a request. The reply receives the encoded response or an error.
    package func propose(
        _ request: some ProposableRequest, identity who: AuthIdentity = .anonymous, compactsTo: Int64 = 0, _ reply: Reply
    ) {
        propose(type(of: request).requestKind, request.encoded().rawSpan, who, compactsTo, reply)
    }

    /// Proposes an encoded request that has already been validated.
    package func propose(_ request: borrowing CheckedRequest, identity who: AuthIdentity, _ reply: Reply) {
        request.withBody { propose(request.kind, $0, who, 0, reply) }
    }

    /// `onlyIn`: if not 0, the proposal is dropped unless this member is still the leader of that term.
    private func propose(
        _ kindField: UInt32, _ body: RawSpan, _ who: AuthIdentity, _ compactsTo: Int64, _ reply: Reply, onlyIn term: Term = 0
    ) {
        guard !isStopped, !isRemovedFromCluster else { return respond(reply, .failure(EtcdError.stopped)) }
        if let backlog { return refuse(reply, backlog) }
        if case .fail = Failpoint.memberPropose.hit() { return respond(reply, .failure(EtcdError.timeout)) }
        let now = loop.now
        var id: UInt64
        if case .discard = reply {
            id = waiters.anonymousID()
        } else {
            id = waiters.add(
                ProposalWaiter(reply: reply, started: now, compactsTo: compactsTo), deadline: now &+ settings.requestTimeout)
        }
        var header = RequestHeader()
        header.id = id
        if !who.user.isEmpty {
            header.username = ByteString(who.user)
            header.authRevision = who.authRevision
        }
        var data: Bytes = []
        data.reserveCapacity(body.byteCount + 32)
        InternalRaftRequest.append(to: &data, header: header, kindField: kindField, body: body)
        guard data.count <= settings.maxRequestBytes else {
            _ = waiters.take(id)
            return respond(reply, .failure(EtcdError.requestTooLarge))
        }
        core.proposals.add(Proposal(data: data, started: now, onlyIn: term))
    }

    package func propose(_ change: RaftPB.ConfChange) { proposeEntry(kind: .confChange, change.encoded()) }

    /// Proposes a v2 entry, for clusters with members that do not understand the v3 form of the request.
    package func propose(_ entry: V2RequestEntry) { proposeEntry(kind: .normal, entry.data) }

    private func proposeEntry(kind: Entry.Kind, _ data: Bytes) {
        guard !isStopped else { return }
        core.proposals.add(Proposal(kind: kind, data: data, started: loop.now))
    }

    /// Registers `reply` as a waiter, and returns the request ID to put into an entry that the caller encodes itself.
    package func registerID(_ reply: Reply) -> UInt64 {
        waiters.add(ProposalWaiter(reply: reply, started: loop.now), deadline: loop.now &+ settings.requestTimeout)
    }

    package func respond(_ reply: Reply, _ result: Result<Bytes, GRPCStatus>) {
        switch reply {
        case .discard: break
        case .body(let body): body(result)
        case .chunks(let taker): taker.whole(result)
        case .call(let call):
            switch result {
            case .success(let bytes): server?.reply(call, bytes)
            case .failure(let status): server?.finish(call, status)
            }
        case .logged(let call, let note):
            accessLog?.end(note, result)
            respond(.call(call), result)
        case .intercepted(let call):
            call.end(result)
            respond(call.reply, result)
        }
    }

    // MARK: The loop iteration

    private func runIteration() {
        guard !isStopped else { return }
        requestsTook = setClock() &- loop.now
        iterationTimes.note("requests", requestsTook)
        core.proposals.offer(to: &core.raft)
        requestReadIndex()
        drive()
        guard !isStopped else { return }
        ackWatermarks.recordIfNeeded()
        submitBatch(force: false)
        compactSlice()
        publishedViews.publish(self)
        catchUpSlice()
        state.kv.releaseView()
    }

    /// Updates the state machine's clock, and returns the monotonic time.
    @discardableResult
    package func setClock() -> UInt64 {
        let wall = Linux.Clock.wall(), now = Linux.Clock.monotonic()
        state.clock = ApplyClock(now: Nanoseconds(now), unixTime: Int64(wall / 1_000_000_000))
        return now
    }

    // MARK: Time

    /// Called at every heartbeat. Drives consensus, expires leases, and fails requests that have waited too long.
    private func tick() {
        guard !isStopped else { return }
        setClock()
        // Report a late heartbeat, because it may make followers elect another leader.
        if raft.isLeader, !isOnlyVoter, lastTick > 0, loop.now > lastTick, loop.now &- lastTick > 2 * settings.heartbeat {
            metrics.lateHeartbeats += 1
            noteLateHeartbeat(by: loop.now &- lastTick &- 2 * settings.heartbeat)
        }
        lastTick = loop.now
        raft.tick()
        heartbeatCount += 1
        ackWatermarks.tick(isSecond: heartbeatCount % max(1, Int(1_000_000_000 / settings.heartbeat)) == 0)
        let now = loop.now
        for waiter in waiters.expire(now: now) {
            metrics.proposalsFailed += 1
            respond(waiter.reply, .failure(timeoutReason(started: waiter.started)))
        }
        releaseRemovals()
        compactLegacyEntries()
        noteDowngrade()
        core.proposals.expire(before: now - min(now, settings.requestTimeout))
        expireReads(now)
        if !isExpiringLeases { expireLeases() }
        checkpointLeases()
        loop.schedule(after: settings.heartbeat) { [weak self] in self?.tick() }
    }

    /// The error for a request that timed out before it was applied.
    func timeoutReason(started: UInt64) -> GRPCStatus {
        let grace = 2 * settings.electionTimeout
        if leaderSince > 0, started < leaderSince, started &+ grace > leaderSince { return EtcdError.timeoutDueToLeaderFail }
        guard let transport else { return EtcdError.timeout }
        func isConnected(_ id: MemberID) -> Bool {
            if id == identity.member { return true }
            guard let since = transport.activeSince(id) else { return false }
            return since <= started
        }
        if raft.isLeader {
            if !raft.confState.hasQuorum(isConnected) { return EtcdError.timeoutDueToConnectionLost }
        } else if raft.leader != .none, !isConnected(raft.leader) {
            return EtcdError.timeoutDueToConnectionLost
        }
        return EtcdError.timeout
    }

    /// If many leases expire at once, this continues in slices after each loop iteration.
    private func expireLeases() {
        guard !isStopped else { return }
        for lease in core.takeExpiredLeases(max: 64) { revoke(expired: lease) }
        isExpiringLeases = isEstablishedLeader && state.lessor.isBehind
        guard isExpiringLeases else { return }
        loop.afterIteration { [weak self] in
            self?.expireLeases()
            // Run another loop iteration, which passes the revocations to Raft.
            self?.loop.iterateAgain()
        }
    }

    private func revoke(expired lease: LeaseID) {
        var request = LeaseRevokeRequest()
        request.id = lease.rawValue
        metrics.leasesExpired += 1
        propose(RequestKind.leaseRevoke, request.encoded().rawSpan, rootIdentity, 0, makeLeaseExpiryReply(), onlyIn: raft.term)
    }

    /// The identity for the server's own requests, which passes all permission checks.
    package var rootIdentity: AuthIdentity {
        state.auth.isEnabled ? AuthIdentity(user: Bytes("root".utf8), authRevision: state.auth.revision) : .anonymous
    }

    /// See `MemberCore.renew` for when the result may be sent to a client.
    package func renew(_ lease: LeaseID, isCounted: Bool = true) -> Lessor.RenewalResult {
        let renewal = core.renew(lease, now: Nanoseconds(loop.now), isCounted: isCounted)
        // Clear the lease's checkpoint, or the next leader would restore the remaining TTL from before this renewal.
        if case .renewed(_, clearCheckpoint: true) = renewal { proposeCheckpoints([(lease, 0)]) }
        return renewal
    }

    /// Called when a renewal arrives whose response has to wait, so that the lease does not expire meanwhile.
    package func extend(_ lease: LeaseID) { _ = renew(lease, isCounted: false) }

    private func checkpointLeases() {
        if settings.leaseCheckpoints, isEstablishedLeader { proposeCheckpoints(state.lessor.takeCheckpoints(now: state.clock.now)) }
    }

    private func proposeCheckpoints(_ due: [(id: LeaseID, remainingTTL: Int64)]) {
        guard !due.isEmpty else { return }
        var request = LeaseCheckpointRequest()
        request.checkpoints = due.map { LeaseCheckpoint(id: $0.id.rawValue, remainingTTL: $0.remainingTTL) }
        propose(RequestKind.leaseCheckpoint, request.encoded().rawSpan, .anonymous, 0, .discard, onlyIn: raft.term)
    }

    // MARK: Quota

    func quotasChanged() {
        report("quotas by prefix changed", [("count", "\(quotas.quotas.count)")])
        for prefix in quotas.ignored.prefix(8) {
            warn(
                "a quota is not enforced: its limit is not a number of bytes, or there are too many quotas",
                [("prefix", AccessLogKeyEscaping.text(prefix)), ("max-quotas", "\(PrefixQuotas.countMax)")])
        }
    }

    /// Compares the quota with the bytes in use, so freed pages count as free space without a defragmentation. Pages pinned by an open read
    /// do not, because the file grows by that much.
    package func fitsQuota(for cost: Int) -> Bool {
        QuotaCost.fits(cost: cost, allocatedBytes: store.usedBytes + store.pinnedBytes, quota: settings.quotaBytes)
    }

    /// Raises the NOSPACE alarm for this member.
    package func raiseNoSpace() {
        let own = identity.member.rawValue
        guard !quotaAlarmProposed, !state.alarms.list(.nospace).contains(where: { $0.member == own }) else { return }
        quotaAlarmProposed = true
        var request = AlarmRequest()
        request.action = .activate
        request.memberID = own
        request.alarm = .nospace
        propose(
            request,
            .body { [weak self] result in
                // The proposal may have been lost in a leader change. Allow the next request that exceeds the quota to raise the alarm
                // again.
                if case .failure = result { self?.quotaAlarmProposed = false }
            })
    }

    /// Called after a write, because several writes that fit on their own may together have exceeded the quota. Nothing else raises
    /// the alarm, so after it was disarmed it stays off until the next write.
    func checkQuota() {
        guard !quotaAlarmProposed, settings.quotaBytes != nil, !state.alarms.isOutOfSpace else { return }
        if !fitsQuota(for: 1) { raiseNoSpace() }
    }

    // MARK: Shutdown

    /// Stops the member, because it must not acknowledge anything any more. Either the disk has failed, or the log contains
    /// something that it cannot apply.
    func halt(_ reason: String) {
        guard !isStopped else { return }
        if isServicingRaft {
            // At a yield point, defer the halt until the long-running work has finished.
            if deferredReady == nil { deferredReady = DeferredReady() }
            deferredReady?.halt = reason
            return
        }
        isStopped = true
        failAllWaiters()
        onHalt(reason)
    }

    /// Halts because a committed entry cannot be applied, which a restart does not fix.
    func halt(_ reason: HaltReason) {
        needsOperator = true
        halt("\(reason)")
    }

    /// Fails waiting requests and rejects new ones, because peers ignore a removed member and they would never complete.
    func markRemoved() {
        isRemovedFromCluster = true
        failAllWaiters()
    }

    private func failAllWaiters() {
        state.kv.retractIndex()
        for waiter in waiters.takeAll() { respond(waiter.reply, .failure(EtcdError.stopped)) }
        failReads(EtcdError.stopped)
    }

    /// The member that could lead instead of `leader`: this one, or else the voter that has been connected longest.
    package func successor(of leader: MemberID, except other: MemberID = .none) -> MemberID? {
        let voters = raft.confState.voters.filter { $0 != leader && $0 != other }
        if voters.contains(identity.member) { return identity.member }
        guard let transport else { return nil }
        return voters.filter { transport.activeSince($0) != nil }
            .min { transport.activeSince($0) ?? .max < transport.activeSince($1) ?? .max }
    }

    /// Transfers leadership before a planned stop, if possible. Calls `done` when there is a new leader, or after the request timeout.
    package func transferLeadershipBeforeStop(_ done: @escaping () -> Void) {
        guard raft.isLeader, !isOnlyVoter, !isStopped, !isRemovedFromCluster, let target = successor(of: identity.member) else {
            return done()
        }
        report("leadership transfer starting", [("current-leader-member-id", "\(identity.member)"), ("transferee-member-id", "\(target)")])
        raft.transferLeader(to: target)
        loop.iterateAgain()
        let deadline = loop.now + settings.requestTimeout
        func poll() {
            // Waits until the next leader is known, so that requests that arrive meanwhile can be forwarded.
            guard raft.isLeader || raft.leader == .none, !isStopped, loop.now < deadline else { return done() }
            // When the whole cluster stops at once, no member is left to take over.
            guard successor(of: identity.member) != nil else { return done() }
            loop.schedule(after: settings.heartbeat / 2, poll)
        }
        poll()
    }

    /// Writes what is left and releases the disk. Nothing is served after this.
    package func stop() {
        guard !isStopped else { return }
        driveToTheEnd()
        transport?.flush()
        do throws(LogError) { try log.sync() } catch { warn("cannot write the log while stopping", [("error", "\(error)")]) }
        submitBatch(force: true)
        isStopped = true
        transport?.stop()
        failAllWaiters()
        state.kv.releaseView()
        for done in defragmentationWaiters { done(.cancelled) }
        defragmentationWaiters = []
        store.cancelDefragmentation()
        store.waitUntilCommitted()
        guard log.failure == nil, store.failure == nil else { return }
        saveIndex()
        lock.recordCleanShutdown()
    }

    private func saveIndex() {
        state.batchCommitted(store.committedBatch)
        guard state.kv.isIndexWorthSaving, !state.hasBatch else { return }
        // Save the index only if at least as much disk space as it needs stays free afterwards.
        guard let free = DiskSpace.freeBytes(store.path), free >= 2 * UInt64(state.kv.indexAllocatedBytes) else { return }
        do throws(StoreError) { try store.saveIndex(state.saveIndex) } catch {
            warn("cannot save the index, so the next start reads the whole store", [("error", "\(error)")])
        }
    }
}
