// Builds the configuration from option values, whatever their source.

import API
import CLI
import Compatibility
import Primitives
import Telemetry

/// Why a configuration is refused. The text is etcd's where etcd has one.
package struct ConfigurationError: Error, Equatable, Sendable, CustomStringConvertible {
    package var description: String
    package init(_ description: String) { self.description = description }
}

extension ServerConfiguration {
    /// Builds the configuration from option values that have already been validated individually.
    package init(_ given: OptionValues) throws(ConfigurationError) {
        let values = try ServerConfiguration.withOldSpellings(given)
        func urls(_ name: String) throws(ConfigurationError) -> [MemberURL] {
            let text = values.text(name)
            if text.isEmpty { return [] }
            let all: [MemberURL]
            do throws(URLError) { all = try URLList.parse(text) } catch { throw ConfigurationError(error.description) }
            return all.enumerated().filter { !all[..<$0.offset].contains($0.element) }.map(\.element)
        }
        func list(_ name: String) -> [String] { values.text(name).split(separator: ",").map(String.init) }

        name = values.text("name")
        dataDirectoryIsDefault = values.text("data-dir").isEmpty
        dataDirectory = dataDirectoryIsDefault ? values.text("name") + ".etcd" : values.text("data-dir")
        walDirectory = values.text("wal-dir")
        walDirectIO = values.bool("wal-direct-io")
        compatibilityVersion = CompatibilityVersion(named: values.text("compatibility-version"))
        let snapshotCount = values.isSet("snapshot-count") ? values.unsigned("snapshot-count") : 0
        self.snapshotCount = snapshotCount == 0 ? (compatibilityVersion ?? .standard).snapshotCount : snapshotCount
        snapshotCatchupEntries = values.unsigned("snapshot-catchup-entries")
        heartbeatMilliseconds = values.unsigned("heartbeat-interval")
        electionMilliseconds = values.unsigned("election-timeout")
        initialElectionTickAdvance = values.bool("initial-election-tick-advance")
        listenPeerURLs = try urls("listen-peer-urls")
        listenClientURLs = try urls("listen-client-urls")
        listenClientHTTPURLs = try urls("listen-client-http-urls")
        listenMetricsURLs = try urls("listen-metrics-urls")
        quotaBackendBytes = values.integer("quota-backend-bytes")
        batchInterval = values.duration("backend-batch-interval")
        batchLimit = values.integer("backend-batch-limit")
        transactionOperationsMax = values.unsigned("max-txn-ops")
        requestBytesMax = values.unsigned("max-request-bytes")
        concurrentStreamsMax = UInt32(values.unsigned("max-concurrent-streams"))
        clientAdmissionFile = values.text("client-admission-file")
        do throws(ClientLimitRules.ParseError) { clientLimits = try ClientLimitRules(list("client-limits")) } catch {
            throw ConfigurationError("--client-limits: \(error)")
        }
        keepAlive = KeepAlive(
            minimumInterval: values.duration("grpc-keepalive-min-time"),
            interval: values.duration("grpc-keepalive-interval"), timeout: values.duration("grpc-keepalive-timeout"))
        ioThreads = values.unsigned("io-threads")
        reusePort = values.bool("socket-reuse-port")
        expectedMember = try Self.identifier("expected-member-id", values).map { MemberID($0) }
        ackWatermarkFile = values.text("ack-watermark-file")
        importsEtcdData = values.bool("import-etcd-data")
        expectedCluster = try Self.identifier("expected-cluster-id", values).map { ClusterID($0) }

        advertisePeerURLs = try urls("initial-advertise-peer-urls")
        advertiseClientURLs = try urls("advertise-client-urls")
        initialCluster = values.text("initial-cluster")
        initialClusterState = ClusterState(rawValue: values.text("initial-cluster-state")) ?? .new
        initialClusterToken = values.text("initial-cluster-token")
        strictReconfigCheck = values.bool("strict-reconfig-check")
        isReadReplica = values.bool("read-replica")
        compressesPeerEntries = values.bool("peer-compression")
        preVote = values.bool("pre-vote")
        let text = values.text("auto-compaction-mode")
        let needsNoMode = text.isEmpty && ["", "0"].contains(values.text("auto-compaction-retention"))
        guard let mode = needsNoMode ? .periodic : AutoCompaction.Mode(rawValue: text) else {
            throw ConfigurationError(
                text.isEmpty ? "undefined auto-compaction-mode" : "unknown auto-compaction-mode \(GoStrconv.quote(text))")
        }
        autoCompaction = AutoCompaction(mode: mode, retentionText: values.text("auto-compaction-retention"))
        discovery = ServerConfiguration.discovery(values, list("discovery-endpoints"))
        forceNewCluster = values.bool("force-new-cluster")
        hasConflictingV2Flags =
            values.bool("enable-v2") && values.isSet("v2-deprecation") && values.text("v2-deprecation") == "write-only"

        clientTLS = TLS(
            certFile: values.text("cert-file"), keyFile: values.text("key-file"),
            clientCertFile: values.text("client-cert-file"), clientKeyFile: values.text("client-key-file"),
            requiresClientCertificate: values.bool("client-cert-auth"), trustedCAFile: values.text("trusted-ca-file"),
            crlFile: values.text("client-crl-file"), selfSigned: values.bool("auto-tls"),
            allowedCommonNames: list("client-cert-allowed-cn"), allowedHostnames: list("client-cert-allowed-hostname"))
        peerTLS = TLS(
            certFile: values.text("peer-cert-file"), keyFile: values.text("peer-key-file"),
            clientCertFile: values.text("peer-client-cert-file"), clientKeyFile: values.text("peer-client-key-file"),
            requiresClientCertificate: values.bool("peer-client-cert-auth"),
            trustedCAFile: values.text("peer-trusted-ca-file"), crlFile: values.text("peer-crl-file"),
            selfSigned: values.bool("peer-auto-tls"), allowedCommonNames: list("peer-cert-allowed-cn"),
            allowedHostnames: list("peer-cert-allowed-hostname"),
            skipsClientSANVerification: values.bool("peer-skip-client-san-verification"))
        selfSignedValidityYears = values.unsigned("self-signed-cert-validity")
        cipherSuites = list("cipher-suites")
        tlsMinVersion = values.text("tls-min-version")
        tlsMaxVersion = values.text("tls-max-version")
        corsOrigins = list("cors")
        hostWhitelist = list("host-whitelist")
        authToken = values.text("auth-token")
        bcryptCost = Int(clamping: values.unsigned("bcrypt-cost"))
        authTokenTTLSeconds = values.unsigned("auth-token-ttl")

        extensiveMetrics = values.text("metrics") == "extensive"
        log = try ServerConfiguration.logSettings(values, list("log-outputs"))
        accessLog = try ServerConfiguration.accessLog(values, prefixes: list("access-log-prefixes"))
        traces = ServerConfiguration.traces(values)
        warningUnaryRequestDuration = values.duration("warning-unary-request-duration")
        warningApplyDuration = values.duration("warning-apply-duration")

        enableGateway = values.bool("enable-grpc-gateway")
        corruptCheckInterval = values.duration("corrupt-check-time")
        compactHashCheckInterval = values.duration("compact-hash-check-time")
        bootstrapDefragThresholdMegabytes = values.unsigned("bootstrap-defrag-threshold-megabytes")
        scrubInterval = values.duration("scrub-interval")
        watchProgressInterval = values.duration("watch-progress-notify-interval")
        downgradeCheckInterval = values.duration("downgrade-check-time")
        learnersMax = values.integer("max-learners")
        gates = try ServerConfiguration.featureGates(values)
        if initialCluster == "default=http://localhost:2380" && name != "default" {
            initialCluster = clusterFromName
        }
        if !values.isSet("initial-cluster") && (!discovery.srvDomain.isEmpty || discovery.isUsed) {
            initialCluster = ""
        }
    }

    /// Parses a member or cluster ID flag, in hexadecimal as `etcdctl member list` prints it. Nil if the flag is empty.
    private static func identifier(_ flag: String, _ values: OptionValues) throws(ConfigurationError) -> UInt64? {
        let text = values.text(flag)
        guard !text.isEmpty else { return nil }
        guard let id = UInt64(text, radix: 16), id != 0, !text.hasPrefix("+") else {
            throw ConfigurationError(
                "--\(flag) \(GoStrconv.quote(text)) is not an ID: expected up to 16 hexadecimal digits, as in `etcdctl member list`")
        }
        return id
    }

    /// `name=url` for each advertised peer URL.
    var clusterFromName: String { advertisePeerURLs.map { "\(name)=\($0)" }.joined(separator: ",") }

    private static func withOldSpellings(_ given: OptionValues) throws(ConfigurationError) -> OptionValues {
        var values = given
        for (old, new) in ServerOptions.renamed where values.isSet(old) {
            if values.isSet(new) {
                throw ConfigurationError("cannot set --\(old) and --\(new) at the same time, please use --\(new) only")
            }
            values.set(new, values[old], from: values.source(old))
        }
        return values
    }

    private static func featureGates(_ values: OptionValues) throws(ConfigurationError) -> FeatureGates {
        var gates: FeatureGates
        do throws(URLError) { gates = try FeatureGates(values.text("feature-gates")) } catch {
            throw ConfigurationError(error.description)
        }
        for gate in FeatureGates.known {
            guard let flag = gate.flag, values.isSet(flag) else { continue }
            if gates.isExplicitlySet(gate.name) {
                let wanted = "--feature-gates=\(gate.name)=\(gates[gate.name])"
                throw ConfigurationError(
                    "cannot specify both flags: --\(flag)=\(values.bool(flag)) and \(wanted) at the same time, please just use \(wanted)")
            }
            gates[gate.name] = values.bool(flag)
        }
        return gates
    }

    private static func discovery(_ values: OptionValues, _ endpoints: [String]) -> Discovery {
        Discovery(
            srvDomain: values.text("discovery-srv"), srvName: values.text("discovery-srv-name"),
            token: values.text("discovery-token"), endpoints: endpoints,
            dialTimeout: values.duration("discovery-dial-timeout"),
            requestTimeout: values.duration("discovery-request-timeout"),
            keepAliveTime: values.duration("discovery-keepalive-time"),
            keepAliveTimeout: values.duration("discovery-keepalive-timeout"),
            insecureTransport: values.bool("discovery-insecure-transport"),
            insecureSkipVerify: values.bool("discovery-insecure-skip-tls-verify"),
            certFile: values.text("discovery-cert"), keyFile: values.text("discovery-key"),
            caFile: values.text("discovery-cacert"), user: values.text("discovery-user"),
            password: values.text("discovery-password"))
    }

    private static func traces(_ values: OptionValues) -> Tracer.Settings? {
        guard values.bool("enable-distributed-tracing") else { return nil }
        var settings = Tracer.Settings()
        settings.address = values.text("distributed-tracing-address")
        settings.service = values.text("distributed-tracing-service-name")
        settings.instance = values.text("distributed-tracing-instance-id")
        settings.perMillion = Int(clamping: values.integer("distributed-tracing-sampling-rate"))
        return settings
    }

    private static func accessLog(_ values: OptionValues, prefixes: [String]) throws(ConfigurationError) -> AccessLog.Settings {
        var settings = AccessLog.Settings()
        settings.output = values.text("access-log")
        let calls = values.text("access-log-calls")
        settings.filter = AccessLog.Filter(reads: calls != "writes", writes: calls != "reads", prefixes: prefixes.map { Bytes($0.utf8) })
        settings.rotation.maxSizeMegabytes = Int(clamping: values.unsigned("access-log-max-size"))
        settings.rotation.maxBackups = Int(clamping: values.unsigned("access-log-max-files")) - 1
        guard settings.output.isEmpty else { return settings }
        for flag in ["access-log-calls", "access-log-prefixes", "access-log-max-size", "access-log-max-files"] where values.isSet(flag) {
            throw ConfigurationError("--\(flag) has no effect without --access-log; set it to a file path or systemd/journal")
        }
        return settings
    }

    private static func logSettings(
        _ values: OptionValues, _ outputs: [String]
    ) throws(ConfigurationError) -> LogSettings {
        var settings = LogSettings()
        settings.identifier = "etcd"
        settings.level = LogLevel(values.text("log-level").lowercased()) ?? .info
        if values.bool("debug") { settings.level = .debug }
        settings.format = LogFormat(rawValue: values.text("log-format")) ?? .json
        if !outputs.isEmpty { settings.outputs = Set(outputs).sorted() }
        switch values.text("logger") {
        case "zap", "": break
        case "capnslog": throw ConfigurationError("--logger=capnslog is removed in v3.5")
        case let other: throw ConfigurationError("unknown logger option \(GoStrconv.quote(other))")
        }
        if values.bool("enable-log-rotation") {
            settings.rotation = LogRotation()
            // Validate the log outputs before parsing the rotation settings, so that an error in the outputs is reported first.
            do throws(LogSettings.ValidationError) { try settings.verify() } catch {
                throw ConfigurationError(error.description)
            }
            do throws(LogRotation.ParseError) {
                settings.rotation = try LogRotation(json: values.text("log-rotation-config-json"))
            } catch { throw ConfigurationError(error.description) }
        }
        do throws(LogSettings.ValidationError) { try settings.verify() } catch { throw ConfigurationError(error.description) }
        return settings
    }
}
