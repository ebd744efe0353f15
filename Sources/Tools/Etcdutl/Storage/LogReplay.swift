// Applies the log entries that a store lacks, offline, with the same state machine as the server.

import Crypto
import EtcdToolSupport
import Formats
import LMDB
import MVCC
import Primitives
import Protobuf
import StateMachine

enum LogReplay {
    private static let entriesPerBatch = 1000

    /// Applies the log's entries up to `limit` that the store lacks, and syncs the store. Returns the number of entries.
    static func apply(_ log: ReadOnlyWAL, upTo limit: LogIndex, to path: String) throws(ToolError) -> Int {
        let store: LMDBStore
        do throws(StoreError) { store = try LMDBStore.open(path) } catch { throw ToolError(.error, "\(error)") }
        let applied = StateMachine.appliedIndex(in: store.view())
        let entries = log.recovered.entries.filter { $0.index > applied && $0.index <= limit }
        guard let first = entries.first else { return 0 }
        guard first.index == applied + 1 else {
            throw ToolError(
                .error, "the store is at entry \(applied), but the log begins at \(first.index): the entries in between are missing",
                advice: "Use another copy of the member, or a snapshot.")
        }
        let state = try machine(store, log.identity)
        for (number, entry) in entries.enumerated() {
            try apply(entry, state)
            if number % entriesPerBatch == entriesPerBatch - 1 { try commit(state, store) }
        }
        try commit(state, store)
        return entries.count
    }

    /// Computes the cluster membership as of `index`, by replaying the membership entries after the WAL's snapshot.
    ///
    /// The log has refused changes too, and whether a second learner was refused depended on --max-learners, which is not stored. Such a
    /// learner counts if it is among `known`, the members that the database has or had, or if the log promotes it.
    static func membership(
        _ log: ReadOnlyWAL, at index: LogIndex, known: Set<MemberID> = [], dropsV2Keys: Bool = false
    ) throws(ToolError) -> Membership {
        let state = try machine(InMemoryStore(), log.identity, learnersMax: .max)
        if let snapshot = log.snapshot {
            do throws(SnapshotMembershipError) {
                var document = snapshot.data ?? []
                if dropsV2Keys { document = try Membership(snapshotDocument: document, dropsV2Keys: true).snapshotDocument }
                try state.adopt(snapshotDocument: document, index: snapshot.index, term: snapshot.term)
            } catch { throw ToolError(.error, "\(log.snap.path)/\(snapshot.name): \(error)") }
        }
        var admitted = known.union([log.identity.member])
        for case .promote(let id)? in log.recovered.entries.map(change) { admitted.insert(id) }
        for entry in log.recovered.entries where entry.index <= index && concernsMembers(entry) {
            if let id = addedLearner(entry), !admitted.contains(id), state.membership.members.contains(where: \.isLearner) { continue }
            try apply(entry, state)
        }
        return state.membership
    }

    static func machine(
        _ store: any OrderedStore, _ identity: WALMemberIdentity, learnersMax: Int = Membership.learnersMaxDefault
    ) throws(ToolError) -> StateMachine {
        var settings = StateMachine.Settings(member: identity.member, cluster: identity.cluster)
        settings.learnersMax = learnersMax
        do throws(StoreLoadError) {
            return try StateMachine(store, settings: settings, hasher: Bcrypt())
        } catch { throw ToolError(.error, "\(error)") }
    }

    static func addedLearner(_ entry: WALEntry) -> MemberID? {
        if case .add(let member) = change(entry), member.isLearner { member.id } else { nil }
    }

    static func change(_ entry: WALEntry) -> Membership.Change? {
        // An entry that cannot be decoded stops the replay when it is applied.
        guard entry.kind == 1, let change = try? RaftPB.ConfChange(decoding: entry.data ?? []) else { return nil }
        return Membership.Change(kind: change.type.rawValue, node: MemberID(change.nodeId), context: change.context ?? [])
    }

    /// Whether an entry may change the members, their attributes or the cluster version, as a ConfChange, a v3 request or a v2 request.
    private static func concernsMembers(_ entry: WALEntry) -> Bool {
        if entry.kind != 0 { return true }
        let data = entry.data ?? []
        guard !data.isEmpty else { return false }
        guard let request = try? InternalRaftRequestView(decoding: data.rawSpan) else { return true }
        return request.kindField == RequestKind.legacy || membershipKinds.contains(request.kindField)
    }

    private static let membershipKinds: ClosedRange<UInt32> = 1300...1302

    private static func apply(_ entry: WALEntry, _ state: StateMachine) throws(ToolError) {
        let data = entry.data ?? []
        switch entry.kind {
        case 0:
            var output: Bytes = []
            let applied = state.apply(
                index: entry.index, term: entry.term, data: data.rawSpan, isAwaited: false, output: &output)
            if case .halt(let reason) = applied.effect { throw ToolError(.error, "\(reason)") }
        case 1:
            let applied = state.applyMembershipChange(index: entry.index, term: entry.term, data: data.rawSpan)
            if let reason = applied.halt { throw ToolError(.error, "\(reason)") }
            let members = state.membership.members
            state.recordConfState(
                voters: members.filter { !$0.isLearner }.map(\.id), learners: members.filter(\.isLearner).map(\.id))
        default:
            throw ToolError(.error, "entry \(entry.index) is a joint-consensus membership change, which is not supported")
        }
    }

    private static func commit(_ state: StateMachine, _ store: LMDBStore) throws(ToolError) {
        let batch = state.takeBatch()
        store.submit(batch)
        state.kv.releaseView()
        store.waitUntilCommitted()
        if let failure = store.failure { throw ToolError(.error, "\(failure)") }
        state.batchCommitted(batch.number)
    }
}
