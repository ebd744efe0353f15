// Every key of an inventory. All listings use the order given here.

import BackupModel
import CLI
import Primitives

package enum InventorySchema {
    package static let root: [SettingDefinition] = [
        SettingDefinition(
            "apiVersion", .choice([version]), default: version, "The version of this format."),
        SettingDefinition("kind", .choice(["Cluster"]), default: "Cluster", "What the file describes."),
        SettingDefinition(
            "metadata",
            .record([
                SettingDefinition(
                    "name", .text(.name), required: true, becomes: "directory names, unit names, certificates",
                    "The cluster's name, unique among the clusters of a host."),
                SettingDefinition(
                    "uid", .text(uid), "Distinguishes this cluster from others with the same name. Covey sets it; do not change it."),
                SettingDefinition(
                    "generation", .integer(0...Int64.max), default: "0",
                    "Raise this with every change: an inventory older than the one in effect is refused. With 0, this check is off."
                ),
            ]), required: true, "The cluster's name and the inventory's generation."),
        SettingDefinition("spec", .record(spec), required: true, "The desired state of the cluster."),
    ]

    /// Settings of release 0.1 that never had an effect. They are not errors, because signed records and backups may contain them.
    static func wasRemoved(_ path: String) -> Bool {
        ["spec.server.channel", "spec.network.peerCIDRs", "spec.policy.finalize"].contains(path)
            || path.hasPrefix("spec.hosts.") && path.hasSuffix(".agentKey")
    }

    package static let version = "covey/v1"

    private static let spec: [SettingDefinition] = [
        SettingDefinition(
            "supervisor", .choice(["systemd", "processes"]), default: "systemd",
            "What runs the members: systemd on separate hosts, or the agents of `covey up` on this machine."),
        SettingDefinition(
            "instance", .integer(AgentInstance.numbers), default: "0", becomes: "the unit covey-agent@INSTANCE",
            "Clusters that share hosts need different numbers. Each step adds 100 to all default ports. It cannot be changed later."),
        SettingDefinition("server", .record(server), "The server that the members run."),
        SettingDefinition(
            "hosts", .table(key: .name, .shorthand("address", host), count: 1...64), required: true,
            "The hosts by name, in any order. `NAME: ADDRESS` is short for `NAME: {address: ADDRESS}`."),
        SettingDefinition("network", .record(network), "Default ports and listen address for all hosts."),
        SettingDefinition("storage", .record(storage), "Data directories, storage quota and disk latency limit."),
        SettingDefinition("tuning", .record(tuning), "Intervals and limits of the server."),
        SettingDefinition("limits", .record(limits), "Resource limits of the server."),
        SettingDefinition(
            "tls", .record(tls), "CAs and certificates. Clients and peers use mutual TLS unless their mode is `none`."),
        SettingDefinition("auth", .record(auth), "Authentication of clients as etcd users."),
        SettingDefinition(
            "applications", .table(key: .name, .record(Application.schema), count: 0...64),
            "The programs that use the cluster, by name. Each gets a role and a user. Deleting one ends its access."),
        SettingDefinition("log", .record(log), "Log level and format of the server."),
        SettingDefinition("backup", .record(backup), "Backups and point-in-time recovery. Each backup is verified by a test restore."),
        SettingDefinition("maintenance", .record(maintenance), "Maintenance windows and tasks."),
        SettingDefinition("policy", .record(policy), "Safety limits and automatic actions."),
        SettingDefinition(
            "ssh", .record(ssh), "How this machine reaches the hosts over SSH. What is not set here comes from ~/.ssh/config."),
        SettingDefinition(
            "hooks", .record(hooks),
            "Commands to run before and after each step of an operation, on the machine that started it."),
    ]

    private static let server: [SettingDefinition] = [
        SettingDefinition(
            "engine", .choice(["covey", "etcd"]), default: "covey", becomes: "ExecStart=",
            """
            The server that the members run: Covey's own, or upstream etcd 3.4 to 3.7 as installed on the hosts. To change it with \
            a rolling migration: `covey migrate --to`.
            """),
        SettingDefinition(
            "binary", .text(.path), follows: "/usr/bin/etcd, for engine etcd", becomes: "ExecStart=",
            "The path of the upstream etcd binary on every host."),
        SettingDefinition(
            "version", .text(versionText), follows: "the version of the artifact, or of the hosts' package",
            becomes: "a check before a release is installed",
            "The version to run. A release with another version is refused."),
        SettingDefinition(
            "accessLog", .choice(["writes", "reads", "all"]), becomes: "--access-log-calls",
            "Which requests the access log records: the client and the keys, never the values. Off if unset. See `covey who`."),
        SettingDefinition(
            "accessLogPrefixes", .text(keyPrefixes), follows: "all keys", becomes: "--access-log-prefixes",
            "Limits the access log to keys with these comma-separated prefixes."),
        SettingDefinition(
            "accessLogTo", .choice(["file", "journal"]), follows: "file: /var/log/covey/NAME/access.log", becomes: "--access-log",
            "Where the access log goes on each host. The journal drops entries above its rate limit."),
        SettingDefinition(
            "artifact",
            .record([
                SettingDefinition(
                    "file", .text(.path), follows: "the packaged binary on each host",
                    becomes: "an installed release on every host, and the symlink /etc/covey/NAME/program",
                    """
                    The release binary on the operator's machine, next to the FILE.manifest and FILE.manifest.sig from `covey \
                    release sign`. It is uploaded to the hosts and activated with a rolling restart.
                    """),
                SettingDefinition(
                    "sha256", .text(hexDigest), becomes: "a check before a release is installed",
                    "The SHA-256 that the binary must have."),
                SettingDefinition(
                    "signer", .text(.name), follows: "any of the trusted keys",
                    """
                    The name of the key that must have signed the release: one of `keys`, or a file in /etc/covey/release-keys.d on the \
                    hosts.
                    """),
                SettingDefinition(
                    "keys", .table(key: .name, .text(releaseKey), count: 0...16),
                    "Public keys whose signatures are trusted, by name, in addition to those in /etc/covey/release-keys.d on the hosts."),
                SettingDefinition(
                    "allowUnsigned", .flag, default: "false",
                    "Accept an unsigned release; every plan then warns about it. An invalid signature is still refused."),
            ]), "The release that the members run, and how it is verified."),
    ]

    private static let keyPrefixes = StringValidationRule(
        "list of prefixes", allowed: "printable characters without blanks, at most 1024", pattern: "^[!-~]{1,1024}$"
    ) { text in (1...1024).contains(text.utf8.count) && text.utf8.allSatisfy { (0x21...0x7e).contains($0) } }

    private static let host: [SettingDefinition] = [
        SettingDefinition(
            "address", .text(.address), required: true, becomes: "advertised URLs, certificate names",
            "The IP address or DNS name at which clients, operators and other hosts reach this host."),
        SettingDefinition(
            "peerAddress", .text(.address), follows: "the host's address", becomes: "--initial-advertise-peer-urls",
            "Where the other members reach this one, if they use a separate network."),
        SettingDefinition("zone", .text(.name), "The host's failure domain, such as a rack or an availability zone."),
        SettingDefinition("role", .choice(["voter", "spare"]), default: "voter", "A voting member, or a spare host that can replace one."),
        SettingDefinition("client", .integer(ports), follows: "spec.network.client", "Port for clients on this host."),
        SettingDefinition("peer", .integer(ports), follows: "spec.network.peer", "Port for peers on this host."),
        SettingDefinition(
            "metrics", .integer(ports), follows: "spec.network.metrics", "Port for metrics and health on this host."),
        SettingDefinition(
            "clientListen", .list(.text(.address), countMax: 8), follows: "spec.network.listen", becomes: "--listen-client-urls",
            "The IP addresses to listen on for clients, such as the host's own and 127.0.0.1. Set by `covey adopt`."),
        SettingDefinition(
            "peerListen", .list(.text(.address), countMax: 8), follows: "spec.network.listen", becomes: "--listen-peer-urls",
            "The IP addresses to listen on for peers. Set by `covey adopt`."),
        SettingDefinition(
            "metricsListen", .list(.text(.address), countMax: 8), becomes: "--listen-metrics-urls",
            "The IP addresses to serve metrics and health on without TLS, besides 127.0.0.1. Set by `covey adopt`."),
        SettingDefinition(
            "unit", .text(service),
            """
            For an adopted member: its existing systemd service, such as etcd.service. While the engine is etcd, the member keeps \
            that unit's settings, and Covey monitors, stops and starts it through that unit. Set by `covey adopt`.
            """),
    ]

    private static let ports: ClosedRange<Int64> = 1...65535

    private static let network: [SettingDefinition] = [
        SettingDefinition(
            "client", .integer(ports), default: "2379", becomes: "--listen-client-urls, --advertise-client-urls",
            "Port for clients."),
        SettingDefinition(
            "peer", .integer(ports), default: "2380", becomes: "--listen-peer-urls, --initial-advertise-peer-urls",
            "Port for the other members."),
        SettingDefinition(
            "metrics", .integer(ports), default: "2381", becomes: "--listen-metrics-urls",
            "Port for /metrics and /health without TLS, on the loopback address only."),
        SettingDefinition(
            "listen", .text(.address), follows: "the host's IP address, or all addresses if it has a name",
            becomes: "the address in the --listen-*-urls", "The address to listen on. Hosts behind NAT need 0.0.0.0, which includes IPv6."),
    ]

    private static let storage: [SettingDefinition] = [
        SettingDefinition(
            "dataDir", .text(.path), follows: "/var/lib/covey/NAME", becomes: "--data-dir, RequiresMountsFor=",
            "The member's data directory, which may be a mount point. Local clusters keep their data in their state directory."),
        SettingDefinition(
            "walDir", .text(.path), becomes: "--wal-dir",
            "The WAL directory, if it is on a separate disk: a directory below the mount point."),
        SettingDefinition(
            "quota", .size(16 << 20...1 << 40), default: "8GiB", becomes: "--quota-backend-bytes",
            "Database size at which writes are refused."),
        SettingDefinition(
            "maxFsyncP99", .duration(GoDuration.millisecond...GoDuration.second), default: "10ms",
            becomes: "the DISK safety check",
            "The p99 WAL fsync latency of a healthy disk. Above 2.5 times this value, the cluster is AT-RISK."
        ),
    ]

    private static let tuning: [SettingDefinition] = [
        SettingDefinition(
            "heartbeat", .duration(10 * GoDuration.millisecond...5 * GoDuration.second), default: "100ms",
            becomes: "--heartbeat-interval",
            "How often a leader sends heartbeats; about the round-trip time between members."),
        SettingDefinition(
            "election", .duration(50 * GoDuration.millisecond...50 * GoDuration.second), default: "1s",
            becomes: "--election-timeout",
            "How long followers wait for a heartbeat before they start an election; at least five heartbeats."),
        SettingDefinition(
            "autoCompaction",
            .record([
                SettingDefinition(
                    "mode", .choice(["periodic", "revision", "off"]), default: "periodic",
                    becomes: "--auto-compaction-mode",
                    "Whether old revisions are kept by age, by count, or forever."),
                SettingDefinition(
                    "retention", .text(retention), default: "1h", becomes: "--auto-compaction-retention",
                    "How much is kept: a duration for periodic, a number of revisions for revision."),
            ]), "Automatic compaction of old revisions."),
        SettingDefinition(
            "snapshotEntries", .integer(1_000...10_000_000), default: "10000", becomes: "--snapshot-count",
            "Number of applied entries between two Raft snapshots."),
        SettingDefinition(
            "preVote", .flag, default: "true", becomes: "--pre-vote", "Use Raft's pre-vote phase to avoid disruptive elections."),
        SettingDefinition(
            "requestMax", .size(64 << 10...64 << 20), default: "1536KiB", becomes: "--max-request-bytes",
            "Maximum size of a client request."),
        SettingDefinition(
            "transactionMax", .integer(1...1_000_000), default: "128", becomes: "--max-txn-ops",
            "Maximum number of operations in one transaction."),
        SettingDefinition(
            "ioThreads", .integer(1...64), becomes: "--io-threads",
            "Number of I/O threads, including the main thread. If it is left out, the server decides."),
        SettingDefinition(
            "watchProgress", .duration(100 * GoDuration.millisecond...3_600 * GoDuration.second),
            becomes: "--watch-progress-notify-interval",
            "Interval between progress notifications on idle watches. Kubernetes API servers need 5s; the default is 10m."),
        SettingDefinition(
            "corruptionCheck", .duration(0...30 * DurationText.day), default: "4h", becomes: "--corrupt-check-time",
            "How often members compare their data hashes; 0s means never."),
    ]

    private static let limits: [SettingDefinition] = [
        SettingDefinition(
            "memoryMin", .size(0...1 << 40), default: "256MiB", becomes: "MemoryMin=",
            "Memory that the kernel never takes from the server."),
        SettingDefinition("memoryMax", .size(64 << 20...1 << 42), becomes: "MemoryMax=", "Maximum memory that the server may use."),
        SettingDefinition(
            "openFiles", .integer(1_024...1_048_576), default: "65536", becomes: "LimitNOFILE=",
            "Maximum number of open files, which limits the number of connections."),
    ]

    private static func ca(_ whom: String) -> [SettingDefinition] {
        [
            SettingDefinition(
                "mode", .choice(["managed", "files", "external", "none"]), default: "managed",
                """
                How certificates are issued. `managed`: by a CA that Covey creates for this cluster. `files`: by an existing CA, \
                whose files on the operator's machine are only read. `external`: by another system, which puts certificates and keys \
                on the hosts. `none`: \(whom) use no TLS. This is for adopted etcd clusters; traffic is then unencrypted, and \
                anyone who can reach the port can connect.
                """),
            SettingDefinition(
                "certificate", .text(.path), becomes: "the CA bundle that verifies \(whom)",
                "For mode files: the CA certificate, followed by any other CAs to trust."),
            SettingDefinition(
                "directory", .text(.path),
                """
                For mode external: the directory on each host with the certificates for \(whom), their keys and the CA bundle. \
                On the operator's machine it holds client.crt, client.key and client-ca.crt.
                """),
            SettingDefinition(
                "lifetime", .duration(DurationText.day...30 * 365 * DurationText.day), default: "10y",
                "How long the CA for \(whom) is valid."),
            SettingDefinition(
                "key",
                .record([
                    SettingDefinition(
                        "file", .text(.path),
                        "For mode files: the CA's private key, on the operator's machine, readable only by its owner.")
                ]), "The CA's key."),
        ]
    }

    private static let tls: [SettingDefinition] = [
        SettingDefinition("peerCA", .record(ca("members")), "The CA for the certificates that members present to each other."),
        SettingDefinition(
            "clientCA", .record(ca("clients")),
            "The CA for client certificates, and for the server certificates that members present to clients."),
        SettingDefinition(
            "leaf",
            .record([
                SettingDefinition(
                    "lifetime", .duration(3_600 * GoDuration.second...825 * DurationText.day), default: "30d",
                    "How long a certificate is valid."),
                SettingDefinition(
                    "renewAt", .fraction(0.1...0.9), default: "0.66", "The fraction of its lifetime after which a certificate is renewed."),
                SettingDefinition(
                    "extraSANs", .table(key: .name, .list(.text(.address), countMax: 32), count: 0...64),
                    "Additional DNS names and IP addresses for server certificates, by host."),
            ]), "The certificates of members and clients."),
        SettingDefinition(
            "renewal", .choice(["hosts", "operator"]), default: "hosts", becomes: "intermediate CAs on each member's host",
            """
            Who renews certificates. `hosts`: each member's host holds intermediate CAs that are constrained to its own names, and \
            renews its own certificates. `operator`: for CAs that allow no intermediates; renew with `covey certs renew`.
            """),
        SettingDefinition(
            "minVersion", .choice(["TLS1.2", "TLS1.3"]), default: "TLS1.2", becomes: "--tls-min-version",
            "The oldest version of TLS that is accepted."),
    ]

    private static let auth: [SettingDefinition] = [
        SettingDefinition(
            "enabled", .flag, default: "false",
            "With true, `covey apply` creates the user root and enables etcd authentication. With false, authentication is left as it is.")
    ]

    private static let log: [SettingDefinition] = [
        SettingDefinition(
            "level", .choice(["debug", "info", "warn", "error"]), default: "info", becomes: "--log-level",
            "The lowest level that is logged."),
        SettingDefinition("format", .choice(["json", "console"]), default: "json", becomes: "--log-format", "The format of log lines."),
    ]

    private static let backup: [SettingDefinition] = [
        SettingDefinition(
            "targets", .table(key: .name, .shorthand("url", target), count: 0...4),
            """
            The backup locations, each under a name of your choice. Without a target no backups are taken. `NAME: URL` is short \
            for `NAME: {url: URL}`.
            """),
        SettingDefinition(
            "encryptTo", .list(.text(recipient), countMax: 16),
            """
            The age public keys to which backups are encrypted, as `age-keygen` prints them. Use at least two: backups are \
            unreadable if all private keys are lost. Without any, anyone who can read a target can read all of the cluster's data.
            """),
        SettingDefinition(
            "encryptCAsTo", .list(.text(recipient), countMax: 16),
            "The age public keys to which the CA keys in backups and recovery kits are encrypted, if not those of `encryptTo`."),
        SettingDefinition(
            "schedule", .text(schedule), default: "hourly",
            "When a full backup is taken and verified, in systemd's OnCalendar format, in UTC."),
        SettingDefinition(
            "changes", .duration(0...600 * GoDuration.second), default: "5s",
            """
            How often changes since the last full backup are uploaded, which is the maximum data loss (RPO). They enable \
            point-in-time recovery to any revision or time. With 0s, only full backups are taken.
            """),
        SettingDefinition(
            "rate", .size(1 << 20...16 << 30), default: "64MiB",
            "Rate limit, in bytes per second, for reading from a member and uploading to a target."),
        SettingDefinition(
            "retention",
            .record([
                SettingDefinition("hourly", .integer(0...10_000), default: "24", "How many hourly backups are kept."),
                SettingDefinition("daily", .integer(0...10_000), default: "14", "How many daily backups are kept."),
                SettingDefinition("monthly", .integer(0...10_000), default: "12", "How many monthly backups are kept."),
                SettingDefinition(
                    "pointInTime", .duration(0...366 * DurationText.day), default: "7d",
                    "How far back point-in-time recovery is possible."),
            ]), "Which backups are kept. The newest verified one is always kept."),
    ]

    private static let target: [SettingDefinition] = [
        SettingDefinition("url", .text(place), required: true, "A directory on the hosts, an s3:// URL or an sftp:// URL."),
        SettingDefinition(
            "endpoint", .text(webAddress), follows: "the AWS endpoint for the region",
            "For a bucket: the address of the S3-compatible store, for example https://minio.example:9000."),
        SettingDefinition("region", .text(.name), default: "us-east-1", "The region of the bucket."),
        SettingDefinition(
            "trustedCA", .text(.path), follows: "the system's CA bundle",
            "For a bucket: a CA bundle on the hosts that verifies the store's certificate."),
        SettingDefinition(
            "objectLock", .duration(0...3650 * DurationText.day), default: "0s",
            "For a bucket with S3 Object Lock: how long a backup cannot be deleted or changed, with any credentials."),
        SettingDefinition(
            "credentials", .text(.path), follows: "/etc/covey/backup/TARGET, or the systemd credential backup-TARGET of the agent",
            """
            A file on the hosts with mode 0600: the key of a bucket (aws_access_key_id = ..., aws_secret_access_key = ...), or a private \
            key for ssh.
            """),
        SettingDefinition("instanceProfile", .flag, default: "false", "For a bucket: use the credentials of the EC2 instance."),
        SettingDefinition(
            "addressing", .choice(TargetSettings.Addressing.allCases.map(\.rawValue)), default: "auto",
            "Whether the bucket is in the path or, with `virtual`, in the host name. `auto` means `virtual` only without an endpoint."),
        SettingDefinition("proxy", .text(webAddress), follows: "the variable https_proxy", "For a bucket: the HTTP proxy."),
        SettingDefinition(
            "serverSideEncryption", .choice(["AES256", "aws:kms"]), follows: "the bucket's default", "For a bucket: how the store encrypts."
        ),
        SettingDefinition("kmsKey", .text(keyName), follows: "the account's key for S3", "With `aws:kms`: the key's ID or ARN."),
    ]

    private static let maintenance: [SettingDefinition] = [
        SettingDefinition(
            "windows", .list(.text(MaintenanceWindow.rule), countMax: 32), follows: "any time",
            "When routine defragmentation may start, such as `Sun 02:00-04:00 UTC`."),
        SettingDefinition(
            "defrag", .choice(["auto", "off"]), default: "auto",
            "Defragment one member at a time when half of its store is free, and clear NOSPACE alarms if compaction suffices."),
        SettingDefinition(
            "reboot", .choice(["coordinated", "off"]), default: "coordinated",
            "Delay a host's reboot or shutdown, for up to 30 minutes, until the cluster can do without its member."),
    ]

    private static let policy: [SettingDefinition] = [
        SettingDefinition(
            "evenVoters", .flag, default: "false",
            "Allow an even number of voters, which tolerates no more failures than one voter fewer."),
        SettingDefinition(
            "minTolerance", .integer(0...3), default: "1",
            "How many voter failures the cluster must tolerate; below that it is reported as degraded. Ignored for a single voter."),
        SettingDefinition(
            "quietTime", .duration(0...600 * GoDuration.second), default: "30s",
            "How long commands wait after an unplanned leader election before they change the membership."),
        SettingDefinition(
            "leaderOffSlowDisk", .flag, default: "true",
            "Transfer leadership to a faster voter when the leader's fsync latency exceeds 2.5 times storage.maxFsyncP99."),
        SettingDefinition("leaderZone", .text(.name), "The zone to which the leadership is moved whenever it has a healthy voter."),
        SettingDefinition(
            "autoReplace", .choice(["on", "off"]), default: "off",
            "Replace a dead member with a spare, and rebuild one whose data is lost, without an operator."),
        SettingDefinition(
            "replaceAfter", .duration(5 * GoDuration.second...30 * DurationText.day), default: "10m",
            "For how long a majority must have seen a member dead before it is replaced. It should exceed the time of a reboot."),
        SettingDefinition(
            "replaceInterval", .duration(0...30 * DurationText.day), default: "1h", "The minimum time between two automatic replacements."),
    ]

    private static let ssh: [SettingDefinition] = [
        SettingDefinition("user", .text(SSHSettings.userRule), "The user to log in as: root, or one who may use sudo."),
        SettingDefinition("port", .integer(ports), "The port of the hosts' SSH servers."),
        SettingDefinition(
            "key", .text(SSHSettings.keyRule), follows: "the SSH agent's keys, and the default ones",
            "The private key, also for the jump host. A relative path starts at the inventory's directory."),
        SettingDefinition("jump", .text(SSHSettings.jumpRule), "The jump host through which SSH connects, as `USER@HOST:PORT`."),
        SettingDefinition(
            "addresses", .table(key: .name, .text(SSHSettings.destinationRule), count: 0...64), follows: "each host's address",
            "By host name, another address for SSH, or an alias from ~/.ssh/config."),
    ]

    private static let hooks: [SettingDefinition] = [
        SettingDefinition(
            "beforeStep", .list(.text(.any), countMax: 32),
            """
            A command and its arguments, run before each step. It receives the step as JSON on standard input. If it fails, the \
            step is not started.
            """
        ),
        SettingDefinition("afterStep", .list(.text(.any), countMax: 32), "Like beforeStep, but after each completed step."),
        SettingDefinition("onFailure", .list(.text(.any), countMax: 32), "Like beforeStep, but after a failed step."),
        SettingDefinition(
            "timeout", .duration(GoDuration.second...3_600 * GoDuration.second), follows: "30s",
            "How long each hook may run before it is killed."
        ),
        SettingDefinition(
            "shell", .flag, follows: "false", "Treat each hook as one command line for /bin/sh. Without this no shell is involved."),
    ]

    // MARK: Text formats

    private static let place = StringValidationRule("location", allowed: TargetSettings.allowed, pattern: "^(/|s3://|sftp://)") {
        switch TargetSettings.location($0) {
        case nil: false
        case .s3: true
        case .directory(let path): StringValidationRule.path.accepts(path)
        // ssh may substitute the user and the host into a shell command, such as a ProxyCommand.
        case .sftp(let user, let host, _, _):
            (isWord(host, punctuation: "._-") || AddressText.isIP(host)) && user.map { isWord($0, punctuation: "._-") } != false
        }
    }

    /// Whether the text has only ASCII letters, digits and this punctuation, and cannot be mistaken for an option.
    private static func isWord(_ text: String, punctuation: String) -> Bool {
        !text.isEmpty && text.utf8.first != 0x2d
            && text.utf8.allSatisfy { byte in
                switch byte {
                case 0x30...0x39, 0x41...0x5a, 0x61...0x7a: true
                default: punctuation.utf8.contains(byte)
                }
            }
    }

    private static let uid = StringValidationRule("uid", allowed: "32 lower-case hexadecimal digits", pattern: "^[0-9a-f]{32}$") { text in
        text.utf8.count == 32 && text.utf8.allSatisfy { (0x30...0x39).contains($0) || (0x61...0x66).contains($0) }
    }

    private static let versionText = StringValidationRule("version", allowed: "a version such as 3.6.4") {
        $0.utf8.count <= 100 && isWord($0, punctuation: "._+~-")
    }

    static let service = StringValidationRule(
        "service", allowed: "the name of a systemd service, such as etcd.service", pattern: #"^[A-Za-z0-9:_.@-]+\.service$"#
    ) { text in
        text.hasSuffix(".service") && (9...200).contains(text.utf8.count)
            && isWord(text, punctuation: ":_.@-")
    }

    private static let recipient = StringValidationRule(
        "public key", allowed: "age1 and 58 letters, as `age-keygen` prints it", pattern: "^age1"
    ) {
        AgeRecipientEncoding.key($0) != nil
    }

    private static let schedule = StringValidationRule(
        "schedule", allowed: "for example hourly, 02:00, Mon..Fri 01:30, or *-*-* *:00/30; in UTC"
    ) {
        (try? BackupSchedule($0)) != nil
    }

    private static let keyName = StringValidationRule("key", allowed: "a key ID or an ARN", pattern: "^[A-Za-z0-9:/_-]+$") {
        $0.utf8.count <= 300 && isWord($0, punctuation: ":/_-")
    }

    private static let webAddress = StringValidationRule("URL", allowed: "https://HOST or https://HOST:PORT", pattern: "^https?://") {
        ($0.hasPrefix("https://") || $0.hasPrefix("http://")) && $0.utf8.count <= 300 && $0.split(separator: "/").count == 2
            && isWord($0, punctuation: ":/._-[]")
    }

    private static let hexDigest = StringValidationRule("digest", allowed: "64 hexadecimal digits", pattern: "^[0-9a-f]{64}$") {
        text in
        text.utf8.count == 64 && text.utf8.allSatisfy { (0x30...0x39).contains($0) || (0x61...0x66).contains($0) }
    }

    private static let releaseKey = StringValidationRule(
        "key", allowed: "ed25519: and 32 bytes in base64, as `covey release key` prints it", pattern: "^ed25519:[A-Za-z0-9+/]{43}=$"
    ) { text in
        text.hasPrefix("ed25519:") && Base64.decode(text.dropFirst(8).utf8)?.count == 32
    }

    private static let retention = StringValidationRule(
        "retention", allowed: "a duration such as 1h, or a number of revisions"
    ) { DurationText.parse($0) != nil || Int64($0).map { $0 > 0 } == true }
}
