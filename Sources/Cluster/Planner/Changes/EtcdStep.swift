// From one release of upstream's etcd to another: what upstream allows, and what follows. There is one release at a time, from a late
// enough patch of the one before. Earlier patches keep a list of members that the next release reads differently: members that were
// removed come back, and voters become learners again (upstream's guides for upgrading to 3.6 and 3.7).

import Compatibility

package struct EtcdStep: Sendable, Equatable {
    /// Why a member cannot get its program, and what to do first; nil when all can.
    package private(set) var obstacle: String?
    /// What the operator should know before the first member is touched.
    package private(set) var note: String?

    /// The first patch of each release of 3.x that the next one may follow.
    private static let patches = [5: 26, 6: 11]
    /// Those that Covey runs.
    private static let releases = ClusterVersion(3, 4)...ClusterVersion(3, 7)
    package static let known = "etcd \(releases.lowerBound.short) to \(releases.upperBound.short)"

    /// `3.5.1` for `etcd Version: 3.5.1`; empty for every other program.
    package static func version(saying line: String) -> String {
        guard let said = ArtifactManifest.engine(saying: line[...]), said.engine == "etcd", let version = ClusterVersion(said.version),
            releases.contains(version.release)
        else { return "" }
        return said.version
    }

    /// Until 3.5 the newer settings begin with `experimental-`, and from 3.7 on those names are gone.
    package static func hasSettledNames(_ version: String) -> Bool { ClusterVersion(version).map { $0 >= ClusterVersion(3, 6) } ?? false }

    /// Versions by host: of the server that runs, and of the one that is started next. `cluster`: the cluster's.
    package init(from running: [String: String], to wanted: [String: String], cluster: String) {
        for (host, text) in wanted.sorted(by: { $0.key < $1.key }) {
            // A member that does not answer is started with what there is.
            guard let now = ClusterVersion(running[host] ?? ""), let next = ClusterVersion(text), now.release != next.release else {
                continue
            }
            if next < now {
                guard let level = ClusterVersion(cluster), level.release > next.release else { continue }
                obstacle =
                    "the cluster is at \(level.short), and etcd \(text) on \(host) does not start in it.\nBring the cluster down "
                    + "first, one release at a time: covey ctl downgrade enable \(level.major).\(level.minor - 1)"
                return
            }
            if next.minor > now.minor + 1 {
                obstacle = "\(host) runs etcd \(now), and \(next.short) does not follow it.\nUpgrade to 3.\(now.minor + 1) first."
                return
            }
            if let patch = Self.patches[now.minor], now.patch < patch {
                obstacle =
                    "\(host) runs etcd \(now), and \(next.short) may misread its list of members: removed ones would come back, and "
                    + "voters be learners.\nUpgrade to 3.\(now.minor).\(patch) or later first, or go by way of Covey: covey migrate "
                    + "--to covey, then --to etcd with \(next.short) installed."
                return
            }
            note =
                "once the last member runs \(next.short) the cluster is at \(next.short), and no member goes back without: "
                + "covey ctl downgrade enable \(now.short)"
        }
    }
}
