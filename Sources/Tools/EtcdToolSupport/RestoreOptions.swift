// The flags that `snapshot restore` has in both etcdctl and etcdutl.

import CLI

package enum RestoreOptions {
    package static let shared: [Option] = [
        Option(
            "initial-cluster", default: "default=http://localhost:2380",
            "Initial cluster configuration for restore bootstrap"),
        Option(
            "initial-cluster-token", default: "etcd-cluster",
            "Initial cluster token for the etcd cluster during restore bootstrap"),
        Option(
            "initial-advertise-peer-urls", default: "http://localhost:2380",
            "List of this member's peer URLs to advertise to the rest of the cluster"),
        Option("name", default: "default", "Human-readable name for this member"),
        Option(
            "skip-hash-check", .bool,
            "Ignore snapshot integrity hash value (required if copied from data directory)"),
    ]
}
