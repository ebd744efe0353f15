// Records the effect of each entry on the replicated state, once for all members. Every member that applies the entry must reach the same
// state as the first one. Whole states are compared periodically, and whenever a member restarts or installs a
// snapshot.

import MVCC
import Primitives
import Protobuf
import Raft
import StateMachine

struct ApplyHistory {
    struct Change {
        /// For a deletion: only key and revision.
        var pair: KeyValue
        var isDelete: Bool
        var previous: KeyValue?
    }

    private var lastIndex: LogIndex = 0
    private var effects: [LogIndex: UInt32] = [:]
    private var states: [LogIndex: (hash: StoreHash, facts: UInt32)] = [:]
    /// All key changes so far, in order.
    private(set) var changes: [Change] = []
    private var current: [Bytes: KeyValue] = [:]
    private var changedBy: Set<Bytes> = []
    private(set) var compactedRevision: Int64 = 0

    /// Whether an encoded request has changed a key.
    func hasChanged(_ request: Bytes) -> Bool { changedBy.contains(request) }

    func exists(_ key: Bytes) -> Bool { current[key] != nil }

    // MARK: - Entries

    /// Records or verifies the effect of an entry. Returns true if no member has applied it before.
    mutating func recordApply(_ entry: Entry, hasChanges: Bool, _ state: StateMachine, by member: MemberID) -> Bool {
        let index = entry.index
        let isFirst = index > lastIndex
        lastIndex = max(lastIndex, index)
        compactedRevision = max(compactedRevision, state.kv.compactedRevision)
        var effect = CRC32C()
        effect.update(UInt64(bitPattern: state.kv.currentRevision))
        effect.update(UInt64(bitPattern: state.kv.compactedRevision))
        effect.update(state.auth.revision)
        effect.update(UInt64(state.lessor.count))
        if hasChanges {
            if isFirst, let data = entry.data, let view = try? InternalRaftRequestView(decoding: data.rawSpan) {
                changedBy.insert(Bytes(view.body))
            }
            for change in state.kv.changes {
                state.kv.withChange(change) { key, stored in
                    effect.update(stored)
                    if isFirst { note(change, Bytes(key), stored) }
                }
            }
        }
        if let known = effects.updateValue(effect.value, forKey: index), known != effect.value {
            FailureReporter.fail("entry \(index) has a different effect on \(member) than on the members that applied it earlier")
        }
        return isFirst
    }

    private mutating func note(_ change: KeyValueStore.Change, _ key: Bytes, _ stored: RawSpan) {
        let previous = current[key]
        if change.isDelete {
            current[key] = nil
            changes.append(Change(pair: KeyValue(key: key, modRevision: change.revision.main), isDelete: true, previous: previous))
            return
        }
        guard let pair = try? KeyValue(decoding: stored) else {
            FailureReporter.fail("the record at \(change.revision) is not a valid key-value pair")
        }
        current[key] = pair
        changes.append(Change(pair: pair, isDelete: false, previous: previous))
    }

    // MARK: - Whole states

    /// The pairs that existed at a revision, in key order.
    func pairs(at revision: Int64, where isWanted: (KeyValue) -> Bool) -> [KeyValue] {
        var pairs = current
        for change in changes[firstChange(of: revision + 1)...].reversed() { pairs[change.pair.key] = change.previous }
        return pairs.values.filter(isWanted).sorted { $0.key.lexicographicallyPrecedes($1.key) }
    }

    /// Verifies that a member's state equals that of every other member at the same applied index.
    mutating func verifyState(_ state: StateMachine, member: MemberID) {
        let index = state.appliedIndex
        guard let hash = try? state.kv.hash(0) else { FailureReporter.fail("\(member) has no hash at entry \(index)") }
        let facts = Self.facts(state)
        guard let known = states[index] else {
            states[index] = (hash, facts)
            return
        }
        if known.hash != hash {
            FailureReporter.fail("the keys of \(member) at entry \(index) have the hash \(hash), those of others \(known.hash)")
        }
        if known.facts != facts {
            FailureReporter.fail("members, leases, users or alarms of \(member) at entry \(index) differ from those of others")
        }
    }

    private static func facts(_ state: StateMachine) -> UInt32 {
        var crc = CRC32C()
        for member in state.membership.members { crc.update(member.additionContext) }
        for id in state.membership.removed.sorted() { crc.update(id.rawValue) }
        for alarm in state.alarms.list() { crc.update(alarm.member) }
        for lease in state.lessor.listing.ids.sorted() {
            crc.update(UInt64(bitPattern: lease.rawValue))
            crc.update(UInt64(bitPattern: state.lessor.timeToLive(lease, now: state.clock.now)?.granted ?? 0))
            for key in (state.lessor.keys(of: lease) ?? SortedLeaseKeys()).all { crc.update(key) }
        }
        for user in state.auth.userList() {
            crc.update(user.bytes)
            for role in (try? state.auth.userRoles(name: user)) ?? [] { crc.update(role.bytes) }
        }
        for role in state.auth.roleList() {
            for permission in (try? state.auth.rolePermissions(name: role)) ?? [] { crc.update(permission.encoded()) }
        }
        return crc.value
    }
}

extension CRC32C {
    fileprivate mutating func update(_ number: UInt64) { update(bigEndian(number)) }
}
