// Versions as members compare them: only major and minor count, the patch is just carried along. The text is `major.minor.patch`. A
// pre-release or build part may follow; its order does not matter here.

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

    /// The version without its patch number. Versions of clusters always have this form.
    package var release: ClusterVersion { ClusterVersion(major, minor) }

    package var description: String { "\(major).\(minor).\(patch)" }
    package var short: String { "\(major).\(minor)" }

    /// The only release to which a cluster with this version can be downgraded.
    package var oneBelow: ClusterVersion { ClusterVersion(major, minor - 1) }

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
            // A downgrade needs a request, goes down by one release, and starts only when every member is at most one release above
            // the target.
            return target == current.release.oneBelow && target == candidate.oneBelow ? target : nil
        }
        return current < candidate ? candidate : nil
    }

    /// A downgrade is complete when every member runs the target version.
    package static func isDowngraded(to target: ClusterVersion, members: [ClusterVersion?]) -> Bool {
        members.allSatisfy { $0?.release == target.release }
    }
}
