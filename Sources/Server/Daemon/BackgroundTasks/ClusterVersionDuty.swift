// The leader sets the cluster version to the lowest version of its members. It polls them every few seconds, and immediately when its term
// begins. A downgrade lowers the version, and ends when every member runs the lower release.

import Compatibility
import Primitives
import Protobuf
import Replica
import StateMachine

package final class ClusterVersionDuty {
    private static let interval: UInt64 = 4_000_000_000
    /// How long a new cluster waits for unreachable members before it sets its version. Without them the version would be the uninformative
    /// 3.0.
    private static let patience: UInt64 = 2_000_000_000
    private static let pause: UInt64 = 100_000_000

    private unowned let member: ReplicaServer
    private let versions: MemberVersions
    private let downgradeInterval: UInt64
    private var isAsking = false
    private let report: (String, [(String, String)]) -> Void

    /// `downgradeInterval`: how often members are checked while the cluster is being downgraded; 0 for never.
    package init(_ member: ReplicaServer, downgradeInterval: UInt64, report: @escaping (String, [(String, String)]) -> Void) {
        self.member = member
        self.downgradeInterval = downgradeInterval
        self.report = report
        versions = MemberVersions(member, report: report)
        schedule(ClusterVersionDuty.interval) { $0.look() }
        if downgradeInterval > 0 { schedule(downgradeInterval) { $0.lookAtDowngrade() } }
    }

    private func schedule(_ interval: UInt64, _ body: @escaping (ClusterVersionDuty) -> Void) {
        member.loop.schedule(after: interval) { [weak self] in
            guard let self, !member.isStopped else { return }
            body(self)
            schedule(interval, body)
        }
    }

    package func look() {
        guard member.leadsForSure, !isAsking else { return }
        isAsking = true
        versions.ask { [weak self] versions in
            guard let self else { return }
            isAsking = false
            if member.leadsForSure, !member.isStopped { decide(versions) }
        }
    }

    private func decide(_ versions: [ClusterVersion?]) {
        let membership = member.state.membership
        if membership.version == nil, versions.contains(nil), member.loop.now &- member.leaderSince < ClusterVersionDuty.patience {
            member.loop.schedule(after: ClusterVersionDuty.pause) { [weak self] in self?.look() }
            return
        }
        guard
            let version = ClusterVersion.decide(
                current: membership.version, members: versions,
                downgradeTarget: membership.downgrade.isEnabled ? ClusterVersion(membership.downgrade.target) : nil)
        else { return }
        if membership.version == nil {
            report(
                "setting up initial cluster version using \(member.level.initialVersionAPI)",
                [("cluster-version", version.short)])
        }
        member.propose(version, MembershipForm.needed(cluster: membership.version, members: versions) ?? .requests)
    }

    private func lookAtDowngrade() {
        guard member.leadsForSure, member.state.membership.downgrade.isEnabled else { return }
        versions.ask { [weak self] versions in
            guard let self, member.leadsForSure, !member.isStopped else { return }
            let downgrade = member.state.membership.downgrade
            guard downgrade.isEnabled, let target = ClusterVersion(downgrade.target),
                ClusterVersion.isDowngraded(to: target, members: versions)
            else { return }
            report("the cluster has been downgraded", [("cluster-version", downgrade.target)])
            member.propose(MembershipPB.DowngradeInfoSetRequest(), .nobody)
        }
    }
}

extension ReplicaServer {
    fileprivate func propose(_ version: ClusterVersion, _ form: MembershipForm) {
        switch form {
        case .legacy: propose(LegacyEntry.clusterVersion(requestID: registerID(.body { _ in }), version))
        case .requests: propose(MembershipPB.ClusterVersionSetRequest(ver: "\(version)"), .nobody)
        }
    }
}
