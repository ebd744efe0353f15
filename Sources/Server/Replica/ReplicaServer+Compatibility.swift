// Other releases may read this member's log: peers that receive its entries, and a binary that takes over its data directory. Entries that
// they cannot read must be covered by a .snap file, and new members must receive a snapshot instead.
//
//     a legacy entry, once no 3.4 member is left    crashes a 3.7 member that finds it
//     any entry, when the cluster is downgraded     may use features that the lower release does not know

import Compatibility
import Primitives
import Raft
import StateMachine

extension ReplicaServer {
    /// The entry that the next .snap file must cover soon; 0 when there is none.
    var snapshotNeeded: LogIndex { max(snapshotNeededAt, hasNoV34Members ? legacyIndex : 0) }

    /// Whether the cluster has no 3.4 members and cannot get any.
    private var hasNoV34Members: Bool { state.membership.version?.supportsV3MembershipRequests ?? false }

    func versionChanged(to version: ClusterVersion, from former: ClusterVersion?, at index: LogIndex) {
        report(
            former == nil ? "set initial cluster version" : "updated cluster version",
            (former.map { [("from", $0.short)] } ?? []) + [(former == nil ? "cluster-version" : "to", version.short)])
        if version.storageVersion != former?.storageVersion {
            report("updated storage version", [("new-storage-version", "\(version.storageVersion ?? CompatibilityVersion.v3_5.version)")])
        }
        if let former, version < former {
            report("Cluster version downgrade detected, forcing snapshot", [])
            snapshotNeededAt = index
        }
        onVersionChanged()
    }

    /// Called at every heartbeat. Logs that the server is ready to downgrade, once the snapshot that the lower release needs is on disk.
    func noteDowngrade() {
        guard snapshotNeededAt > 0, snapshots.lastIndex >= snapshotNeededAt else { return }
        snapshotNeededAt = 0
        let downgrade = state.membership.downgrade
        guard downgrade.isEnabled else { return }
        report(
            "The server is ready to downgrade",
            [("target-version", downgrade.target), ("server-version", serverVersion)])
    }

    /// Called at every heartbeat. Drops v2 entries, which crash 3.7 members, from memory so that a leader cannot send them to a new member.
    /// Active followers already have them, so this does not force a snapshot transfer.
    func compactLegacyEntries() {
        guard legacyIndex >= raft.firstIndex, hasNoV34Members, !keepsLog, legacyIndex <= min(storedIndex, raft.appliedIndex),
            raft.peerStatus.allSatisfy({ $0.match >= legacyIndex || !$0.isRecentlyActive })
        else { return }
        raft.compact(to: legacyIndex)
    }
}

extension Entry {
    var isLegacy: Bool { kind == .normal && (data.map { V2RequestEntry.isLegacy($0.rawSpan) } ?? false) }
}
