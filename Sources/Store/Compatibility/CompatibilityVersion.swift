// The table of differences between etcd's minor versions: what a server of each writes, reads, accepts and prints. A server's version is
// set with --compatibility-version, or follows the cluster version. Other code consults this table and never compares versions itself.
//
//     compatibility version   the version that a server reports, and the form of its responses   fixed while the server runs
//     cluster version         the lowest of all members: what the log and the store may contain  set by the leader
//
// A cluster moves up by itself once its last member has moved up. It moves down only by a downgrade
// (docs/reference/compatibility-versions.md).

package struct CompatibilityVersion: Hashable, Comparable, Sendable, CustomStringConvertible {
    /// The minor version, such as 3.6.0.
    package let version: ClusterVersion
    /// The etcd patch release that this server reports as its version: the newest one whose fixes are all included.
    package let release: ClusterVersion
    /// Whether the store records a storage version, and responses report it (etcd 3.6 and later).
    package let hasStorageVersion: Bool
    /// The API ("v2 API" or "v3 API") that the server's log output names when it sets a new cluster's first version.
    package let initialVersionAPI: String
    /// Whether a downgrade response writes the version as 3.6 instead of 3.6.0.
    package let shortensVersions: Bool
    /// Whether the JSON gateway behaves like grpc-gateway v2, whose errors and rules differ from v1's.
    package let usesGatewayV2: Bool
    /// The default of --snapshot-count: how many entries are applied between two Raft snapshots.
    package let snapshotCount: UInt64
    /// Whether the bootstrap entries of a new cluster's log omit their id field, which is zero.
    package var omitsBootstrapID: Bool { self >= .v3_7 }
    /// Whether the pairs of a keys-only range lack their lease, unless they are sorted by value.
    package var omitsLeasesFromKeysOnly: Bool { self >= .v3_7 }

    package static let v3_5 = CompatibilityVersion(
        version: ClusterVersion(3, 5), release: ClusterVersion(3, 5, 33), hasStorageVersion: false, initialVersionAPI: "v2 API",
        shortensVersions: false, hasSecondGateway: false, snapshotCount: 100_000)
    package static let v3_6 = CompatibilityVersion(
        version: ClusterVersion(3, 6), release: ClusterVersion(3, 6, 14), hasStorageVersion: true, initialVersionAPI: "v3 API",
        shortensVersions: true, hasSecondGateway: true, snapshotCount: 10_000)
    package static let v3_7 = CompatibilityVersion(
        version: ClusterVersion(3, 7), release: ClusterVersion(3, 7, 1), hasStorageVersion: true, initialVersionAPI: "v3 API",
        shortensVersions: true, hasSecondGateway: true, snapshotCount: 10_000)

    /// All compatibility versions, oldest first.
    package static let all = [v3_5, v3_6, v3_7]
    package static let newest = v3_7
    /// The default for a new cluster. Members of etcd 3.5 to 3.7 can join such a cluster, and the tools behave like those of 3.5.
    package static let standard = v3_5

    /// The lowest compatibility version that can be in a cluster with this version.
    package static func least(for cluster: ClusterVersion) -> CompatibilityVersion {
        all.first { $0.version >= cluster.release } ?? newest
    }

    /// The version of a server with `--compatibility-version auto`. It follows the cluster, but does not hold back etcd members that all
    /// run 3.7: they apply entries by the rules of 3.7 at any cluster version, and Covey only once the cluster version is 3.7.
    package static func automatic(cluster: ClusterVersion?, etcdPeers: [ClusterVersion], isDowngrading: Bool) -> CompatibilityVersion {
        if !isDowngrading, let oldest = etcdPeers.min(), oldest >= v3_7.version { return v3_7 }
        return cluster.map(least(for:)) ?? standard
    }

    /// For example `3.6`.
    package var name: String { version.short }
    package var description: String { name }

    package init?(named name: String) {
        guard let level = CompatibilityVersion.all.first(where: { $0.name == name }) else { return nil }
        self = level
    }

    package static func < (a: CompatibilityVersion, b: CompatibilityVersion) -> Bool { a.version < b.version }

    private init(
        version: ClusterVersion, release: ClusterVersion, hasStorageVersion: Bool, initialVersionAPI: String, shortensVersions: Bool,
        hasSecondGateway: Bool, snapshotCount: UInt64
    ) {
        self.version = version
        self.release = release
        self.hasStorageVersion = hasStorageVersion
        self.initialVersionAPI = initialVersionAPI
        self.shortensVersions = shortensVersions
        self.usesGatewayV2 = hasSecondGateway
        self.snapshotCount = snapshotCount
    }

    /// Formats a cluster version as the responses of this compatibility version do.
    package func formatted(_ version: ClusterVersion) -> String { shortensVersions ? version.short : "\(version)" }
}

extension ClusterVersion {
    /// Whether every member of a cluster with this version, including any that joins later, supports the v3 requests that publish member
    /// attributes and cluster versions. Older members crash on these requests, and 3.7 members crash on the v2 form.
    package var supportsV3MembershipRequests: Bool { self >= CompatibilityVersion.v3_5.version }

    /// The first release of etcd whose simple tokens end with the index before that of their entry.
    package static let firstWithPreviousIndexTokens = ClusterVersion(3, 5, 3)

    /// Whether this release of etcd checks permissions in nested transactions, and for the lease and prev_kv of a transaction's puts.
    package var checksAllTxnPermissions: Bool {
        let firstFixed = [ClusterVersion(3, 4, 44), ClusterVersion(3, 5, 30), ClusterVersion(3, 6, 11)]
        return self >= (firstFixed.first { $0.release >= release } ?? CompatibilityVersion.v3_7.version)
    }

    /// Whether the checkpoints of leases are written to the store without a feature gate.
    package var persistsLeaseCheckpoints: Bool { self >= CompatibilityVersion.v3_6.version }

    /// Whether etcd's tree of a user's permissions orders those with the same first key by their end, instead of by arrival.
    package var ordersGrantsByEnd: Bool { self >= CompatibilityVersion.v3_7.version }

    /// Whether all members of a cluster with this version validate a logged transaction's top-level ranges before applying its writes.
    package var checksLoggedRanges: Bool { self >= CompatibilityVersion.v3_7.version }

    /// Whether applying a transaction with a nested put fails during a NOSPACE alarm. Most etcd releases before 3.7 apply and acknowledge
    /// it, so refusing it in a mixed cluster would lose an acknowledged write (docs/spec/apply.md).
    package var refusesNestedPutsAtApply: Bool { self >= CompatibilityVersion.v3_7.version }

    /// The storage version that members record in their stores at this cluster version; nil before 3.6, which has none.
    package var storageVersion: ClusterVersion? { self >= CompatibilityVersion.v3_6.version ? release : nil }
}
