// Decides whether a cluster can change between the engines Covey and etcd, and whether it can change back. An etcd server starts
// only in a cluster of its own version or lower, and a cluster of Covey alone is at 3.5 or higher
// (docs/reference/compatibility-versions.md).

import Advice
import Compatibility

package struct EngineMigrationCheck: Sendable, Equatable {
    /// Why the change is impossible, and what to do first; nil when it is possible.
    package var obstacle: String?
    /// What the operator should know before deciding.
    package var notes: [String] = []
    /// The cluster cannot return to the etcd release that it runs now.
    package var isIrreversible = false

    package init(obstacle: String? = nil, notes: [String] = []) { (self.obstacle, self.notes) = (obstacle, notes) }

    /// `cluster`: the cluster version that members report. `etcdVersions`: the installed etcd version by host; empty if none works.
    /// `running`: the versions of the members that still run etcd.
    package static func toEtcd(_ cluster: String, _ etcdVersions: [String: String], beside running: [String] = [], path: String)
        -> EngineMigrationCheck
    {
        let missing = etcdVersions.filter(\.value.isEmpty).keys.sorted()
        guard missing.isEmpty else {
            return EngineMigrationCheck(
                obstacle: "\(path) on \(missing.joined(separator: ", ")) is not a working \(EtcdUpgradeCheck.known).\n"
                    + "Install it there, or set another path in spec.server.binary.")
        }
        if let obstacle = conflict(of: etcdVersions, with: running, cluster: cluster) { return EngineMigrationCheck(obstacle: obstacle) }
        guard let reported = release(cluster) else {
            return EngineMigrationCheck(
                obstacle: "the members do not report the cluster's version.\nWait until they do: \(Remedy.show(.status))")
        }
        // The version rises at any moment once the last etcd member is gone.
        let level = running.isEmpty ? max(reported, ClusterVersion(3, 5)) : reported
        let older = etcdVersions.sorted { $0.key < $1.key }.first { release($0.value).map { $0 < level } ?? true }
        guard let older else { return EngineMigrationCheck() }
        let what = "the cluster version is 3.\(level.minor), which is too new for etcd \(older.value) on \(older.key)"
        guard let wanted = release(older.value), wanted.minor >= 5 else {
            return EngineMigrationCheck(obstacle: "\(what).\nA downgrade to 3.4 is not possible: install etcd 3.5 there.")
        }
        return EngineMigrationCheck(
            obstacle:
                "\(what).\nDowngrade the cluster first, one minor version at a time: "
                + "\(Remedy.client(.enableDowngrade(version: "3.\(level.minor - 1)")))\n"
                + "The downgrade is complete when /version shows it on every member; "
                + "docs/reference/compatibility-versions.md has the steps.")
    }

    /// Why an installed etcd must not start beside those that run. One that skips a minor version can crash all of them.
    package static func conflict(of installed: [String: String], with running: [String], cluster: String) -> String? {
        for (host, next) in installed.sorted(by: { $0.key < $1.key }) where !next.isEmpty {
            for version in Set(running).sorted()
            where EtcdUpgradeCheck(from: [host: version], to: [host: next], cluster: cluster).obstacle != nil {
                return "\(host) would start etcd \(next), which cannot work with the members that run \(version).\n"
                    + "Install \(version) on all hosts. To upgrade the cluster afterwards, see docs/how-to/manage-upstream-etcd.md"
            }
        }
        return nil
    }

    package static func toCovey(_ cluster: String) -> EngineMigrationCheck {
        guard let level = release(cluster) else {
            return EngineMigrationCheck(
                obstacle: "the members do not report the cluster's version.\nWait until they do: \(Remedy.show(.status))")
        }
        let back =
            level.minor < 5
            ? "the cluster version is 3.5: you can migrate back to etcd 3.5 or later, but not to 3.4"
            : "the cluster version stays 3.\(level.minor)"
        var check = EngineMigrationCheck(notes: [back])
        check.isIrreversible = level.minor < 5
        return check
    }

    private static func release(_ text: String) -> ClusterVersion? { ClusterVersion(text).map { ClusterVersion($0.major, $0.minor) } }
}
