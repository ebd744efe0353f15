// The leader sets the cluster version to the lowest version of its members. It polls them every few seconds, and immediately when its term
// begins. A downgrade lowers the version, and ends when every member runs the lower release. Every member warns of etcd peers
// that apply some entries differently than it does.

import Compatibility
import Primitives
import Protobuf
import Raft
import Replica
import StateMachine

package final class ClusterVersionMonitor {
    private static let interval: UInt64 = 4_000_000_000
    /// How long the leader of a new cluster waits for unreachable members before it sets the cluster version to the fallback, 3.0.
    private static let timeout: UInt64 = 2_000_000_000
    /// The cluster version needs one or two intervals to follow a new member.
    private static let checksBeforeWarning = 3
    private static let pause: UInt64 = 100_000_000

    private let member: Replica
    private let versions: MemberVersionFetcher
    private let downgradeInterval: UInt64
    private var isPolling = false
    private var repeatedInTerm: Term?
    /// In how many consecutive checks a release of etcd has disagreed with this member.
    private var disagreements: [ClusterVersion: Int] = [:]

    /// `downgradeInterval`: how often members are checked while the cluster is being downgraded; 0 for never.
    package init(_ member: Replica, downgradeInterval: UInt64) {
        self.member = member
        self.downgradeInterval = downgradeInterval
        versions = MemberVersionFetcher(member, report: member.warn)
        schedule(ClusterVersionMonitor.interval) { $0.poll() }
        schedule(ClusterVersionMonitor.interval) { $0.warnOfEtcdPeers() }
        if downgradeInterval > 0 { schedule(downgradeInterval) { $0.pollDowngrade() } }
    }

    private func schedule(_ interval: UInt64, _ body: @escaping (ClusterVersionMonitor) -> Void) {
        member.loop.schedule(after: interval) { [weak self] in
            guard let self, !member.isStopped else { return }
            body(self)
            schedule(interval, body)
        }
    }

    package func poll() {
        guard member.leadership.isEstablished, !isPolling else { return }
        isPolling = true
        var isUnknownToSome = false
        versions.fetch(undecided: { isUnknownToSome = true }) { [weak self] versions in
            guard let self else { return }
            isPolling = false
            guard member.leadership.isEstablished, !member.isStopped else { return }
            let downgrade = member.state.membership.downgrade
            // During a downgrade to 3.4, which etcd 3.5 lets a client enable, any version entry makes its members exit for good.
            if downgrade.isEnabled, ClusterVersion(downgrade.target)?.supportsV3MembershipRequests == false { return }
            if isUnknownToSome { repeatVersion(versions) }
            decide(versions)
        }
    }

    /// A restored Covey member has the version of its backup. A restored etcd has none, and learns it only from an entry. An older one
    /// would exit at that entry.
    private func repeatVersion(_ versions: [ClusterVersion?]) {
        guard let version = member.state.membership.version, repeatedInTerm != member.raft.term,
            versions.allSatisfy({ $0.map { $0.release >= version.release } ?? false })
        else { return }
        repeatedInTerm = member.raft.term
        member.proposeVersion(version, MembershipRequestEncoding.needed(cluster: version, members: versions) ?? .requests)
    }

    private func decide(_ versions: [ClusterVersion?]) {
        let membership = member.state.membership
        if membership.version == nil, versions.contains(nil), member.loop.now &- member.leadership.since < ClusterVersionMonitor.timeout {
            member.loop.schedule(after: ClusterVersionMonitor.pause) { [weak self] in self?.poll() }
            return
        }
        guard
            let version = ClusterVersion.decide(
                current: membership.version, members: versions,
                downgradeTarget: membership.downgrade.isEnabled ? ClusterVersion(membership.downgrade.target) : nil)
        else { return }
        if membership.version == nil {
            member.report(
                "setting up initial cluster version using \(member.compatibilityVersion.initialVersionAPI)",
                [("cluster-version", version.short)])
        }
        member.proposeVersion(version, MembershipRequestEncoding.needed(cluster: membership.version, members: versions) ?? .requests)
    }

    private func warnOfEtcdPeers() {
        let earlier = exchange(&disagreements, with: [:])
        for release in Set(member.transport?.etcdPeerVersions ?? []) {
            guard let remedy = remedy(forEtcdPeer: release) else { continue }
            disagreements[release] = earlier[release, default: 0] + 1
            guard disagreements[release] == Self.checksBeforeWarning else { continue }
            member.warn(
                "an etcd member applies some transactions differently, so its data can diverge",
                [("etcd-version", "\(release)"), ("remedy", remedy)])
        }
    }

    /// Nil if a member with this release agrees with this one.
    private func remedy(forEtcdPeer release: ClusterVersion) -> String? {
        if member.state.auth.isEnabled, !release.checksAllTxnPermissions {
            return "it checks fewer permissions; upgrade it to 3.4.44, 3.5.30, 3.6.11 or later, or finish the migration"
        }
        guard release.checksLoggedRanges, member.state.membership.version?.checksLoggedRanges == false else { return nil }
        return "let the cluster version rise to \(release.short): start all members, with --compatibility-version auto or "
            + "\(release.short), or finish the upgrade or downgrade"
    }

    private func pollDowngrade() {
        guard member.leadership.isEstablished, member.state.membership.downgrade.isEnabled else { return }
        versions.fetch { [weak self] versions in
            guard let self, member.leadership.isEstablished, !member.isStopped else { return }
            let downgrade = member.state.membership.downgrade
            guard downgrade.isEnabled, let target = ClusterVersion(downgrade.target),
                ClusterVersion.isDowngraded(to: target, members: versions)
            else { return }
            member.report("the cluster has been downgraded", [("cluster-version", downgrade.target)])
            member.proposals.add(MembershipPB.DowngradeInfoSetRequest(), .discard)
        }
    }
}

extension Replica {
    fileprivate func proposeVersion(_ version: ClusterVersion, _ form: MembershipRequestEncoding) {
        switch form {
        case .legacy: proposals.add(.normal, .discard) { V2RequestEntry.clusterVersion(requestID: $0, version).data }
        case .requests: proposals.add(MembershipPB.ClusterVersionSetRequest(ver: "\(version)"), .discard)
        }
    }
}
