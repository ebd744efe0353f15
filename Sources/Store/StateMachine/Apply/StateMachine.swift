// The replicated state of a member. It changes only by applying committed entries in order.
//
//     entry  ->  apply  ->  keys (MVCC), leases, users, alarms, members      all into one batch
//                       ->  the result: the response for the waiting client, and what the member must do
//
// Members that apply the same entries hold the same state, identical to the byte where it is hashed. An outcome may therefore
// depend only on the state, the entry and its index: not on time, on waiting clients, or on free disk space. (Lease deadlines and
// tokens depend on time, but they decide nothing here.) A request that fails changes nothing but the index.
//
// The index and term of the last applied entry are stored in the same batch as its changes (`takeBatch`), so a crash can neither
// lose nor repeat an entry. The member's thread owns the state machine.
//
// Cost of a put: the borrowed view of the entry, a few comparisons, KeyValueStore.put, some thirty bytes of response.

import Compatibility
import GRPC
import MVCC
import Primitives
import Protobuf

package final class StateMachine {
    package struct Settings: Sendable {
        package var member: MemberID
        package var cluster: ClusterID
        /// The version that this server announces. The cluster's version must not be higher.
        package var serverVersion = CompatibilityVersion.newest.version
        package var lease = Lessor.Settings()
        package var learnersMax = Membership.learnersMaxDefault
        package var authRules = AuthStore.CompatibilityRules.current
        /// Whether the common name of a client's certificate counts as its user, as with --client-cert-auth.
        package var certificatesNameUsers = true
        package var tokenTimeToLive = SimpleTokens.defaultTimeToLive
        /// Whether each compaction computes and keeps a hash, so that members can compare them to detect corruption.
        package var remembersCompactionHashes = false

        package init(member: MemberID, cluster: ClusterID) {
            self.member = member
            self.cluster = cluster
        }
    }

    package let settings: Settings
    package let kv: KeyValueStore
    package var lessor: Lessor
    package let auth: AuthStore
    package internal(set) var alarms = Alarms()
    package internal(set) var membership: Membership { didSet { adoptClusterVersion() } }

    package private(set) var appliedIndex: LogIndex
    package private(set) var appliedTerm: Term

    /// The current time, for leases and tokens, and the current Raft term, for response headers. The server sets both once per loop
    /// iteration.
    package var clock = ApplyClock()
    package var raftTerm: Term = 0

    /// The estimated cost in bytes after which an entry's response is continued by `responseCursor`. A caller that lowers this must take
    /// the cursor after applying each entry that a client waits for.
    package var responseWeightMax = Int.max
    package var responseCursor: ResponseCursor?

    package let header: ResponseHeaderEncoder
    /// A scratch buffer, reused between calls to avoid allocations.
    var scratch: Bytes = []
    private var hasUnsavedIndex = false

    private static let indexKey = Bytes("consistent_index".utf8)
    private static let termKey = Bytes("term".utf8)
    private static let confStateKey = Bytes("confState".utf8)

    /// Loads the state machine from a store. An empty store is initialized for a new member.
    package init(
        _ store: any OrderedStore, settings: Settings, hasher: any PasswordHasher, signer: (any TokenSigner)? = nil
    ) throws(StoreLoadError) {
        self.settings = settings
        header = ResponseHeaderEncoder(cluster: settings.cluster, member: settings.member)
        let view = store.view()
        try StoreRecordValidator.checkAllButRevisions(view)
        var lessor = Lessor(settings.lease)
        try lessor.restore(view)
        kv = try KeyValueStore(store) { key, lease in lessor.setLease(of: key.rawSpan, to: LeaseID(lease)) }
        kv.remembersCompactionHashes = settings.remembersCompactionHashes
        self.lessor = lessor
        auth = AuthStore(
            hasher: hasher, signer: signer, rules: settings.authRules,
            tokens: SimpleTokens(timeToLive: settings.tokenTimeToLive))
        try auth.restore(view)
        membership = Membership(learnersMax: settings.learnersMax)
        try membership.restore(view)
        try alarms.restore(view)

        let index = StateMachine.number(StateMachine.indexKey, in: view)
        appliedIndex = index ?? 0
        appliedTerm = StateMachine.number(StateMachine.termKey, in: view) ?? 0
        if index == nil && view.count(.auth) == 0 { auth.initialise(into: &kv.batch) }
        completeMeta(view)
        adoptClusterVersion()
    }

    private func adoptClusterVersion() {
        auth.ordersGrantsByEnd = membership.version?.ordersGrantsByEnd ?? false
        lessor.clusterPersistsCheckpoints = membership.version?.persistsLeaseCheckpoints ?? false
    }

    /// Updates the metadata that etcd expects in a store: adds Raft's ConfState, which etcd 3.4 does not store, and corrects an outdated
    /// storage version.
    private func completeMeta(_ view: any StoreView) {
        let stored = ClusterVersion.stored(in: view)
        if stored != membership.version?.storageVersion { membership.putStorageVersion(into: &kv.batch) }
        var hasConfState = false
        view.get(.meta, StateMachine.confStateKey.rawSpan) { hasConfState = $0 != nil }
        if !hasConfState, !membership.voters.isEmpty { recordConfState() }
    }

    /// Stores a ConfState derived from the member list. Valid only while Raft is not in a joint configuration.
    func recordConfState() {
        recordConfState(voters: membership.voters.map(\.id), learners: membership.members.filter(\.isLearner).map(\.id))
    }

    // MARK: batches

    /// Returns everything that was applied since the last batch, with its index. The member submits it, and calls `batchCommitted`
    /// when it is durable.
    package func takeBatch() -> StoreBatch {
        if hasUnsavedIndex {
            kv.batch.put(.meta, StateMachine.indexKey, bigEndian(appliedIndex))
            kv.batch.put(.meta, StateMachine.termKey, bigEndian(appliedTerm))
            hasUnsavedIndex = false
        }
        return kv.takeBatch()
    }

    package var hasBatch: Bool { hasUnsavedIndex || !kv.batch.isEmpty }

    @discardableResult
    package func batchCommitted(_ number: UInt64) -> BuffersToFree? { kv.batchCommitted(number) }

    /// Saves the index, so that the next start need not rebuild it from all revisions. All batches must be committed.
    package func saveIndex(to file: any SavedKeyIndexWriter) { kv.save(lessor.keysWithLeases, to: file) }

    /// Encodes up to `keysMost` more keys of a key index that is being saved while the member runs.
    package func saveIndex(_ walk: inout KeyIndexSaveCursor, keysMost: Int) {
        let hasLeases = lessor.hasKeys
        kv.save(&walk, keysMost: keysMost) { hasLeases ? lessor.lease(of: Bytes($0)).rawValue : 0 }
    }

    /// Stores Raft's ConfState. Call this right after applying a membership entry, so that both are committed in the same batch.
    package func recordConfState(
        voters: [MemberID], learners: [MemberID], votersOutgoing: [MemberID] = [], learnersNext: [MemberID] = [],
        autoLeave: Bool = false
    ) {
        var parts: [String] = []
        func add(_ name: String, _ ids: [MemberID]) {
            if !ids.isEmpty { parts.append("\"\(name)\":[\(ids.map { String($0.rawValue) }.joined(separator: ","))]") }
        }
        add("voters", voters)
        add("learners", learners)
        add("voters_outgoing", votersOutgoing)
        add("learners_next", learnersNext)
        parts.append("\"auto_leave\":\(autoLeave)")
        kv.batch.put(.meta, StateMachine.confStateKey, Bytes("{\(parts.joined(separator: ","))}".utf8))
    }

    /// Called after a received snapshot has replaced the store. Takes the membership from `snapshotDocument`, and resumes applying after
    /// `index`.
    package func adopt(snapshotDocument: Bytes, index: LogIndex, term: Term) throws(SnapshotMembershipError) {
        let document = try Membership(learnersMax: settings.learnersMax, snapshotDocument: snapshotDocument)
        // The v2 membership document records neither a downgrade in progress nor refused learners, but the store's table does.
        let refused = membership.refusedLearners
        membership = Membership(
            learnersMax: settings.learnersMax, members: document.members, removed: document.removed,
            version: document.version ?? membership.version, downgrade: membership.downgrade)
        membership.refusedLearners = refused
        membership.storeAll(into: &kv.batch)
        recordConfState()
        appliedIndex = max(appliedIndex, index)
        appliedTerm = max(appliedTerm, term)
        hasUnsavedIndex = true
    }

    // MARK: applying

    /// Applies a normal entry. With `isAwaited`, a client of this member waits for the result, which is either a response appended
    /// to `output` or an error. Otherwise reads in the entry are skipped.
    package func apply(
        index: LogIndex, term: Term, data: RawSpan, isAwaited: Bool, output: inout Bytes
    ) -> ApplyResult {
        var progress = ApplyProgress()
        return apply(index: index, term: term, data: data, isAwaited: isAwaited, &progress, &output)
    }

    /// Applies an entry until the budget is spent. If the write transaction is still open afterwards, another call must follow.
    func apply(
        index: LogIndex, term: Term, data: RawSpan, isAwaited: Bool, _ progress: inout ApplyProgress, _ output: inout Bytes
    ) -> ApplyResult {
        invariant(kv.isWriting == (progress.phase != .checking), "entries are applied one at a time")
        if let reason = check(index, term) { return ApplyResult(effect: .halt(reason)) }
        kv.retractIndex()
        var applied = ApplyResult()
        if progress.trimmedEntry == nil {
            applied = apply(data, index: index, isAwaited: isAwaited, &progress, &output)
            if case .halt(.undecodableEntry) = applied.effect {
                progress.trimmedEntry = try? InternalRaftRequest.withoutUnknownFields(data, depthMax: 2 * TxnValidator.appliedDepthMax + 2)
            }
        }
        if let trimmed = progress.trimmedEntry { applied = apply(trimmed.rawSpan, index: index, isAwaited: isAwaited, &progress, &output) }
        // An entry that halts the member is not marked as applied. It is retried after a restart, perhaps by a release that supports it.
        if case .halt = applied.effect { return applied }
        if !kv.isWriting { advance(to: index, term: term) }
        return applied
    }

    private func apply(_ data: RawSpan, index: LogIndex, isAwaited: Bool, _ progress: inout ApplyProgress, _ output: inout Bytes)
        -> ApplyResult
    {
        if data.byteCount == 0 { return ApplyResult(effect: .termBegan) }
        guard let entry = try? InternalRaftRequestView(decoding: data), entry.kindField != RequestKind.legacy else {
            return applyLegacy(data, index: index)
        }
        let revisionBefore = kv.currentRevision
        var applied = ApplyResult(requestID: entry.requestID)
        let start = output.count
        do {
            applied.effect = try dispatch(entry, index: index, isAwaited: isAwaited, &progress, &output)
            if isAwaited { applied.outcome = .responded }
        } catch {
            output.removeSubrange(start...)
            switch error {
            case .failed(let reason): if isAwaited { applied.outcome = .failed(reason) }
            case .halt(let reason): applied.effect = .halt(reason)
            }
        }
        applied.hasChanges = kv.currentRevision != revisionBefore
        return applied
    }

    private func check(_ index: LogIndex, _ term: Term) -> HaltReason? {
        invariant(index > appliedIndex, "entry \(index) applied after \(appliedIndex)")
        // An entry's term is below the applied term only if that came from a damaged store or snapshot.
        return term >= appliedTerm ? nil : .termBehindStore(index: index, term: term, storeTerm: appliedTerm)
    }

    private func advance(to index: LogIndex, term: Term) {
        appliedIndex = index
        appliedTerm = term
        hasUnsavedIndex = true
    }

    /// Applies a membership entry. The caller must pass the result to Raft.
    package func applyMembershipChange(index: LogIndex, term: Term, data: RawSpan) -> AppliedMembershipChange {
        if let reason = check(index, term) {
            return AppliedMembershipChange(requestID: 0, kind: 0, node: .none, change: nil, failure: nil, halt: reason, removesSelf: false)
        }
        kv.retractIndex()
        let applied = applyMembershipChange(data, index: index)
        if applied.halt == nil { advance(to: index, term: term) }
        return applied
    }

    private func applyMembershipChange(_ data: RawSpan, index: LogIndex) -> AppliedMembershipChange {
        var applied = AppliedMembershipChange(
            requestID: 0, kind: 0, node: .none, change: nil, failure: nil, halt: nil, removesSelf: false)
        guard let entry = try? RaftPB.ConfChange(decoding: data) else {
            applied.halt = .undecodableEntry(index: index)
            return applied
        }
        applied.requestID = entry.id
        applied.kind = entry.type.rawValue
        let node = MemberID(entry.nodeId)
        guard let change = Membership.Change(kind: applied.kind, node: node, context: entry.context ?? []) else {
            applied.halt = .badMembershipChange(index: index)
            return applied
        }
        applied.change = change
        // This member runs, so the cluster has admitted it.
        let limit = MemberRecord.learnerLimit(in: entry.context ?? []) ?? (node == settings.member ? .max : nil)
        do {
            try membership.apply(change, limit: limit, into: &kv.batch)
            applied.node = node
            applied.removesSelf = change == .remove(settings.member)
        } catch {
            applied.failure = error
        }
        return applied
    }

    /// The last entry that was applied to a store.
    package static func appliedIndex(in view: any StoreView) -> LogIndex { number(indexKey, in: view) ?? 0 }
    package static func appliedTerm(in view: any StoreView) -> Term { number(termKey, in: view) ?? 0 }

    private static func number(_ key: Bytes, in view: any StoreView) -> UInt64? {
        var number: UInt64?
        view.get(.meta, key.rawSpan) { value in
            if let value { number = bigEndianNumber(value) }
        }
        return number
    }
}
