// The cluster's members and other cluster-wide metadata: the IDs of removed members, the cluster version, and any downgrade in progress
// (docs/spec/consensus.md#membership-changes, docs/spec/apply.md#cluster-metadata).
//
// A change is proposed as a configuration change entry and checked again when it is applied. The result must be the same on every
// member, because raft's own configuration follows accepted changes only. A refused change is still passed to raft, as one that
// names no member.

import Compatibility
import GRPC
import MVCC
import Primitives

package struct Membership {
    package struct Downgrade: Equatable, Sendable {
        package var isEnabled = false
        package var target = ""

        package init(isEnabled: Bool = false, target: String = "") {
            self.isEnabled = isEnabled
            self.target = target
        }
    }

    /// A membership change, as carried by a ConfChange entry.
    package enum Change: Equatable, Sendable, CustomStringConvertible {
        case add(MemberRecord)
        /// Turns a learner into a voter.
        case promote(MemberID)
        case remove(MemberID)
        /// Changes a member's peer URLs. It has no effect on the Raft configuration.
        case update(MemberID, peerURLs: [String])

        package var description: String {
            switch self {
            case .add(let member):
                "\(member.isLearner ? "added learner" : "added member") \(member.id) at \(member.peerURLs.joined(separator: ","))"
            case .promote(let id): "promoted learner \(id)"
            case .remove(let id): "removed member \(id)"
            case .update(let id, let urls): "member \(id) is now at \(urls.joined(separator: ","))"
            }
        }

        package var id: MemberID {
            switch self {
            case .add(let member): member.id
            case .promote(let id), .remove(let id), .update(let id, _): id
            }
        }
    }

    package static let learnersMaxDefault = 1

    package let learnersMax: Int
    private var byID: [MemberID: MemberRecord] = [:]
    package private(set) var removed: Set<MemberID> = []
    package private(set) var version: ClusterVersion?
    package private(set) var downgrade = Downgrade()
    /// The learners that this member refused by its own limit, because their entries had none. The cluster's limit may have been higher.
    var refusedLearners: [MemberID: MemberRecord] = [:]

    package init(learnersMax: Int = learnersMaxDefault) { self.learnersMax = learnersMax }

    /// Creates a membership from its parts, for example those read from a Raft snapshot.
    package init(
        learnersMax: Int = learnersMaxDefault, members: [MemberRecord], removed: Set<MemberID>, version: ClusterVersion?,
        downgrade: Downgrade = Downgrade()
    ) {
        self.learnersMax = learnersMax
        for member in members { byID[member.id] = member }
        self.removed = removed
        self.version = version
        self.downgrade = downgrade
    }

    /// The members, sorted by id.
    package var members: [MemberRecord] { byID.values.sorted { $0.id < $1.id } }
    package var voters: [MemberRecord] { members.filter { !$0.isLearner } }
    package subscript(id: MemberID) -> MemberRecord? { byID[id] }

    // MARK: configuration changes

    /// Validates a membership change, with the checks in etcd's order. Only the check at apply time is authoritative.
    /// `limit` replaces this member's own limit of learners.
    package func check(_ change: Change, limit: Int? = nil) throws(GRPCStatus) {
        guard !removed.contains(change.id) else { throw EtcdError.memberNotFound }
        switch change {
        case .add(let member):
            guard byID[member.id] == nil else { throw EtcdError.memberExists }
            guard !isUsed(member.peerURLs, exceptBy: nil) else { throw EtcdError.peerURLExists }
            if member.isLearner {
                guard byID.values.count(where: \.isLearner) < limit ?? learnersMax else { throw EtcdError.tooManyLearners }
            }
        case .promote(let id):
            guard let member = byID[id] else { throw EtcdError.memberNotFound }
            guard member.isLearner else { throw EtcdError.memberNotLearner }
        case .remove(let id):
            guard byID[id] != nil else { throw EtcdError.memberNotFound }
            // Two removals that were each safe when they were proposed can add up to this. etcd crashes when it applies the second.
            guard voters.map(\.id) != [id] else { throw EtcdError.notEnoughStartedMembers }
        case .update(let id, let peerURLs):
            guard byID[id] != nil else { throw EtcdError.memberNotFound }
            guard !isUsed(peerURLs, exceptBy: id) else { throw EtcdError.peerURLExists }
        }
    }

    package mutating func apply(_ change: Change, limit: Int? = nil, into batch: inout StoreBatch) throws(GRPCStatus) {
        if var learner = refusedLearners[change.id] {
            switch change {
            case .promote: admitRefusedLearner(change.id, into: &batch)
            case .add, .remove: setRefused(change.id, nil, into: &batch)
            case .update(_, let peerURLs):
                learner.peerURLs = peerURLs
                setRefused(change.id, learner, into: &batch)
            }
        }
        do { try check(change, limit: limit) } catch {
            if case .add(let learner) = change, limit == nil, error == EtcdError.tooManyLearners {
                setRefused(learner.id, learner, into: &batch)
            }
            throw error
        }
        switch change {
        case .add(let member):
            put(member, into: &batch)
        case .promote(let id):
            guard var member = byID[id] else { unreachable("checked") }
            member.isLearner = false
            put(member, into: &batch)
        case .remove(let id):
            byID[id] = nil
            removed.insert(id)
            batch.delete(.members, Membership.storeKey(id))
            batch.put(.membersRemoved, Membership.storeKey(id), Bytes("removed".utf8))
        case .update(let id, let peerURLs):
            guard var member = byID[id] else { unreachable("checked") }
            // Only the URLs change. A learner stays a learner, whatever the entry says. (Releases before 3.5.30 made it a voter in
            // this list, while raft still treated it as a learner.)
            member.peerURLs = peerURLs
            put(member, into: &batch)
        }
    }

    /// Adds a refused learner after all, because it has started or is being promoted: the cluster must have admitted it.
    /// False if `id` is no such learner.
    @discardableResult
    mutating func admitRefusedLearner(_ id: MemberID, into batch: inout StoreBatch) -> Bool {
        guard let learner = refusedLearners[id] else { return false }
        setRefused(id, nil, into: &batch)
        // A snapshot may have brought the outcome meanwhile.
        guard byID[id] == nil, !removed.contains(id) else { return false }
        put(learner, into: &batch)
        return true
    }

    private mutating func setRefused(_ id: MemberID, _ learner: MemberRecord?, into batch: inout StoreBatch) {
        refusedLearners[id] = learner
        let key = Membership.refusedPrefix + Membership.storeKey(id)
        if let learner { batch.put(.cluster, key, learner.json) } else { batch.delete(.cluster, key) }
    }

    private func isUsed(_ peerURLs: [String], exceptBy id: MemberID?) -> Bool {
        byID.values.contains { member in member.id != id && member.peerURLs.contains { peerURLs.contains($0) } }
    }

    // MARK: facts that normal entries change

    /// Records the name and client URLs that a started member publishes. False when it is not a member, and then the entry has no
    /// effect.
    package mutating func publish(
        _ id: MemberID, name: String, clientURLs: [String], into batch: inout StoreBatch
    ) -> Bool {
        guard var member = byID[id] else { return false }
        member.name = name
        member.clientURLs = clientURLs
        put(member, into: &batch)
        return true
    }

    package mutating func setVersion(_ version: ClusterVersion, into batch: inout StoreBatch) {
        self.version = version
        batch.put(.cluster, Membership.versionKey, Bytes(version.description.utf8))
        putStorageVersion(into: &batch)
    }

    /// Writes the storage version that matches the cluster version, or deletes it for 3.5 and earlier, which have none.
    func putStorageVersion(into batch: inout StoreBatch) {
        if let version = version?.storageVersion {
            batch.put(.meta, ClusterVersion.storageKey, Bytes(version.description.utf8))
        } else {
            batch.delete(.meta, ClusterVersion.storageKey)
        }
    }

    package mutating func setDowngrade(_ downgrade: Downgrade, into batch: inout StoreBatch) {
        self.downgrade = downgrade
        batch.put(.cluster, Membership.downgradeKey, downgrade.json)
    }

    // MARK: strict reconfiguration: what a proposer checks beforehand (docs/spec/requests.md#members)

    /// This member's connection to another one: down, only recently established, or up for at least five seconds.
    package enum Connectivity: Sendable { case disconnected, recent, steady }

    /// etcd's --strict-reconfig-check: throws if the change could cost the cluster its quorum. `reach` returns the state of the connection
    /// to each member, and must return `.steady` for this member.
    package func checkReconfiguration(_ change: Change, reach: (MemberID) -> Connectivity) throws(GRPCStatus) {
        let voters = self.voters
        let started = voters.count(where: \.isStarted)
        let connected = voters.count { reach($0.id) == .steady }
        switch change {
        case .add(let member):
            if !member.isLearner {
                let mayGrowToTwo = started == 1 && voters.count == 1
                guard mayGrowToTwo || started >= Membership.quorum(voters.count + 1) else {
                    throw EtcdError.notEnoughStartedMembers
                }
            }
            // A single member can always add another. Otherwise the current voters must have a quorum even while the new member is
            // down. This also applies to learners, because they will be promoted.
            let needed = voters.count == 1 ? 1 : Membership.quorum(voters.count + 1)
            guard connected >= needed else { throw EtcdError.unhealthy }
        case .promote:
            guard started + 1 >= Membership.quorum(voters.count + 1) else { throw EtcdError.notEnoughStartedMembers }
        case .remove(let id):
            guard let target = byID[id], !target.isLearner else { return }
            let startedRest = voters.count { $0.isStarted && $0.id != id }
            guard startedRest >= Membership.quorum(voters.count - 1) else { throw EtcdError.notEnoughStartedMembers }
            // Removing an unreachable member cannot reduce the active quorum. One that has just reconnected counts as reachable.
            guard reach(id) != .disconnected else { return }
            guard connected - 1 >= Membership.quorum(voters.count - 1) else { throw EtcdError.unhealthy }
        case .update:
            return
        }
    }

    static func quorum(_ voters: Int) -> Int { voters / 2 + 1 }

    // MARK: persistence

    private static let versionKey = Bytes("clusterVersion".utf8)
    private static let downgradeKey = Bytes("downgrade".utf8)
    private static let refusedPrefix = Bytes("refusedLearner/".utf8)

    package mutating func restore(_ view: any StoreView) throws(StoreLoadError) {
        self = Membership(learnersMax: learnersMax)
        var failure: StoreLoadError?
        view.scan(.members, from: [], to: nil) { key, value in
            guard let member = MemberRecord(json: Bytes(value)) else {
                failure = .badRecord(.members, Bytes(key))
                return false
            }
            byID[member.id] = member
            return true
        }
        view.scan(.membersRemoved, from: [], to: nil) { key, _ in
            guard let id = MemberID(hexadecimal: String(decoding: Bytes(key), as: UTF8.self)) else {
                failure = .badRecord(.membersRemoved, Bytes(key))
                return false
            }
            removed.insert(id)
            return true
        }
        view.scan(.cluster, from: Membership.refusedPrefix, to: Membership.refusedPrefix + [.max]) { key, value in
            guard let learner = MemberRecord(json: Bytes(value)) else {
                failure = .badRecord(.cluster, Bytes(key))
                return false
            }
            refusedLearners[learner.id] = learner
            return true
        }
        if let failure { throw failure }
        view.get(.cluster, Membership.versionKey.rawSpan) { value in
            if let value { version = ClusterVersion(String(decoding: Bytes(value), as: UTF8.self)) }
        }
        view.get(.cluster, Membership.downgradeKey.rawSpan) { value in
            if let value, let stored = Downgrade(json: Bytes(value)) { downgrade = stored }
        }
    }

    /// Overwrites the store's membership tables with this value. Used after receiving a snapshot, whose membership data is authoritative.
    package func storeAll(into batch: inout StoreBatch) {
        batch.clear(.members)
        batch.clear(.membersRemoved)
        batch.clear(.cluster)
        for member in members { batch.put(.members, Membership.storeKey(member.id), member.json) }
        for id in removed.sorted() { batch.put(.membersRemoved, Membership.storeKey(id), Bytes("removed".utf8)) }
        for (id, learner) in refusedLearners.sorted(by: { $0.key < $1.key }) {
            batch.put(.cluster, Membership.refusedPrefix + Membership.storeKey(id), learner.json)
        }
        if let version { batch.put(.cluster, Membership.versionKey, Bytes(version.description.utf8)) }
        if downgrade != Downgrade() { batch.put(.cluster, Membership.downgradeKey, downgrade.json) }
        putStorageVersion(into: &batch)
    }

    private mutating func put(_ member: MemberRecord, into batch: inout StoreBatch) {
        byID[member.id] = member
        batch.put(.members, Membership.storeKey(member.id), member.json)
    }

    private static func storeKey(_ id: MemberID) -> Bytes { Bytes(id.description.utf8) }
}

extension ClusterVersion {
    static let storageKey = Bytes("storageVersion".utf8)

    /// The storage version recorded in a store.
    package static func stored(in view: any StoreView) -> ClusterVersion? {
        var version: ClusterVersion?
        view.get(.meta, storageKey.rawSpan) { value in
            if let value { version = ClusterVersion(String(decoding: Bytes(value), as: UTF8.self)) }
        }
        return version
    }
}
