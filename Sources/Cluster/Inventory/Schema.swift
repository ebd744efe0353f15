// Every key of an inventory. The canonical form and all listings use the order given here.

import BackupModel
import CLI
import Primitives

package enum Schema {
    package static let root: [Setting] = [
        Setting(
            "apiVersion", .choice([version]), default: version, "The version of this format."),
        Setting("kind", .choice(["Cluster"]), default: "Cluster", "What the file describes."),
        Setting(
            "metadata",
            .record([
                Setting(
                    "name", .text(.name), required: true, becomes: "folders, units, certificates",
                    "The cluster's name, unique among the clusters of a host."),
                Setting(
                    "generation", .integer(0...Int64.max), default: "0",
                    "A number that only grows: an inventory older than the one in effect is refused. With 0 the ledger counts."
                ),
            ]), required: true, "Which cluster this is."),
        Setting("spec", .record(spec), required: true, "What the cluster should be."),
    ]

    package static let version = "covey/v1"

    private static let spec: [Setting] = [
        Setting(
            "supervisor", .choice(["systemd", "processes"]), default: "systemd",
            "Who runs the members: systemd on hosts of their own, or `covey up` as processes on this one."),
        Setting("server", .record(server), "The program that runs."),
        Setting(
            "hosts", .table(key: .name, .short("address", host), count: 1...64), required: true,
            "The hosts by name; their order has no meaning. A value that is only an address is short for the group."),
        Setting("network", .record(network), "Ports and addresses, for every host without its own."),
        Setting("storage", .record(storage), "Where data is kept, and how much."),
        Setting("tuning", .record(tuning), "Intervals and limits of the server."),
        Setting("limits", .record(limits), "How much of the machine the server may use."),
        Setting(
            "tls", .record(tls), "Certificates. There is TLS in both directions, for clients and for peers, unless a mode says `none`."),
        Setting("log", .record(log), "What the server logs."),
        Setting("backup", .record(backup), "Backups, each verified by a trial restore."),
        Setting("maintenance", .record(maintenance), pending: true, "When expensive work may be done."),
        Setting("policy", .record(policy), "What may happen without a question."),
        Setting(
            "hooks", .record(hooks),
            "Programs to run before and after the steps of an operation, on the machine where its command was typed."),
    ]

    private static let server: [Setting] = [
        Setting(
            "engine", .choice(["covey", "etcd"]), default: "covey", becomes: "ExecStart=",
            """
            The server that the members run: the bundled one, or upstream etcd 3.4 to 3.7 as installed on the hosts. To change it member \
            by member: `covey migrate --to`.
            """),
        Setting(
            "program", .text(.path), follows: "/usr/bin/etcd, for engine etcd", becomes: "ExecStart=",
            "Where upstream's program is, on every host."),
        Setting(
            "version", .text(.any), follows: "what the artifact, or the package on the hosts, is",
            becomes: "a condition of every version slot that is installed",
            "The version to run. A program of another version is refused."),
        Setting(
            "channel", .choice(["stable", "testing"]), default: "stable", pending: true, "Where new versions come from."
        ),
        // Without defaults, so that inventories that do not name them keep their digest.
        Setting(
            "accessLog", .choice(["writes", "reads", "all"]), becomes: "--access-log-calls",
            "Record who asked for which keys, never their values: which calls. Without it nothing is recorded. See: covey who."),
        Setting(
            "accessLogPrefixes", .text(keyPrefixes), follows: "all keys", becomes: "--access-log-prefixes",
            "Prefixes of the keys the access log is about, comma separated."),
        Setting(
            "accessLogTo", .choice(["file", "journal"]), follows: "file: /var/log/covey/NAME/access.log", becomes: "--access-log",
            "Where the access log goes on each host. The journal drops what comes too fast for it."),
        Setting(
            "artifact",
            .record([
                Setting(
                    "file", .text(.path), follows: "the program of the package on each host",
                    becomes: "a version slot on every host, and /etc/covey/NAME/program",
                    """
                    The program to run, on the operator's machine, next to the FILE.manifest and FILE.manifest.sig that `covey artifact \
                    sign` makes. It is sent to the hosts, and the members are restarted with it one by one.
                    """),
                Setting(
                    "sha256", .text(hexDigest), becomes: "a condition of every version slot that is installed",
                    "The digest that the program must have."),
                Setting(
                    "signer", .text(.name), follows: "any of the trusted keys",
                    """
                    The name of the key that must have signed the program: one of `keys`, or a file in /etc/covey/release-keys.d on the \
                    hosts.
                    """),
                Setting(
                    "keys", .table(key: .name, .text(releaseKey), count: 0...16),
                    "Public keys whose signatures are trusted, by name, in addition to those in /etc/covey/release-keys.d on the hosts."),
                Setting(
                    "allowUnsigned", .flag, default: "false",
                    "Accept an unsigned program; every plan then says so. If there is a signature, it must be valid in any case."),
            ]), "The program that the members run, and the proof that it is the intended one."),
    ]

    private static let keyPrefixes = TextRule(
        "list of prefixes", allowed: "printable characters without blanks, at most 1024", pattern: "^[!-~]{1,1024}$"
    ) { text in (1...1024).contains(text.utf8.count) && text.utf8.allSatisfy { (0x21...0x7e).contains($0) } }

    private static let host: [Setting] = [
        Setting(
            "address", .text(.address), required: true, becomes: "advertised URLs, certificate names",
            "Where clients and peers reach this host."),
        Setting("zone", .text(.name), "The rack, room or provider's zone whose hosts fail together."),
        Setting("role", .choice(["voter", "spare"]), default: "voter", "A member that votes, or a host kept ready."),
        Setting("client", .integer(ports), follows: "spec.network.client", "Port for clients on this host."),
        Setting("peer", .integer(ports), follows: "spec.network.peer", "Port for peers on this host."),
        Setting(
            "metrics", .integer(ports), follows: "spec.network.metrics", "Port for metrics and health on this host."),
        Setting(
            "unit", .text(service),
            """
            Of a member that somebody else has set up: the service that runs it on this host, such as etcd.service. It keeps that unit's \
            settings as long as the engine is etcd; Covey watches, stops and starts it by that unit. `covey adopt` writes this.
            """),
        Setting("agentKey", .text(agentKey), pending: true, "Public key of the host's agent."),
    ]

    private static let ports: ClosedRange<Int64> = 1...65535

    private static let network: [Setting] = [
        Setting(
            "client", .integer(ports), default: "2379", becomes: "--listen-client-urls, --advertise-client-urls",
            "Port for clients."),
        Setting(
            "peer", .integer(ports), default: "2380", becomes: "--listen-peer-urls, --initial-advertise-peer-urls",
            "Port for the other members."),
        Setting(
            "metrics", .integer(ports), default: "2381", becomes: "--listen-metrics-urls",
            "Port for /metrics and /health without TLS, on the loopback address only."),
        Setting(
            "listen", .text(.address), follows: "the host's address", becomes: "the address in the --listen-*-urls",
            "Address to listen on when it is not the host's own, for example 0.0.0.0 behind address translation."),
        Setting("peerCIDRs", .list(.text(.cidr), countMax: 64), pending: true, "Networks peers may come from."),
    ]

    private static let storage: [Setting] = [
        Setting(
            "dataDir", .text(.path), follows: "/var/lib/covey/NAME", becomes: "--data-dir, RequiresMountsFor=",
            "Folder of a member's data. Local clusters keep it in their state folder."),
        Setting(
            "walDir", .text(.path), becomes: "--wal-dir", "Folder of the write-ahead log, if it is on a separate disk."),
        Setting(
            "quota", .size(16 << 20...1 << 40), default: "8GiB", becomes: "--quota-backend-bytes",
            "Size of the store at which writes are refused."),
        Setting(
            "maxFsyncP99", .duration(GoDuration.millisecond...GoDuration.second), default: "10ms",
            becomes: "the gate DISK",
            "The slowest log sync of a healthy disk. Members are not changed while a disk is two and a half times as slow."
        ),
    ]

    private static let tuning: [Setting] = [
        Setting(
            "heartbeat", .duration(10 * GoDuration.millisecond...5 * GoDuration.second), default: "100ms",
            becomes: "--heartbeat-interval",
            "How often a leader sends heartbeats; about the round-trip time between members."),
        Setting(
            "election", .duration(50 * GoDuration.millisecond...50 * GoDuration.second), default: "1s",
            becomes: "--election-timeout",
            "How long the leader must be silent before another one is elected; at least five heartbeats."),
        Setting(
            "autoCompaction",
            .record([
                Setting(
                    "mode", .choice(["periodic", "revision", "off"]), default: "periodic",
                    becomes: "--auto-compaction-mode",
                    "Whether old revisions are kept by age, by number, or for ever."),
                Setting(
                    "retention", .text(retention), default: "1h", becomes: "--auto-compaction-retention",
                    "How much is kept: a duration for periodic, a number of revisions for revision."),
            ]), "Which old revisions are kept."),
        Setting(
            "snapshotEntries", .integer(1_000...10_000_000), default: "10000", becomes: "--snapshot-count",
            "Number of applied entries between two snapshots of raft."),
        Setting("preVote", .flag, default: "true", becomes: "--pre-vote", "Ask the other members before starting an election."),
        Setting(
            "requestMax", .size(64 << 10...64 << 20), default: "1536KiB", becomes: "--max-request-bytes",
            "Largest request of a client."),
        Setting(
            "transactionMax", .integer(1...10_000), default: "128", becomes: "--max-txn-ops",
            "Most operations in one transaction."),
        Setting(
            "ioThreads", .integer(1...64), becomes: "--io-threads",
            "Number of I/O threads, including the main thread. If it is left out, the server decides."),
        Setting(
            "watchProgress", .duration(100 * GoDuration.millisecond...3_600 * GoDuration.second),
            becomes: "--watch-progress-notify-interval",
            "How often watches that ask for it are told that nothing has changed. Kubernetes' API servers need 5s; the default is 10m."),
        Setting(
            "corruptionCheck", .duration(0...30 * DurationText.day), default: "4h", becomes: "--corrupt-check-time",
            "How often members compare their data; 0s means never."),
    ]

    private static let limits: [Setting] = [
        Setting(
            "memoryMin", .size(0...1 << 40), default: "256MiB", becomes: "MemoryMin=",
            "Memory that the kernel never takes from the server."),
        Setting("memoryMax", .size(64 << 20...1 << 42), becomes: "MemoryMax=", "The most memory the server may use."),
        Setting(
            "openFiles", .integer(1_024...1_048_576), default: "65536", becomes: "LimitNOFILE=",
            "The most open files, which limits the number of connections."),
    ]

    private static func authority(_ whom: String) -> [Setting] {
        [
            Setting(
                "mode", .choice(["managed", "files", "leaves", "none"]), default: "managed",
                """
                Who issues the certificates. `managed`: an authority that Covey makes and keeps for this cluster. `files`: an existing \
                authority, whose files on the operator's machine are only read. `leaves`: somebody else, who puts certificates and keys \
                on the hosts. `none`: nobody, because \(whom) speak without TLS. This is for clusters of etcd that were set up so; \
                everything can then be read on the way, and whoever reaches the port is let in.
                """),
            Setting(
                "certificate", .text(.path), becomes: "the bundle \(whom) are checked by",
                "For mode files: the authority's certificate, followed by others that should be trusted."),
            Setting(
                "folder", .text(.path),
                """
                For mode leaves: the folder on each host with the certificates for \(whom), their keys and the bundle that they are \
                checked with; on the operator's machine it holds client.crt, client.key and client-ca.crt.
                """),
            Setting(
                "lifetime", .duration(DurationText.day...30 * 365 * DurationText.day), default: "10y",
                "How long the authority for \(whom) is valid."),
            Setting(
                "key",
                .record([
                    Setting(
                        "file", .text(.path),
                        "For mode files: the authority's key, on the operator's machine, readable only by its owner."),
                    Setting(
                        "holders", .list(.text(.name), countMax: 7), becomes: "an issuing authority in the agent's folder",
                        """
                        Hosts whose agents issue certificates for the others, so that certificates are renewed automatically. Each \
                        holder makes a key of its own; the authority's key stays with the operator. Without holders, renew with: covey \
                        certs renew.
                        """),
                ]), "Who may issue certificates in the authority's name."),
        ]
    }

    private static let tls: [Setting] = [
        Setting("peerCA", .record(authority("members")), "The authority for the certificates that members show each other."),
        Setting(
            "clientCA", .record(authority("clients")),
            "The authority for the certificates of clients, and for those that members show to clients."),
        Setting(
            "leaf",
            .record([
                Setting(
                    "lifetime", .duration(3_600 * GoDuration.second...825 * DurationText.day), default: "30d",
                    "How long a certificate is valid."),
                Setting(
                    "renewAt", .fraction(0.1...0.9), default: "0.66", "The part of its lifetime after which a certificate is renewed."),
                Setting(
                    "extraSANs", .table(key: .name, .list(.text(.address), countMax: 32), count: 0...64),
                    "More names and addresses that clients may use, by host."),
            ]), "The certificates of members and clients."),
        Setting(
            "minVersion", .choice(["TLS1.2", "TLS1.3"]), default: "TLS1.2", becomes: "--tls-min-version",
            "The oldest version of TLS that is accepted."),
    ]

    private static let log: [Setting] = [
        Setting(
            "level", .choice(["debug", "info", "warn", "error"]), default: "info", becomes: "--log-level",
            "The lowest level that is logged."),
        Setting("format", .choice(["json", "console"]), default: "json", becomes: "--log-format", "The format of log lines."),
    ]

    private static let backup: [Setting] = [
        Setting(
            "targets", .table(key: .name, .short("url", target), count: 0...4),
            """
            Where backups are stored, each place under a name of your choice. Without a target no backups are taken. A value that is \
            only a place is short for the group.
            """),
        Setting(
            "encryptTo", .list(.text(recipient), countMax: 16),
            """
            Public keys of the people who can open backups, as `age-keygen` prints them. Use two or more, because a backup is lost when \
            all keys are lost. Without any, everybody who can read a target can read everything in the cluster.
            """),
        Setting(
            "schedule", .text(schedule), default: "hourly",
            "When a full backup is taken and proven, in the notation of systemd's OnCalendar, in UTC."),
        Setting(
            "changes", .duration(0...600 * GoDuration.second), default: "5s",
            """
            How often changes since the last full backup are sent to the targets; this is the most that can be lost. With them, any \
            revision and any moment can be restored. With 0s no changes are sent, and everything after the last full backup is lost with \
            the cluster.
            """),
        Setting(
            "rate", .size(1 << 20...16 << 30), default: "64MiB",
            "The most bytes per second that are read from a member and sent to a target."),
        Setting(
            "retention",
            .record([
                Setting("hourly", .integer(0...10_000), default: "24", "For how many hours one backup each is kept."),
                Setting("daily", .integer(0...10_000), default: "14", "For how many days one backup each is kept."),
                Setting("monthly", .integer(0...10_000), default: "12", "For how many months one backup each is kept."),
                Setting(
                    "anyMoment", .duration(0...366 * DurationText.day), default: "7d",
                    "How far back any moment can be restored, and not only those of full backups."),
            ]), "Which backups are kept. The newest verified one is always kept."),
    ]

    private static let target: [Setting] = [
        Setting("url", .text(place), required: true, "A folder on the hosts, a bucket, or a folder reached over ssh."),
        Setting(
            "endpoint", .text(webAddress), follows: "Amazon's for the region",
            "For a bucket: the address of the S3-compatible store, for example https://minio.example:9000."),
        Setting("region", .text(.name), default: "us-east-1", "The region of the bucket."),
        Setting(
            "trustedCA", .text(.path), follows: "the hosts' own",
            "For a bucket: a file on the hosts with the authorities that the store's certificate is checked against."),
        Setting(
            "objectLock", .duration(0...3650 * DurationText.day), default: "0s",
            "For a bucket made with object lock: how long nobody can remove or change a backup, whatever key they have."),
        Setting(
            "credentials", .text(.path), follows: "/etc/covey/backup/TARGET, or the systemd credential backup-TARGET of the agent",
            """
            A file on the hosts with mode 0600: the key of a bucket (aws_access_key_id = ..., aws_secret_access_key = ...), or a private \
            key for ssh.
            """),
    ]

    private static let maintenance: [Setting] = [
        Setting("windows", .list(.text(.any), countMax: 32), pending: true, "`Sun 02:00-04:00 UTC`."),
        Setting("defrag", .choice(["auto", "off"]), default: "auto", pending: true, "Return free space to the disk."),
        Setting(
            "reboot", .choice(["coordinated", "off"]), default: "coordinated", pending: true, "One host at a time."),
    ]

    private static let policy: [Setting] = [
        Setting(
            "evenVoters", .flag, default: "false",
            "Allow an even number of voters, which tolerates no more failures than one voter fewer."),
        Setting(
            "minTolerance", .integer(0...3), default: "1",
            "How many voters must be able to fail; with less tolerance the cluster is called degraded. A single voter has none to lose."),
        Setting(
            "quietTime", .duration(0...600 * GoDuration.second), default: "30s",
            "How long there must have been no unplanned election before members are changed; commands wait for it."),
        Setting(
            "leaderOffSlowDisk", .flag, default: "true",
            "A leader whose disk takes two and a half times storage.maxFsyncP99 hands over to a voter whose disk does not."),
        Setting(
            "autoReplace", .choice(["off"]), default: "off", pending: true, "Replace a dead member without asking."),
        Setting("finalize", .choice(["manual"]), default: "manual", pending: true, "When an upgrade becomes final."),
    ]

    private static let hooks: [Setting] = [
        Setting(
            "beforeStep", .list(.text(.any), countMax: 32),
            """
            A program and its arguments, run before each step, which it gets as JSON on standard input. If it fails, the step is not \
            begun.
            """
        ),
        Setting("afterStep", .list(.text(.any), countMax: 32), "The same, after each completed step."),
        Setting("onFailure", .list(.text(.any), countMax: 32), "The same, after a failed step."),
        Setting(
            "timeout", .duration(GoDuration.second...3_600 * GoDuration.second), follows: "30s",
            "How long each program may run before it is killed."
        ),
        Setting(
            "shell", .flag, follows: "false", "Treat each hook as one command line for /bin/sh. Without this no shell is involved."),
    ]

    // MARK: Kinds of text used once

    private static let place = TextRule("place", allowed: TargetSettings.allowed, pattern: "^(/|s3://|sftp://)") {
        TargetSettings.place($0) != nil
    }

    private static let service = TextRule(
        "service", allowed: "the name of a systemd service, such as etcd.service", pattern: #"^[A-Za-z0-9:_.@-]+\.service$"#
    ) { text in
        text.hasSuffix(".service") && (9...200).contains(text.utf8.count)
            && text.utf8.allSatisfy { byte in
                switch byte {
                case 0x2d, 0x2e, 0x30...0x3a, 0x40...0x5a, 0x5f, 0x61...0x7a: true
                default: false
                }
            }
    }

    private static let recipient = TextRule("public key", allowed: "age1 and 58 letters, as `age-keygen` prints it", pattern: "^age1") {
        RecipientText.key($0) != nil
    }

    private static let schedule = TextRule("schedule", allowed: "for example hourly, 02:00, Mon..Fri 01:30, or *-*-* *:00/30; in UTC") {
        (try? Schedule($0)) != nil
    }

    private static let webAddress = TextRule("URL", allowed: "https://HOST or https://HOST:PORT", pattern: "^https?://") {
        ($0.hasPrefix("https://") || $0.hasPrefix("http://")) && $0.utf8.count <= 300 && $0.split(separator: "/").count == 2
            && !$0.contains("@") && !$0.contains(" ")
    }

    private static let hexDigest = TextRule("digest", allowed: "64 hexadecimal digits", pattern: "^[0-9a-f]{64}$") {
        text in
        text.utf8.count == 64 && text.utf8.allSatisfy { (0x30...0x39).contains($0) || (0x61...0x66).contains($0) }
    }

    private static let releaseKey = TextRule(
        "key", allowed: "ed25519: and 32 bytes in base64, as `covey artifact key` prints it", pattern: "^ed25519:[A-Za-z0-9+/]{43}=$"
    ) { text in
        text.hasPrefix("ed25519:") && Base64.decode(text.dropFirst(8).utf8)?.count == 32
    }

    private static let agentKey = TextRule(
        "key", allowed: "ed25519: and a public key in base64", pattern: "^ed25519:.+"
    ) {
        $0.hasPrefix("ed25519:") && $0.utf8.count <= 100
    }

    private static let retention = TextRule(
        "retention", allowed: "a duration such as 1h, or a number of revisions"
    ) { DurationText.parse($0) != nil || Int64($0).map { $0 > 0 } == true }
}
