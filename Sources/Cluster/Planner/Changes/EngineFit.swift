// Decides whether a cluster can change between the engines Covey and etcd, and whether it can change back. An etcd server starts
// only in a cluster of its own version or lower, and a cluster of Covey alone is at 3.5 or higher (docs/server/levels.md).

import Compatibility

package struct EngineFit: Sendable, Equatable {
    /// Why the change is impossible, and what to do first; nil when it is possible.
    package var obstacle: String?
    /// What the operator should know before deciding.
    package var notes: [String] = []

    package init(obstacle: String? = nil, notes: [String] = []) { (self.obstacle, self.notes) = (obstacle, notes) }

    /// `cluster`: its version, as members tell it. `programs`: by host, of the etcd that is installed there; empty texts: none that runs.
    package static func toEtcd(_ cluster: String, _ programs: [String: String], path: String) -> EngineFit {
        let missing = programs.filter(\.value.isEmpty).keys.sorted()
        guard missing.isEmpty else {
            return EngineFit(
                obstacle: "\(path) on \(missing.joined(separator: ", ")) is not a working \(EtcdStep.known).\n"
                    + "Install it there, or name another in spec.server.program.")
        }
        guard let level = release(cluster) else {
            return EngineFit(obstacle: "the members do not report the cluster's version.\nWait until they do: covey status")
        }
        let older = programs.sorted { $0.key < $1.key }.first { release($0.value).map { $0 < level } ?? true }
        guard let older else { return EngineFit() }
        let what = "the cluster is at 3.\(level.minor), and etcd \(older.value) on \(older.key) does not start in it"
        guard let wanted = release(older.value), wanted.minor >= 5 else {
            return EngineFit(obstacle: "\(what).\nNo cluster goes back to 3.4: install etcd 3.5 there.")
        }
        return EngineFit(
            obstacle: "\(what).\nBring the cluster down first, one release at a time: covey ctl downgrade enable 3.\(level.minor - 1)\n"
                + "It has come down when /version of every member says so; docs/server/levels.md has the steps.")
    }

    package static func toCovey(_ cluster: String) -> EngineFit {
        guard let level = release(cluster) else {
            return EngineFit(obstacle: "the members do not report the cluster's version.\nWait until they do: covey status")
        }
        let back =
            level.minor < 5
            ? "once the last member has changed the cluster is at 3.5: from then on the way back leads to etcd 3.5 or later, not to 3.4"
            : "the cluster stays at 3.\(level.minor), so the way back stays open: covey migrate --to etcd"
        return EngineFit(notes: [back])
    }

    private static func release(_ text: String) -> ClusterVersion? { ClusterVersion(text).map { ClusterVersion($0.major, $0.minor) } }
}
