// An etcd version, written `major.minor.patch`. Cluster decisions use only major and minor (`release`). A pre-release or build suffix is
// accepted when parsing, and ignored.

package struct ClusterVersion: Hashable, Comparable, Sendable, CustomStringConvertible {
    package var major: Int
    package var minor: Int
    package var patch: Int

    package init(_ major: Int, _ minor: Int, _ patch: Int = 0) {
        self.major = major
        self.minor = minor
        self.patch = patch
    }

    /// Nil unless the text begins with three numbers, which may be followed by "-" or "+" and more.
    package init?(_ text: String) {
        let core = text.prefix { $0 != "-" && $0 != "+" }
        let parts = core.split(separator: ".", omittingEmptySubsequences: false).map { part -> Int? in
            part.utf8.allSatisfy { (0x30...0x39).contains($0) } ? Int(part) : nil
        }
        guard parts.count == 3, let major = parts[0], let minor = parts[1], let patch = parts[2] else { return nil }
        self.init(major, minor, patch)
    }

    package static func < (a: ClusterVersion, b: ClusterVersion) -> Bool {
        (a.major, a.minor, a.patch) < (b.major, b.minor, b.patch)
    }

    /// This version with its patch number set to 0. A cluster's version always has this form.
    package var release: ClusterVersion { ClusterVersion(major, minor) }

    package var description: String { "\(major).\(minor).\(patch)" }
    package var short: String { "\(major).\(minor)" }

    /// The only release to which a cluster with this version can be downgraded.
    package var previousMinor: ClusterVersion { ClusterVersion(major, minor - 1) }

    /// The cluster version that the leader should set; nil to leave it unchanged. `members`: the server version of each member, nil for
    /// those that did not respond.
    package static func decide(
        current: ClusterVersion?, members: [ClusterVersion?], downgradeTarget: ClusterVersion?
    ) -> ClusterVersion? {
        var lowest: ClusterVersion?
        for version in members {
            guard let version else {
                lowest = nil
                break
            }
            lowest = min(lowest ?? version, version)
        }
        let candidate = lowest?.release
        guard let current else { return candidate ?? ClusterVersion(3, 0) }
        guard let candidate else { return nil }
        if let target = downgradeTarget?.release {
            // A requested downgrade takes effect only if the target is one minor version below both the cluster version and the oldest
            // member's version.
            return target == current.release.previousMinor && target == candidate.previousMinor ? target : nil
        }
        return current < candidate ? candidate : nil
    }

    /// A downgrade is complete when every member runs the target version.
    package static func isDowngraded(to target: ClusterVersion, members: [ClusterVersion?]) -> Bool {
        members.allSatisfy { $0?.release == target.release }
    }
}
