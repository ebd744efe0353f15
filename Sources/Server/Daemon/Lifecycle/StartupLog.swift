// The first log line of a server, with etcd's message and field names.

import Compatibility
import Telemetry

extension ServerConfiguration {
    func logStartup(to logger: Logger) {
        logger.info(
            "starting an etcd server",
            [
                "etcd-version": .text("\((compatibilityVersion ?? .standard).release)"), "covey-version": .text(ReleaseVersion.covey),
                "go-os": "linux", "go-arch": .text(ReleaseVersion.architecture), "name": .text(name),
                "data-dir": .text(dataDirectory), "wal-dir": .text(walDirectory),
                "heartbeat-interval": .text("\(heartbeatMilliseconds)ms"),
                "election-timeout": .text("\(electionMilliseconds)ms"),
                "snapshot-count": .unsigned(snapshotCount),
                "snapshot-catchup-entries": .unsigned(snapshotCatchupEntries),
                "initial-advertise-peer-urls": .texts(advertisePeerURLs.map(\.description)),
                "listen-peer-urls": .texts(listenPeerURLs.map(\.description)),
                "advertise-client-urls": .texts(advertiseClientURLs.map(\.description)),
                "listen-client-urls": .texts(listenClientURLs.map(\.description)),
                "listen-metrics-urls": .texts(listenMetricsURLs.map(\.description)),
                "initial-cluster": .text(initialCluster),
                "initial-cluster-state": .text(initialClusterState.rawValue),
                "initial-cluster-token": .text(initialClusterToken),
                "quota-backend-bytes": .unsigned(UInt64(quotaBytes ?? 0)),
                "pre-vote": .bool(preVote),
                // Regardless of the flag, only the membership is kept of the v2 store.
                "v2-deprecation": "write-only",
                "auto-compaction-mode": .text(autoCompaction.mode.rawValue),
                "auto-compaction-retention": .text(autoCompaction.retentionText),
            ])
    }
}
