// The operations with which agents maintain a cluster, and the changes to the record that each may make (ADR 33).

import AgentProtocol
import Inventory

package struct Replacement: Sendable, Equatable {
    package var old: String
    /// The same as `old` for a member that is rebuilt in place.
    package var new: String

    package init(old: String, new: String) { (self.old, self.new) = (old, new) }

    /// The record in which the replacement has been decided. `time` is in seconds since 1970.
    package func applied(to record: ClusterRecord, at time: Int64) throws -> ClusterRecord {
        let inventory = record.inventory.inventory
        let (voters, staying) = (Set(inventory.voters.map(\.name)), record.membership?.voters.count { $0.name != old && !$0.isLeaving })
        guard voters.contains(old), new == old || !voters.contains(new), !record.evicted.contains(new), staying ?? 0 > 1 else {
            throw RecordError("\(new) cannot take the place of \(old)")
        }
        var next = record
        if new != old {
            next.inventory = try record.inventory.withVoters(voters.subtracting([old]).union([new]))
            next.target = next.inventory
            next.deviations.roles = Set(record.deviations.roles + [old, new]).sorted()
            next.membership?.adopt(next.target.inventory)
        }
        next.membership?.update(old) { $0.isLeaving = true }
        next.joining = record.joining.filter { $0 != old } + [new]
        // Hosts notice a replacement by the change of this value.
        next.lastReplacement = time == record.lastReplacement ? time + 1 : time
        return next
    }
}

package enum MaintenanceAction: Sendable, Equatable {
    /// Nil completes the replacements that have been decided.
    case replace(Replacement?)
    /// Defragments one member. Nil clears a NOSPACE alarm, which involves all of them.
    case space(host: String?)
    case reboot(host: String)
    case leader(to: String)

    package var kind: String {
        switch self {
        case .replace: "replace"
        case .space: "space"
        case .reboot: "reboot"
        case .leader: "leader"
        }
    }

    /// The names of the hosts involved.
    package var arguments: [String] {
        switch self {
        case .replace(nil), .space(nil): []
        case .replace(let hosts?): [hosts.old, hosts.new]
        case .space(let host?), .reboot(let host), .leader(let host): [host]
        }
    }

    package var text: String {
        switch self {
        case .replace(nil): "completing a replacement"
        case .replace(let hosts?): hosts.old == hosts.new ? "rebuilding \(hosts.old)" : "replacing \(hosts.old) with \(hosts.new)"
        case .space(nil): "clearing the NOSPACE alarm"
        case .space(let host?): "defragmenting \(host)"
        case .reboot(let host): "rebooting \(host)"
        case .leader(let host): "moving the leadership to \(host)"
        }
    }

    package var isReboot: Bool { if case .reboot = self { true } else { false } }

    /// The calls that the operation may make to a member.
    package var calls: [AgentPB.ChangeClusterRequest.Action] {
        switch self {
        case .replace: [.addLearner, .promote, .remove, .moveLeader]
        case .space(nil): [.compact, .defragment, .clearNoSpace, .moveLeader]
        case .space: [.defragment, .moveLeader]
        case .reboot, .leader: [.moveLeader]
        }
    }

    /// Throws unless `record`, which has this operation, may follow `parent` directly. Returns the member that it declares dead, which a
    /// host must have observed itself before it signs.
    package func check(_ record: ClusterRecord, after parent: ClusterRecord) throws -> String? {
        guard parent.activeMembership?.isClosed == false, record.operation?.plan == parent.abortedFileVersion,
            parent.openOperation.map({ $0.maintenance == self }) ?? mayBegin(parent, by: record.ballot.coordinator)
        else { throw RecordError("the cluster record does not allow \(text)") }
        var expected = parent
        var dead: String?
        if case .replace(let hosts) = self {
            if let hosts, record.lastReplacement != parent.lastReplacement {
                (expected, dead) = (try hosts.applied(to: parent, at: record.lastReplacement), hosts.old)
            } else if parent.openOperation == nil {
                dead = hosts?.old
            } else if Self.isProgress(record, after: parent) {
                (expected.removedMembers, expected.joining) = (record.removedMembers, record.joining)
                expected.membership?.members = record.membership?.members ?? []
                expected.membership?.generation = min(record.membership?.generation ?? 0, (parent.membership?.generation ?? 0) + 1)
            }
        }
        (expected.sequence, expected.parent, expected.ballot) = (record.sequence, record.parent, record.ballot)
        expected.operation = record.operation
        guard record == expected else { throw RecordError("the proposal changes more than \(text) needs") }
        return dead
    }

    private func mayBegin(_ record: ClusterRecord, by coordinator: String) -> Bool {
        let inventory = record.inventory.inventory
        switch self {
        case .replace(let hosts):
            return inventory.maintenance.replacesMembers && hosts.map { !record.drained.contains($0.old) } ?? !record.joining.isEmpty
        case .space: return inventory.maintenance.reclaimsSpace
        case .reboot(let host): return inventory.maintenance.coordinatesReboots && coordinator == Principal.agent(host: host).description
        case .leader(let host): return inventory.hosts.contains { $0.name == host && $0.zone == inventory.maintenance.leaderZone ?? "" }
        }
    }

    /// Whether only members that are leaving have left, and only hosts that are joining have joined.
    private static func isProgress(_ record: ClusterRecord, after parent: ClusterRecord) -> Bool {
        guard let before = parent.membership, let after = record.membership else { return false }
        let isKept = before.members.allSatisfy { old in
            after.member(named: old.name).map { ($0.id, $0.isLeaving) == (old.id, old.isLeaving) } ?? old.isLeaving
        }
        let isChosen = after.members.filter { !before.members.contains($0) }.allSatisfy { new in
            parent.joining.contains(new.name) && !new.isLeaving
                && parent.inventory.inventory.voters.contains { $0.name == new.name && $0.peerURL == new.peerURL }
        }
        return isKept && isChosen && (record.joining == parent.joining || record.joining.isEmpty)
            && record.removedMembers.count <= parent.removedMembers.count + 1
            && !after.members.contains { record.removedMembers.contains($0.memberID) }
    }
}

extension AgentPB.Operation {
    /// Nil unless this is a well-formed maintenance operation that an agent owns.
    package var maintenance: MaintenanceAction? {
        guard owner.hasPrefix("agent:"), arguments.allSatisfy({ isPlainName($0) && !$0.hasPrefix("-") }) else { return nil }
        switch (kind, arguments.count) {
        case ("replace", 0): return .replace(nil)
        case ("replace", 2): return .replace(Replacement(old: arguments[0], new: arguments[1]))
        case ("space", 0...1): return .space(host: arguments.first)
        case ("reboot", 1): return .reboot(host: arguments[0])
        case ("leader", 1): return .leader(to: arguments[0])
        default: return nil
        }
    }
}
