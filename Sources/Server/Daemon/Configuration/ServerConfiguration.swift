// The server's settings: typed, complete and validated. The rest of the server never reads a flag.

import API
import CLI
import Compatibility
import Primitives
import Telemetry

package struct ServerConfiguration: Sendable {
    package enum ClusterState: String, Sendable { case new, existing }

    package struct KeepAlive: Sendable, Equatable {
        package var minimumInterval: Int64
        package var interval: Int64
        package var timeout: Int64
    }

    package struct AutoCompaction: Sendable, Equatable {
        package enum Mode: String, Sendable { case periodic, revision }
        package var mode: Mode
        /// The text as it was given; `retention()` parses it.
        package var retentionText: String
    }

    /// The certificates of one kind of listener, and its requirements for connecting peers.
    package struct TLS: Sendable, Equatable {
        package var certFile = ""
        package var keyFile = ""
        /// The certificate for outgoing connections; empty when it is the same as `certFile`.
        package var clientCertFile = ""
        package var clientKeyFile = ""
        package var requiresClientCertificate = false
        package var trustedCAFile = ""
        package var crlFile = ""
        package var selfSigned = false
        package var allowedCommonNames: [String] = []
        package var allowedHostnames: [String] = []
        package var skipsClientSANVerification = false

        package var isEmpty: Bool { certFile.isEmpty && keyFile.isEmpty }
    }

    package struct Discovery: Sendable, Equatable {
        package var srvDomain = ""
        package var srvName = ""
        package var token = ""
        package var endpoints: [String] = []
        package var dialTimeout: Int64 = 0
        package var requestTimeout: Int64 = 0
        package var keepAliveTime: Int64 = 0
        package var keepAliveTimeout: Int64 = 0
        package var insecureTransport = true
        package var insecureSkipVerify = false
        package var certFile = ""
        package var keyFile = ""
        package var caFile = ""
        package var user = ""
        package var password = ""

        package var isUsed: Bool { !token.isEmpty }
    }

    // Member
    package var name: String
    package var dataDirectory: String
    /// True when --data-dir was left out.
    package var dataDirectoryIsDefault: Bool
    package var walDirectory: String
    package var walDirectIO: Bool
    package var snapshotCount: UInt64
    package var snapshotCatchupEntries: UInt64
    package var heartbeatMilliseconds: UInt64
    package var electionMilliseconds: UInt64
    package var initialElectionTickAdvance: Bool
    package var listenPeerURLs: [MemberURL]
    package var listenClientURLs: [MemberURL]
    package var listenClientHTTPURLs: [MemberURL]
    package var listenMetricsURLs: [MemberURL]
    /// 0 for the default of 2 GiB, negative for no limit. `quotaBytes` is the effective value.
    package var quotaBackendBytes: Int64
    package var batchInterval: Int64
    package var batchLimit: Int64
    package var transactionOperationsMax: UInt64
    package var requestBytesMax: UInt64
    package var concurrentStreamsMax: UInt32
    /// While this file exists, only the clients it lists are admitted. An empty path admits all clients.
    package var clientAdmissionFile: String
    package var clientLimits: ClientLimitRules
    package var keepAlive: KeepAlive
    /// The number of I/O threads; 0 chooses by the number of processors.
    package var ioThreads: UInt64
    package var reusePort: Bool
    /// The member ID that the data directory must have. If nil, `DataOwnershipCheck` compares names and peer URLs instead.
    package var expectedMember: MemberID?
    package var expectedCluster: ClusterID?
    /// The path of the ack watermark file, outside the data directory; empty for none.
    package var ackWatermarkFile: String
    /// Whether to convert the data of an etcd server.
    package var importsEtcdData: Bool

    // Cluster
    package var advertisePeerURLs: [MemberURL]
    package var advertiseClientURLs: [MemberURL]
    package var initialCluster: String
    package var initialClusterState: ClusterState
    package var initialClusterToken: String
    package var strictReconfigCheck: Bool
    package var preVote: Bool
    package var compressesPeerEntries: Bool
    package var isReadReplica: Bool
    package var autoCompaction: AutoCompaction
    package var discovery: Discovery
    package var forceNewCluster: Bool
    /// The etcd compatibility version; nil to follow the cluster version.
    package var compatibilityVersion: CompatibilityVersion?
    /// Whether --enable-v2 was given together with --v2-deprecation=write-only.
    package var hasConflictingV2Flags = false

    // Security
    package var clientTLS: TLS
    package var peerTLS: TLS
    package var selfSignedValidityYears: UInt64
    package var cipherSuites: [String]
    package var tlsMinVersion: String
    package var tlsMaxVersion: String
    package var corsOrigins: [String]
    package var hostWhitelist: [String]
    package var authToken: String
    package var bcryptCost: Int
    package var authTokenTTLSeconds: UInt64

    // Observability
    package var extensiveMetrics: Bool
    package var log: LogSettings
    package var accessLog: AccessLog.Settings
    /// Nil: calls are not traced.
    package var traces: Tracer.Settings?
    package var warningUnaryRequestDuration: Int64
    package var warningApplyDuration: Int64

    // Features
    package var enableGateway: Bool
    package var corruptCheckInterval: Int64
    package var compactHashCheckInterval: Int64
    package var bootstrapDefragThresholdMegabytes: UInt64
    package var scrubInterval: Int64
    package var watchProgressInterval: Int64
    package var downgradeCheckInterval: Int64
    package var learnersMax: Int64
    package var gates: FeatureGates

    package static let defaultQuotaBytes: Int64 = 2 * 1024 * 1024 * 1024

    /// Nil when there is no limit.
    package var quotaBytes: Int64? {
        quotaBackendBytes < 0 ? nil : quotaBackendBytes == 0 ? ServerConfiguration.defaultQuotaBytes : quotaBackendBytes
    }

    /// How long a client's request may take: two election timeouts and five seconds.
    package var requestTimeout: Int64 {
        5 * GoDuration.second + 2 * Int64(electionMilliseconds) * GoDuration.millisecond
    }

    package var electionTicks: Int { Int(electionMilliseconds / heartbeatMilliseconds) }
}
