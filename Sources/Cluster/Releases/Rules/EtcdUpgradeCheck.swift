// Checks an upgrade or downgrade of upstream etcd against upstream's rules: one minor version at a time, starting from a recent enough
// patch release. Earlier patch releases store a member list that the next minor version misreads: removed members reappear and voters
// become learners (see upstream's upgrade guides for 3.6 and 3.7).

import Advice
import Compatibility

package struct EtcdUpgradeCheck: Sendable, Equatable {
    /// Why the version change is not possible, and what to do first; nil if it is possible.
    package private(set) var obstacle: String?
    /// What the operator should know before the first member is touched.
    package private(set) var note: String?

    /// By minor version of 3.x: the first patch release from which an upgrade to the next minor version is safe.
    private static let patches = [5: 26, 6: 11]
    /// The oldest minor version of 3.x that etcd can lower a cluster to.
    private static let oldestDowngrade = 5
    /// The etcd versions that Covey can manage.
    private static let releases = ClusterVersion(3, 4)...ClusterVersion(3, 7)
    package static let known = "etcd \(releases.lowerBound.short) to \(releases.upperBound.short)"

    /// `3.5.1` for `etcd Version: 3.5.1`; empty for anything but a supported etcd.
    package static func version(fromVersionLine line: String) -> String {
        guard let reported = ArtifactManifest.engine(fromVersionLine: line[...]), reported.engine == "etcd",
            let version = ClusterVersion(reported.version),
            releases.contains(version.release)
        else { return "" }
        return reported.version
    }

    /// Whether this version uses flag names without `experimental-`. Up to 3.5 the prefix is required, and from 3.7 on it is rejected.
    package static func hasStableFlagNames(_ version: String) -> Bool {
        ClusterVersion(version).map { $0 >= ClusterVersion(3, 6) } ?? false
    }

    /// `running` and `wanted`: the current and the next version, by host. `cluster`: the cluster version.
    package init(from running: [String: String], to wanted: [String: String], cluster: String) {
        for (host, text) in wanted.sorted(by: { $0.key < $1.key }) {
            guard let next = ClusterVersion(text) else {
                obstacle = "the version of the etcd that \(host) would run is unknown.\nInstall a working \(Self.known) there."
                return
            }
            let level = ClusterVersion(cluster)
            guard let now = ClusterVersion(running[host] ?? "") else {
                // Any member can run the cluster's own version.
                if level?.release == next.release { continue }
                obstacle =
                    "\(host) does not report its version, so the change to etcd \(text) cannot be checked.\n"
                    + "Start its member first: \(Remedy.apply). If it hangs, restart it on its host with systemctl."
                return
            }
            if now.release == next.release { continue }
            if next < now {
                guard let level else {
                    obstacle = "the members do not report the cluster's version.\nWait until they do: \(Remedy.show(.status))"
                    return
                }
                guard level.release > next.release else { continue }
                let advice =
                    next.minor < Self.oldestDowngrade
                    ? "A downgrade to \(next.short) is not possible: stay on a release of 3.\(Self.oldestDowngrade) or later."
                    : "Downgrade the cluster first, one minor version at a time: "
                        + Remedy.client(.enableDowngrade(version: "\(level.major).\(level.minor - 1)")).description
                obstacle = "the cluster version is \(level.short), which is too new for etcd \(text) on \(host).\n\(advice)"
                return
            }
            if next.minor - now.minor > 1 {
                obstacle =
                    "\(host) runs etcd \(now), which cannot be upgraded directly to \(next.short).\nUpgrade to 3.\(now.minor + 1) first."
                return
            }
            if let patch = Self.patches[now.minor], now.patch < patch {
                obstacle =
                    "\(host) runs etcd \(now), and \(next.short) may misread its member list: removed members could reappear and "
                    + "voters become learners.\nUpgrade to 3.\(now.minor).\(patch) or later first, or migrate through Covey: "
                    + "\(Remedy.migrate(engine: "covey")), then --to etcd with \(next.short) installed."
                return
            }
            let rollback =
                now.minor < Self.oldestDowngrade
                ? "NO rollback is possible" : "a rollback requires: \(Remedy.client(.enableDowngrade(version: now.short)))"
            note = "once the last member runs \(next.short) the cluster version is \(next.short), and \(rollback)"
        }
    }
}
