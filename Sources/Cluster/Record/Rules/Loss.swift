// What an operation gives up. The operator confirms the losses of a plan, they become part of the signed record, and agents refuse any
// destructive step that is not listed there.

import Advice
import Formats
import Inventory

package enum Loss: Sendable, Hashable {
    case removeMember(name: String, id: UInt64)
    case quarantine(host: String)
    /// The cluster has no quorum for a while.
    case outage
    /// All members of the timeline are stopped for good.
    case endTimeline(token: String)
    /// A cluster that had data is bootstrapped again.
    case emptyCluster
    /// The CAs of a cluster that had data are used again, and no host has its record.
    case revocations
    /// A resumed operation tolerates fewer failures than the plan that was confirmed.
    case lowerTolerance(Int)
    /// The record's majority is unreachable, and that of Raft's voters decides instead.
    case bypassHosts([String])
    /// A CA that has expired, or whose key is not on this machine, is replaced without a rotation.
    case replaceCA(CARole)
    /// The members stop trusting a client CA whose rotation another machine left unfinished.
    case distrustUnknownCA
    /// A migration raises the cluster version, which cannot be lowered to 3.4 again.
    case leaveEtcd34
    /// A migration returns these members to the units from which they were adopted.
    case inventorySettings(hosts: [String], storeBytes: Int64)
    /// A backup is restored into a clone.
    case newIdentity
    /// New hosts are enrolled with the identity of a cluster that is declared dead.
    case succession
    /// Another operator's restore is resumed while the cluster still serves.
    case presentData
    /// Somebody who had the CA keys has left.
    case allCAs
    /// The agent CA is dropped without a cross certificate.
    case agentCA
    /// The client CA is dropped without waiting for its clients.
    case clientCA
    /// An evicted host's signatures no longer count.
    case backups(signedBy: String)
    /// Grants and revocations that a rollback has undone are repeated.
    case access(of: String)
    /// The inventory file resembles an earlier one. A revert cannot be distinguished from an old branch in the same checkout.
    case recentChanges
    /// The inventory ends the backups, their encryption, or the retention of some.
    case weakerBackups(String)
    /// The inventory lowers the quota to less than the store's size.
    case fullStore
    /// An application stops working, for the reason given.
    case application(String, String)

    /// Those that a new client CA without a cross-certificate cuts off.
    package static func applicationsOfClientCA(_ record: ClusterRecord?) -> [Loss] {
        Set((record?.credentials ?? []).compactMap(\.application)).sorted().map {
            .application($0, "until it has the new CA and a new certificate, and has been restarted")
        }
    }

    /// What the backups lose if `target` is put into effect.
    package static func ofBackups(_ record: ClusterRecord?, under target: Inventory) -> [Loss] {
        guard let record, record.activeMembership != nil, let old = record.inventory.inventory.backup else { return [] }
        guard let new = target.backup else { return [.weakerBackups("STOPS the backups")] }
        var losses: [Loss] = []
        if new.recipients.isEmpty, !old.recipients.isEmpty { losses.append(.weakerBackups("STOPS ENCRYPTING the backups")) }
        if new.changesSeconds == 0, old.changesSeconds > 0 { losses.append(.weakerBackups("ENDS point-in-time recovery")) }
        if new.retention.isShorter(than: old.retention) {
            losses.append(.weakerBackups("DELETES the backups that the shorter retention does not keep"))
        }
        return losses
    }

    package static let adviceForLostRevocations = "If anybody or any host has left, " + stepsAfterLostRevocations
    /// A routine rotation alone would pass the new CAs on to a full operator who has left.
    package static let stepsAfterLostRevocations =
        "run afterwards, in this order: "
        + [Remedy.rotateCA(role: "agent", isCompromised: true), .rotateCA(role: "peer"), .rotateCA(role: "client")].map(\.description)
        .joined(separator: "; ")

    /// The form in which a record lists the loss.
    package var key: String {
        switch self {
        case .removeMember(_, let id): "remove \(hex16(id))"
        case .quarantine(let host): "quarantine \(host)"
        case .outage: "outage"
        case .endTimeline(let token): "end \(token)"
        case .emptyCluster: "empty"
        case .revocations: "revocations"
        case .lowerTolerance(let count): "tolerance \(count)"
        case .replaceCA(let role): "replace \(role.rawValue) CA"
        case .distrustUnknownCA: "distrust unknown CA"
        case .newIdentity: "new identity"
        case .succession: "succession"
        case .presentData: "present data"
        case .allCAs: "all CAs"
        case .agentCA: "agent CA"
        case .clientCA: "client CA"
        case .backups(let host): "backups of \(host)"
        case .access(let summary): "repeat \(summary)"
        case .recentChanges: "undo"
        case .fullStore: "full store"
        case .weakerBackups(let text): text.lowercased()
        case .application(let name, _): "cut off \(name)"
        case .leaveEtcd34: "leave 3.4"
        case .inventorySettings: "former settings"
        case .bypassHosts(let hosts): "bypass \(hosts.joined(separator: " "))"
        }
    }

    package var text: String {
        switch self {
        case .removeMember(let name, let id): "REMOVES member \(name) (\(hex16(id)))"
        case .quarantine(let host): "QUARANTINES the data on \(host)"
        case .outage: "STOPS the quorum: the cluster is unavailable meanwhile"
        case .endTimeline(let token): "ENDS timeline \(token): its members are stopped and can never rejoin"
        case .emptyCluster:
            "creates a NEW, EMPTY cluster in place of one that had data. If that one still exists, these hosts get full access to it"
        case .revocations:
            "FORGETS the grants and revocations that this machine has not seen. Their certificates REACH THE DATA, and are not listed. "
                + Self.adviceForLostRevocations
        case .lowerTolerance(let count): "LOWERS the fault tolerance to \(count), below the plan that was confirmed"
        case .replaceCA(let role):
            "creates a NEW \(role.rawValue) CA, because the current one has expired, or its key is not on this machine"
                + (role == .client ? ". Clients are CUT OFF until they trust it" : "")
        case .newIdentity: "creates a CLONE with a new UID and new CAs. To replace a dead cluster instead, add: --successor"
        case .succession:
            "ENROLLS these hosts in the dead cluster's name. If it returns, it trusts them until its CAs are rotated, even if you decline "
                + "the plan that follows"
        case .presentData: "REPLACES the data of the serving cluster, with everything that was written since the restore began"
        case .allCAs:
            "ROTATES all CAs: other operators and existing kits lose access, applications will need new certificates, "
                + "and existing backups can be restored only with --accept-unsigned"
        case .agentCA:
            "SHUTS OUT other operators and existing kits. Existing backups, even pinned ones, can then be restored only with "
                + "--accept-unsigned"
        case .clientCA: "CUTS OFF all clients until they have the new CA and new certificates"
        case .backups(let host): "DISTRUSTS any backups that \(host) has signed, even pinned ones: restoring them needs --accept-unsigned"
        case .access(let summary): "REPEATS what a rollback has undone: \(summary)"
        case .recentChanges: "UNDOES changes that were applied recently. If the file is outdated, update your checkout instead"
        case .fullStore: "STOPS ALL WRITES: the store is larger than the new quota. Delete, compact and defragment first"
        case .weakerBackups(let text): text
        case .application(let name, let reason): "CUTS OFF \(name): \(reason)"
        case .leaveEtcd34: "RAISES the cluster version to 3.5: etcd 3.4 can never run this cluster again"
        case .inventorySettings(let hosts, let bytes):
            "RETURNS \(hosts.joined(separator: ", ")) to their own units, where spec.storage.quota, spec.tuning and server.d do not apply. "
                + "First repeat any later changes there: writes will fail unless --quota-backend-bytes is well above \(bytes >> 20) MiB"
        case .distrustUnknownCA: "DISTRUSTS an older client CA without waiting for its clients: their certificates stop working"
        case .bypassHosts(let hosts):
            "CONTINUES without \(hosts.joined(separator: ", ")), and discards any operation or revocation that only they know of"
        }
    }
}

/// What the operator agrees to by starting an operation.
package struct Impact: Sendable, Equatable {
    package var losses: [Loss]
    /// The lowest number of further failures that the cluster tolerates during the operation; nil if the operation does not affect it.
    package var tolerance: Int?

    package init(losses: [Loss] = [], tolerance: Int? = nil) { (self.losses, self.tolerance) = (losses, tolerance) }

    /// Of restarting one of `voters` healthy members at a time.
    package static func restarting(among voters: Int) -> Impact {
        Impact(losses: voters > 2 ? [] : [.outage], tolerance: max(0, voters - 1 - (voters / 2 + 1)))
    }

    package var text: String { losses.isEmpty ? "" : "This operation:\n" + losses.map { "  ! \($0.text)\n" }.joined() }
}
