// Every server flag of etcd 3.4 to 3.7, and Covey's own. Names and defaults follow etcd 3.5; where releases differ, the default is the
// newest one that 3.5 accepts. Flags without effect are listed in `ServerOptions.notes`, and setting one logs a warning.

import CLI
import Compatibility
import Telemetry

package enum ServerOptions {
    package static let all: [Option] =
        member + clustering + security + auth + monitoring + logging + features + unsafeAndGeneral + proxy + legacy

    /// Flags that etcd accepts with any value and ignores.
    package static let ignored = [
        "cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force", "max-result-buffer",
        "max-retry-attempts", "peer-heartbeat-interval", "peer-election-timeout", "retry-interval", "snapshot", "v",
        "vv",
        "test.coverprofile", "test.outputdir",
    ]

    private static func urls(_ name: String, _ fallback: String, _ summary: String, group: String) -> Option {
        Option(name, default: fallback, summary, group: group) { text in
            do throws(URLError) {
                // An empty list switches off an optional listener.
                if text.isEmpty { return nil }
                _ = try URLList.parse(text)
                return nil
            } catch { return error.description }
        }
    }

    private static func one(
        of choices: [String], _ name: String, _ fallback: String, _ summary: String, group: String,
        reason: @escaping @Sendable (String) -> String = { _ in "invalid value" }
    ) -> Option {
        Option(name, default: fallback, summary, group: group, choices: choices) { text in
            choices.contains(text) ? nil : reason(text)
        }
    }

    private static let uint = Option.Kind.unsigned(bits: 64)
    private static let int = Option.Kind.integer(bits: 64)

    private static let member: [Option] = [
        Option("name", default: "default", "Name of this member, unique in its cluster.", group: "Member"),
        Option("data-dir", "Path to the data directory.", shownDefault: "${name}.etcd", group: "Member"),
        Option("wal-dir", "Path to a dedicated directory for the write-ahead log.", group: "Member"),
        Option(
            "wal-direct-io", .bool, default: "true",
            "Write the WAL with direct I/O, if the file system supports it.", group: "Member"),
        Option(
            "expected-member-id", "Refuse to start unless the data directory belongs to this member ID (hexadecimal).",
            group: "Member"),
        Option(
            "ack-watermark-file",
            "File outside the data directory that records the last term and index that this member acknowledged. If the directory "
                + "is rolled back to an older copy, the member does not vote until it has caught up.", group: "Member"),
        Option("expected-cluster-id", "Refuse to start unless the data belongs to this cluster ID (hexadecimal).", group: "Member"),
        Option(
            "import-etcd-data", .bool,
            "Import a data directory of etcd 3.4 to 3.7 and run as the same member. The original is kept in it as member.etcd.",
            group: "Member"),
        Option(
            "snapshot-count", uint, default: "100000",
            "Applied entries between Raft snapshots (10000 with --compatibility-version 3.6 or later).", group: "Member"),
        Option(
            "snapshot-catchup-entries", uint, default: "5000", "Entries kept after a snapshot so that slow followers can catch up.",
            group: "Member"),
        Option("heartbeat-interval", uint, default: "100", "Milliseconds between heartbeats.", group: "Member"),
        Option(
            "election-timeout", uint, default: "1000",
            "Milliseconds without a leader before an election; at least five heartbeats.", group: "Member"),
        Option(
            "initial-election-tick-advance", .bool, default: "true",
            "Skip most of the first election timeout at start.", group: "Member"),
        urls("listen-peer-urls", "http://localhost:2380", "URLs to listen on for other members.", group: "Member"),
        urls("listen-client-urls", "http://localhost:2379", "URLs to listen on for clients.", group: "Member"),
        urls(
            "listen-client-http-urls", "",
            "URLs to listen on for clients' HTTP requests; --listen-client-urls then serve only gRPC.", group: "Member"),
        Option("max-snapshots", uint, default: "5", "Accepted for compatibility.", group: "Member"),
        Option("max-wals", uint, default: "5", "Accepted for compatibility.", group: "Member"),
        Option(
            "quota-backend-bytes", int, default: "0",
            "Size of the store that raises the NOSPACE alarm (0: 2 GiB, negative: no limit).", group: "Member"),
        Option("backend-bbolt-freelist-type", default: "map", "Accepted for compatibility.", group: "Member"),
        Option(
            "backend-batch-interval", .duration, "Longest time between two commits of the store (0: 100ms).",
            group: "Member"),
        Option(
            "backend-batch-limit", .integer(bits: 64), default: "0",
            "Maximum number of operations in one commit of the store (0: the default).", group: "Member"),
        Option("max-txn-ops", uint, default: "128", "Maximum number of operations in a transaction.", group: "Member"),
        Option("max-request-bytes", uint, default: "1572864", "Maximum size of a client request, in bytes.", group: "Member"),
        Option(
            "max-concurrent-streams", .unsigned(bits: 32), default: "4294967295",
            "Maximum number of concurrent streams per client connection.", group: "Member"),
        Option(
            "client-limits",
            "Per-client limits by user, certificate name or address (* for any other client): 'batch requests=100 bytes=20MB "
                + "reads=2, * requests=5000' (requests and bytes per second; concurrent large reads).", group: "Member"),
        Option(
            "grpc-keepalive-min-time", .duration, default: "5s", "Shortest interval at which a client may ping.",
            group: "Member"),
        Option(
            "grpc-keepalive-interval", .duration, default: "2h", "Interval of server pings on an idle connection (0: none).",
            group: "Member"),
        Option(
            "grpc-keepalive-timeout", .duration, default: "20s",
            "How long to wait for a ping response before closing the connection (0: forever).", group: "Member"),
        Option(
            "io-threads", uint, default: "0",
            "Number of I/O threads, including the main thread. Additional threads serve TLS, HTTP/2 and small reads (0: automatic; "
                + "with four or more processors, they serve the connections beyond the first eight).", group: "Member"),
        Option("socket-reuse-port", .bool, "Set SO_REUSEPORT on listeners.", group: "Member"),
        Option("socket-reuse-address", .bool, "Accepted for compatibility: SO_REUSEADDR is always set.", group: "Member"),
        Option("raft-read-timeout", .duration, default: "5s", "Accepted for compatibility: always 5s.", group: "Member"),
        Option("raft-write-timeout", .duration, default: "5s", "Accepted for compatibility: always 5s.", group: "Member"),
        Option("memory-mlock", .bool, "Accepted for compatibility.", group: "Member"),
    ]

    private static let clustering: [Option] = [
        urls(
            "initial-advertise-peer-urls", "http://localhost:2380",
            "This member's peer URLs to advertise to the other members.", group: "Clustering"),
        urls(
            "advertise-client-urls", "http://localhost:2379", "This member's client URLs to advertise to clients.",
            group: "Clustering"),
        Option(
            "initial-cluster", default: "default=http://localhost:2380", "The members at bootstrap: name=url,name=url.",
            group: "Clustering"),
        one(
            of: ["new", "existing"], "initial-cluster-state", "new",
            "Whether this is a 'new' cluster or one that is 'existing'.", group: "Clustering"),
        Option(
            "initial-cluster-token", default: "etcd-cluster", "Token that distinguishes clusters with the same URLs.",
            group: "Clustering"),
        Option(
            "strict-reconfig-check", .bool, default: "true", "Refuse membership changes that would lose the quorum.",
            group: "Clustering"),
        Option("read-replica", .bool, "While this member is a learner, serve watches, linearizable reads and logins.", group: "Clustering"),
        Option(
            "peer-compression", .bool, default: "true", "Compress large Raft entries between Covey members.", group: "Clustering"),
        Option("pre-vote", .bool, default: "true", "Run a Raft pre-vote phase before each election.", group: "Clustering"),
        Option(
            "auto-compaction-mode", default: "periodic", "'periodic' or 'revision'.", group: "Clustering",
            choices: ["periodic", "revision"]),
        Option(
            "auto-compaction-retention", default: "0",
            "History to keep: a duration or hours (periodic), a number of revisions (revision); 0: all.",
            group: "Clustering"),
        Option("discovery-srv", "DNS domain whose SRV records name the members.", group: "Clustering"),
        Option("discovery-srv-name", "Suffix of the SRV service names.", group: "Clustering"),
        Option("discovery-token", "Token of a cluster at the discovery service (v3).", group: "Clustering"),
        Option("discovery-endpoints", "Endpoints of the discovery service (v3), comma separated.", group: "Clustering"),
        Option(
            "discovery-dial-timeout", .duration, default: "2s",
            "Timeout for connecting to the discovery service.", group: "Clustering"),
        Option(
            "discovery-request-timeout", .duration, default: "5s",
            "Timeout of a request to the discovery service.", group: "Clustering"),
        Option(
            "discovery-keepalive-time", .duration, default: "2s", "Interval of pings to the discovery service.",
            group: "Clustering"),
        Option(
            "discovery-keepalive-timeout", .duration, default: "6s", "Timeout of a ping to the discovery service.",
            group: "Clustering"),
        Option(
            "discovery-insecure-transport", .bool, default: "true", "Talk to the discovery service without TLS.",
            group: "Clustering"),
        Option(
            "discovery-insecure-skip-tls-verify", .bool, "Do not verify the discovery service's certificate.",
            group: "Clustering"),
        Option("discovery-cert", "Client certificate for the discovery service.", group: "Clustering"),
        Option("discovery-key", "Private key for --discovery-cert.", group: "Clustering"),
        Option("discovery-cacert", "CA of the discovery service.", group: "Clustering"),
        Option("discovery-user", "user[:password] for the discovery service.", group: "Clustering"),
        Option("discovery-password", "Password for the discovery service.", group: "Clustering"),
        Option("discovery", "Not supported (v2 discovery): use --discovery-token or --discovery-srv.", group: "Clustering"),
        Option("discovery-proxy", "Not supported (v2 discovery).", group: "Clustering"),
        one(
            of: ["exit", "proxy"], "discovery-fallback", "exit", "Accepted for compatibility: a failed discovery always exits.",
            group: "Clustering"),
        one(
            of: ["auto"] + CompatibilityVersion.all.map(\.name), "compatibility-version", "auto",
            "etcd compatibility version: 3.5, 3.6, 3.7, or auto to follow the cluster version, which is the lowest of all members.",
            group: "Clustering",
            reason: { "\(GoStrconv.quote($0)) is none of auto, \(CompatibilityVersion.all.map(\.name).joined(separator: ", "))" }),
        Option("enable-v2", .bool, "Accepted for compatibility.", group: "Clustering"),
        one(
            of: ["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"], "v2-deprecation",
            "not-yet", "Accepted for compatibility: there is no v2 store here.", group: "Clustering",
            reason: { "invalid value \(GoStrconv.quote($0))" }),
    ]

    private static let security: [Option] = [
        Option("cert-file", "Certificate presented to clients.", group: "Security"),
        Option("key-file", "Private key for --cert-file.", group: "Security"),
        Option("client-cert-file", "Accepted for compatibility.", group: "Security"),
        Option("client-key-file", "Accepted for compatibility.", group: "Security"),
        Option("client-cert-auth", .bool, "Require clients to present a certificate.", group: "Security"),
        Option(
            "client-admission-file",
            "While this file exists, only this host and clients with a common name listed in it are admitted.", group: "Security"),
        Option("client-crl-file", "List of revoked client certificates.", group: "Security"),
        Option(
            "client-cert-allowed-hostname", "Host names allowed in client certificates, comma separated.",
            group: "Security"),
        Option("trusted-ca-file", "CA of client certificates.", group: "Security"),
        Option("auto-tls", .bool, "Make a self-signed certificate for the client URLs.", group: "Security"),
        Option("peer-cert-file", "Certificate presented to other members.", group: "Security"),
        Option("peer-key-file", "Private key for --peer-cert-file.", group: "Security"),
        Option("peer-client-cert-file", "Certificate used to connect to other members.", group: "Security"),
        Option("peer-client-key-file", "Private key for --peer-client-cert-file.", group: "Security"),
        Option("peer-client-cert-auth", .bool, "Require other members to present a certificate.", group: "Security"),
        Option("peer-trusted-ca-file", "CA of the members' certificates.", group: "Security"),
        Option("peer-auto-tls", .bool, "Make a self-signed certificate for the peer URLs.", group: "Security"),
        Option("peer-crl-file", "List of revoked member certificates.", group: "Security"),
        Option(
            "peer-cert-allowed-cn", "Common names allowed in members' certificates, comma separated.", group: "Security"
        ),
        Option(
            "peer-cert-allowed-hostname", "Host names allowed in members' certificates, comma separated.",
            group: "Security"),
        Option(
            "peer-skip-client-san-verification", .bool, "Do not compare members' addresses with their certificates.",
            group: "Security"),
        Option(
            "self-signed-cert-validity", uint, default: "1", "Validity of --auto-tls certificates, in years.",
            group: "Security"),
        Option("cipher-suites", "TLS 1.2 cipher suites, comma separated (empty: a safe choice).", group: "Security"),
        Option(
            "tls-min-version", default: "TLS1.2", "Lowest TLS version.", group: "Security",
            choices: ["TLS1.2", "TLS1.3"]),
        Option(
            "tls-max-version", .text, "Highest TLS version (empty: the newest).", group: "Security",
            choices: ["TLS1.2", "TLS1.3"]),
        Option(
            "cors", default: "*", "Origins allowed in browsers, comma separated URLs.", group: "Security",
            check: badOrigins),
        Option("host-whitelist", default: "*", "Host names accepted in plain HTTP requests.", group: "Security"),
    ]

    private static let auth: [Option] = [
        Option(
            "auth-token", default: "simple",
            "'simple', or jwt with its options: jwt,pub-key=F,priv-key=F,sign-method=RS256,ttl=10m.", group: "Auth"),
        Option("bcrypt-cost", uint, default: "10", "Cost of hashing a password, 4 to 31.", group: "Auth"),
        Option("auth-token-ttl", uint, default: "300", "Lifetime of a simple token, in seconds.", group: "Auth"),
    ]

    private static let monitoring: [Option] = [
        Option("enable-pprof", .bool, "Accepted for compatibility.", group: "Profiling and Monitoring"),
        Option(
            "metrics", default: "basic", "'extensive' adds gRPC latency histograms.", group: "Profiling and Monitoring",
            choices: ["basic", "extensive"]),
        urls(
            "listen-metrics-urls", "", "More URLs for /metrics and the health checks.",
            group: "Profiling and Monitoring"),
        Option(
            "enable-distributed-tracing", .bool, "Send traces of calls to an OpenTelemetry collector.",
            group: "Profiling and Monitoring"),
        Option(
            "distributed-tracing-address", default: "localhost:4317", "Address of the collector (OTLP over gRPC, without TLS).",
            group: "Profiling and Monitoring"),
        Option("distributed-tracing-service-name", default: "etcd", "The service's name in traces.", group: "Profiling and Monitoring"),
        Option("distributed-tracing-instance-id", "The name of this member in traces.", group: "Profiling and Monitoring"),
        Option(
            "distributed-tracing-sampling-rate", int, default: "0",
            "Calls to sample per million. Calls that belong to a sampled trace of the client are always traced.",
            group: "Profiling and Monitoring"),
    ]

    private static let logLevels = ["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]

    private static let logging: [Option] = [
        Option("logger", default: "zap", "Logger to use; only 'zap' is supported.", group: "Logging"),
        Option(
            "log-outputs", default: "default",
            "'default', 'stdout', 'stderr', 'systemd/journal' or files, comma separated.", group: "Logging"),
        Option("log-level", default: "info", "debug, info, warn, error, dpanic, panic or fatal.", group: "Logging", choices: logLevels) {
            $0.isEmpty || logLevels.contains($0.lowercased()) ? nil : "unrecognized level: \(GoStrconv.quote($0))"
        },
        Option("log-format", default: "json", "'json' or 'console'.", group: "Logging", choices: ["json", "console"]) {
            ["", "json", "console"].contains($0) ? nil : "invalid value"
        },
        Option("enable-log-rotation", .bool, "Rotate the log file.", group: "Logging"),
        Option(
            "log-rotation-config-json",
            default: "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}",
            "Log rotation settings: maxsize in megabytes, maxage in days, maxbackups in files.", group: "Logging"),
        Option(
            "warning-unary-request-duration", .duration, default: "300ms", "Requests that take longer are logged.",
            group: "Logging"),
        Option(
            "access-log", .text,
            "Log which clients access which keys (never values) to this file or to 'systemd/journal'. Empty disables the log.",
            group: "Logging",
            check: {
                $0.isEmpty || $0.hasPrefix("/") || $0 == AccessLogWriter.journal ? nil : "want an absolute path, or systemd/journal"
            }),
        one(
            of: ["writes", "reads", "all"], "access-log-calls", "writes", "Which calls the access log records: writes, reads or all.",
            group: "Logging"),
        Option(
            "access-log-prefixes", "Key prefixes that the access log covers, comma separated (empty: all keys).", group: "Logging"),
        Option(
            "access-log-max-size", uint, default: "100", "Megabytes after which the access log starts a new file.", group: "Logging",
            check: atLeastOne),
        Option(
            "access-log-max-files", uint, default: "5", "How many files of the access log are kept, including the current one.",
            group: "Logging", check: { $0 == "1" ? "want 2 or more" : atLeastOne($0) }),
    ]

    private static let atLeastOne: @Sendable (String) -> String? = { $0.allSatisfy { $0 == "0" } ? "want 1 or more" : nil }

    private static let features: [Option] = [
        Option("enable-grpc-gateway", .bool, default: "true", "Serve the JSON gateway.", group: "Features"),
        Option(
            "corrupt-check-time", .duration, default: "0s",
            "Interval of comparing hashes with other members (0: never).", group: "Features"),
        Option(
            "compact-hash-check-time", .duration, default: "1m0s",
            "Interval of comparing hashes of compacted revisions.", group: "Features"),
        Option(
            "scrub-interval", .duration, default: "24h0m0s",
            "Period in which all checksums in the store are verified once (0: never).", group: "Features"),
        Option("compaction-batch-limit", int, default: "0", "Accepted for compatibility.", group: "Features"),
        Option("compaction-sleep-interval", .duration, "Accepted for compatibility.", group: "Features"),
        Option(
            "watch-progress-notify-interval", .duration, "Interval of progress notifications (0: 10m).",
            group: "Features"),
        Option(
            "warning-apply-duration", .duration, default: "100ms", "Requests that take longer to apply are logged.",
            group: "Features"),
        Option(
            "downgrade-check-time", .duration, default: "5s", "Interval of checking the progress of a downgrade.",
            group: "Features"),
        Option(
            "bootstrap-defrag-threshold-megabytes", uint, default: "0",
            "Defragment at start when at least this much can be freed (0: never).", group: "Features"),
        Option("max-learners", int, default: "1", "Maximum number of learners in the cluster.", group: "Features"),
        Option("feature-gates", .text, "Name=true,Name=false.", group: "Features", check: FeatureGates.validationError),
    ]

    private static let unsafeAndGeneral: [Option] = [
        Option("force-new-cluster", .bool, "Force a new one-member cluster from this member's data.", group: "Unsafe features"),
        Option("unsafe-no-fsync", .bool, "Accepted for compatibility: writes are always synced.", group: "Unsafe features"),
        Option("config-file", "Configuration file; other flags and variables are then ignored.", group: "General"),
        Option("version", .bool, "Print the version and exit.", group: "General"),
        Option(
            "check-config", .bool,
            "Only check whether a server would start with this configuration. Exit codes: 0 yes, 1 no.",
            group: "General"),
    ]

    private static let proxy: [Option] = [
        one(of: ["off", "readonly", "on"], "proxy", "off", "", group: ""),
        Option("proxy-failure-wait", uint, default: "5000"), Option("proxy-refresh-interval", uint, default: "30000"),
        Option("proxy-dial-timeout", uint, default: "1000"), Option("proxy-write-timeout", uint, default: "5000"),
        Option("proxy-read-timeout", uint, default: "0"),
    ].map(hidden)

    /// Older names, and flags that only some versions have. They are accepted but not shown.
    private static let legacy: [Option] =
        (renamed.compactMap { old, new in
            all(named: new).map { option in
                var older = option
                older.name = old
                return older
            }
        } + [
            Option("experimental-initial-corrupt-check", .bool),
            Option("experimental-set-member-localaddr", .bool),
            Option("experimental-compact-hash-check-enabled", .bool),
            Option("experimental-enable-lease-checkpoint", .bool),
            Option("experimental-enable-lease-checkpoint-persist", .bool),
            Option("experimental-txn-mode-write-with-shared-buffer", .bool, default: "true"),
            Option("experimental-stop-grpc-service-on-defrag", .bool),
            Option("experimental-enable-v2v3"), Option("next-cluster-version-compatible", .bool),
            Option("debug", .bool), Option("log-package-levels"),
            // This setting exists only in configuration files.
            Option("client-cert-allowed-cn"),
        ] + ignored.map { Option($0) }).map(hidden)

    private static func all(named name: String) -> Option? {
        (member + clustering + security + monitoring + logging + features).first { $0.name == name }
    }

    private static func hidden(_ option: Option) -> Option {
        var option = option
        option.hidden = true
        return option
    }

    /// The old and the current name of a flag. Giving both is an error.
    package static let renamed: [(old: String, new: String)] = [
        ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
        ("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type"),
        ("experimental-memory-mlock", "memory-mlock"),
        ("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
        ("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
        ("experimental-distributed-tracing-address", "distributed-tracing-address"),
        ("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
        ("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
        ("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
        ("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
        ("experimental-corrupt-check-time", "corrupt-check-time"),
        ("experimental-compact-hash-check-time", "compact-hash-check-time"),
        ("experimental-compaction-batch-limit", "compaction-batch-limit"),
        ("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
        ("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
        ("experimental-warning-apply-duration", "warning-apply-duration"),
        ("experimental-downgrade-check-time", "downgrade-check-time"),
        ("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
        ("log-output", "log-outputs"),
    ]

    /// The warnings that etcd 3.6 and later log when one of these flags is set.
    package static let deprecated = [
        "max-snapshots": "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
        "v2-deprecation":
            "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.",
    ]

    /// Flags that have no effect in Covey, or a different one, with the reason that is logged when one is set. See also
    /// `FeatureGates.notes`.
    package static let notes: [String: String] = {
        let v2 = "the v2 API is not served"
        let proxy = "the v2 proxy is not available"
        let compactions = "compactions run between requests, for a few milliseconds at a time"
        return [
            "backend-bbolt-freelist-type": "the store is LMDB, not bbolt",
            "client-cert-file": "the JSON gateway is a part of the server and needs no certificate",
            "client-key-file": "the JSON gateway is a part of the server and needs no certificate",
            "compaction-batch-limit": compactions,
            "compaction-sleep-interval": compactions,
            "debug": "use --log-level=debug",
            "discovery-fallback": "there is no v2 proxy, so the server always exits when discovery fails",
            "enable-pprof": "this is not a Go program, so there are no Go profiles; use perf(1)",
            "enable-v2": v2,
            "experimental-enable-v2v3": v2,
            "log-package-levels": "use --log-level",
            "max-snapshots": "the last five snapshot files are always kept",
            "max-wals": "only the WAL files needed by the last two snapshots or by a lagging member are kept",
            "memory-mlock": "the store is held in the page cache; set MemoryLow= in the systemd unit to keep it resident",
            "next-cluster-version-compatible": "only etcd 3.4 needs this flag",
            "proxy-dial-timeout": proxy, "proxy-failure-wait": proxy, "proxy-read-timeout": proxy, "proxy-refresh-interval": proxy,
            "proxy-write-timeout": proxy,
            "raft-read-timeout": "the read timeout of peer connections is always five seconds",
            "raft-write-timeout": "the write timeout of peer connections is always five seconds",
            "socket-reuse-address": "SO_REUSEADDR is always set on listeners",
            "unsafe-no-fsync": "writes are always synced before they are acknowledged",
            "v2-deprecation": "there is no v2 store; an etcd data directory that contains v2 keys cannot be imported",
        ]
    }()

    private static let badOrigins: @Sendable (String) -> String? = { text in
        for origin in text.split(separator: ",", omittingEmptySubsequences: false) where origin != "*" {
            do throws(URLError) { _ = try URLList.parseOne(String(origin)) } catch { return error.description }
        }
        return nil
    }
}
