// Derives the settings of one member's server from the inventory: one ordered list of flags and values. It is written as
// command-line arguments for local clusters and as a configuration file for units.

import CLI
import Primitives

/// The facts about a member that come from the ledger, not from the inventory.
package struct MemberIdentity: Sendable, Equatable {
    package enum State: String, Sendable, Equatable { case new, existing }

    /// `new` only while the cluster is being created.
    package var state: State
    /// The initial cluster token: a random string that is new for each bootstrap and restore. Only the members of a new cluster use it.
    package var token: String
    /// The members' names and peer URLs, according to the ledger.
    package var members: [(name: String, peerURL: String)]
    /// The ids of the cluster and of this member in hexadecimal; empty until they are known. A server refuses to start with other
    /// data.
    package var clusterID = ""
    package var memberID = ""
    /// The source addresses of its peers' connections are then unknown.
    package var isBehindNAT = false

    package init(
        state: State, token: String, members: [(name: String, peerURL: String)], clusterID: String = "", memberID: String = ""
    ) {
        self.state = state
        self.token = token
        self.members = members
        self.clusterID = clusterID
        self.memberID = memberID
    }

    /// The identity of members of an existing cluster, derived from the inventory alone. It never bootstraps a cluster.
    package static func existing(_ inventory: Inventory) -> MemberIdentity {
        MemberIdentity(state: .existing, token: "", members: inventory.voters.map { ($0.name, $0.peerURL) })
    }

    package static func == (a: MemberIdentity, b: MemberIdentity) -> Bool {
        (a.state, a.token, a.initialCluster, a.clusterID, a.memberID) == (b.state, b.token, b.initialCluster, b.clusterID, b.memberID)
    }

    package var initialCluster: String {
        members.sorted { $0.name < $1.name }.map { "\($0.name)=\($0.peerURL)" }.joined(separator: ",")
    }
}

/// The directories of one member.
package struct MemberPaths: Sendable, Equatable {
    package var data: String
    package var wal: String?
    /// The directory with the certificates. `CertificateFiles` has the names of the files.
    package var tls: String
    /// The file that lists the clients admitted during bootstrap; nil to admit all.
    package var admission: String?
    /// The directory in which an agent keeps the lists of revoked certificates; nil without an agent.
    package var revocations: String?
    /// The ack watermark file; nil for none. It must not be in the data directory.
    package var ackWatermarkFile: String?
    /// The path of the access log, if the inventory directs it to a file.
    package var accessLog: String?

    package init(
        data: String, wal: String? = nil, tls: String, admission: String? = nil, revocations: String? = nil, ackWatermark: String? = nil,
        accessLog: String? = nil
    ) {
        self.ackWatermarkFile = ackWatermark
        self.accessLog = accessLog
        self.data = data
        self.wal = wal
        self.tls = tls
        self.admission = admission
        self.revocations = revocations
    }
}

/// The names of certificate files in a member's TLS directory.
package enum CertificateFiles {
    package static let clientCA = "client-ca.crt"
    package static let peerCA = "peer-ca.crt"
    package static let server = "server.crt"
    package static let serverKey = "server.key"
    package static let peer = "peer.crt"
    package static let peerKey = "peer.key"
    /// The revocation lists are outside the TLS directory, so that they survive certificate renewal.
    package static let revokedClients = "revoked-clients.crl"
    package static let revokedPeers = "revoked-peers.crl"
}

/// How upstream etcd names its newer flags.
package enum EtcdFlagNaming: Sendable {
    /// `experimental-corrupt-check-time`, in 3.4 and 3.5.
    case experimental
    /// `corrupt-check-time`, from 3.6 on.
    case stable
}

package struct ServerSettings: Sendable, Equatable {
    package struct Entry: Sendable, Equatable {
        /// The name of the flag, without dashes.
        package var flag: String
        package var value: Value
    }

    package enum Value: Sendable, Equatable {
        case text(String)
        case number(Int64)
        case bool(Bool)
        /// A duration in nanoseconds.
        case duration(Int64)
        case list([String])

        /// The value as on a command line.
        var text: String {
            switch self {
            case .duration(let nanoseconds): GoDuration.format(nanoseconds)
            case .list(let words): words.joined(separator: ",")
            case .text(let text): text
            case .number(let number): String(number)
            case .bool(let value): value ? "true" : "false"
            }
        }
    }

    package var entries: [Entry] = []
    /// This host's local overrides. Each replaces the entry with the same name.
    package var localOverrides: [LocalOverride] = []
    private var isForEtcd = false

    /// `names` selects the flag names for upstream etcd, and is ignored for Covey members.
    package init(
        _ inventory: Inventory, _ host: Inventory.Host, _ identity: MemberIdentity, _ directories: MemberPaths,
        names: EtcdFlagNaming = .experimental
    ) {
        func listenURLs(_ addresses: [String], _ usesTLS: Bool, _ port: Int) -> String {
            addresses.map { Inventory.Host.url(usesTLS, $0, port) }.joined(separator: ",")
        }
        set("name", host.name)
        set("data-dir", directories.data)
        if let wal = directories.wal { set("wal-dir", wal) }
        if let file = directories.ackWatermarkFile { set("ack-watermark-file", file) }
        if !identity.clusterID.isEmpty { set("expected-cluster-id", identity.clusterID) }
        if !identity.memberID.isEmpty { set("expected-member-id", identity.memberID) }
        set("listen-client-urls", listenURLs(ListenAddresses(of: host, in: inventory).client, host.clientsUseTLS, host.clientPort))
        set("advertise-client-urls", host.clientURL)
        set("listen-peer-urls", listenURLs(ListenAddresses(of: host, in: inventory).peer, host.peersUseTLS, host.peerPort))
        set("initial-advertise-peer-urls", host.peerURL)
        // The agent needs 127.0.0.1, which cannot be bound beside a wildcard address.
        let coversLoopback = host.metricsListen.contains { ["0.0.0.0", "::", "127.0.0.1"].contains($0) }
        set("listen-metrics-urls", listenURLs((coversLoopback ? [] : ["127.0.0.1"]) + host.metricsListen, false, host.metricsPort))
        set("initial-cluster", identity.initialCluster)
        set("initial-cluster-state", identity.state.rawValue)
        if !identity.token.isEmpty { set("initial-cluster-token", identity.token) }
        set("strict-reconfig-check", true)
        tuning(inventory)
        security(inventory, directories.tls)
        if identity.isBehindNAT, host.peersUseTLS, host.peerAddress == host.address { set("peer-skip-client-san-verification", true) }
        if let directory = directories.revocations {
            if host.clientsUseTLS { set("client-crl-file", "\(directory)/\(CertificateFiles.revokedClients)") }
            if host.peersUseTLS { set("peer-crl-file", "\(directory)/\(CertificateFiles.revokedPeers)") }
        }
        if let file = directories.admission { set("client-admission-file", file) }
        set("log-level", inventory.logLevel)
        set("log-format", inventory.logFormat)
        // Under systemd the log goes directly to the journal, with its fields, and otherwise to standard error.
        entries.append(Entry(flag: "log-outputs", value: .list(["default"])))
        if inventory.engine.binary != nil {
            convertToEtcdFlags(names)
            isForEtcd = true
        } else if let log = inventory.accessLog {
            accesses(log, directories.accessLog)
        }
    }

    /// Reduces the flags to those that etcd knows. For 3.4 and 3.5, newer names become the older ones and unknown flags are dropped.
    /// Inventory validation warns about those.
    private mutating func convertToEtcdFlags(_ names: EtcdFlagNaming) {
        entries = entries.compactMap { entry in
            switch entry.flag {
            case "client-admission-file", "expected-cluster-id", "expected-member-id", "ack-watermark-file", "io-threads":
                nil
            case _ where names == .stable: entry
            case "tls-min-version", "log-format": nil
            case "feature-gates": Entry(flag: "experimental-initial-corrupt-check", value: .bool(true))
            case "corrupt-check-time", "watch-progress-notify-interval": Entry(flag: "experimental-" + entry.flag, value: entry.value)
            default: entry
            }
        }
        // The default logger of 3.4 supports neither log levels nor outputs.
        set("logger", "zap")
        // With a configuration file, 3.4 disables the gateway unless it is requested.
        set("enable-grpc-gateway", true)
    }

    private mutating func accesses(_ log: Inventory.AccessLog, _ file: String?) {
        set("access-log", log.isJournal ? "systemd/journal" : file ?? "systemd/journal")
        set("access-log-calls", log.calls)
        if let prefixes = log.prefixes { set("access-log-prefixes", prefixes) }
    }

    private mutating func tuning(_ inventory: Inventory) {
        set("quota-backend-bytes", inventory.quotaBytes)
        set("heartbeat-interval", inventory.heartbeat / GoDuration.millisecond)
        set("election-timeout", inventory.election / GoDuration.millisecond)
        set("pre-vote", inventory.preVote)
        set("snapshot-count", inventory.snapshotEntries)
        set("max-request-bytes", inventory.requestBytesMax)
        set("max-txn-ops", inventory.transactionOperationsMax)
        switch inventory.compaction {
        case .off: set("auto-compaction-retention", "0")
        case .periodic(let age):
            set("auto-compaction-mode", "periodic")
            set("auto-compaction-retention", GoDuration.format(age))
        case .revisions(let count):
            set("auto-compaction-mode", "revision")
            set("auto-compaction-retention", String(count))
        }
        if let loops = inventory.ioThreads { set("io-threads", loops) }
        if let interval = inventory.watchProgress {
            entries.append(Entry(flag: "watch-progress-notify-interval", value: .duration(interval)))
        }
        if inventory.corruptionCheck > 0 {
            set("feature-gates", "InitialCorruptCheck=true")
            entries.append(Entry(flag: "corrupt-check-time", value: .duration(inventory.corruptionCheck)))
        }
    }

    private mutating func security(_ inventory: Inventory, _ directory: String) {
        if !inventory.clientCA.isNone {
            set("cert-file", "\(directory)/\(CertificateFiles.server)")
            set("key-file", "\(directory)/\(CertificateFiles.serverKey)")
            set("client-cert-auth", true)
            set("trusted-ca-file", "\(directory)/\(CertificateFiles.clientCA)")
        }
        if !inventory.peerCA.isNone {
            set("peer-cert-file", "\(directory)/\(CertificateFiles.peer)")
            set("peer-key-file", "\(directory)/\(CertificateFiles.peerKey)")
            set("peer-client-cert-auth", true)
            set("peer-trusted-ca-file", "\(directory)/\(CertificateFiles.peerCA)")
        }
        set("tls-min-version", inventory.minimumTLS)
    }

    private mutating func set(_ flag: String, _ text: String) { entries.append(Entry(flag: flag, value: .text(text))) }
    private mutating func set(_ flag: String, _ number: Int64) {
        entries.append(Entry(flag: flag, value: .number(number)))
    }
    private mutating func set(_ flag: String, _ value: Bool) { entries.append(Entry(flag: flag, value: .bool(value))) }

    // MARK: Output

    package var commandLine: [String] { entries.map { "--\($0.flag)=\($0.value.text)" } }

    /// The settings in the format of etcd's configuration file: flags by name, plus one section each for client and peer TLS.
    package var configurationFile: String {
        let sections = sections
        var out = ""
        for entry in entries where sections[entry.flag] == nil && !isOverridden("", entry.flag) {
            out += "\(entry.flag): \(yaml(entry.value))\n"
        }
        out += localOverrides.filter { $0.section.isEmpty }.map { "\($0.key): \($0.yaml)\n" }.joined()
        let usual = ["client-transport-security", "peer-transport-security", "ClientTLSInfo", "PeerTLSInfo"]
        for section in usual + Set(localOverrides.map(\.section)).filter({ !$0.isEmpty && !usual.contains($0) }).sorted() {
            let inside = entries.compactMap { entry in
                sections[entry.flag].flatMap { $0.section == section && !isOverridden(section, $0.key) ? ($0.key, entry.value) : nil }
            }
            let mine = localOverrides.filter { $0.section == section }
            if inside.isEmpty && mine.isEmpty { continue }
            out += "\(section):\n" + inside.map { "  \($0): \(yaml($1))\n" }.joined()
            out += mine.map { "  \($0.key): \($0.yaml)\n" }.joined()
        }
        return out
    }

    private func isOverridden(_ section: String, _ key: String) -> Bool {
        localOverrides.contains { $0.section == section && $0.key == key }
    }

    private var sections: [String: (section: String, key: String)] {
        var table: [String: (section: String, key: String)] = [:]
        for key in ["cert-file", "key-file", "client-cert-auth", "trusted-ca-file"] {
            table[key] = ("client-transport-security", key)
            table["peer-" + key] = ("peer-transport-security", key)
        }
        // etcd's transport sections have no key for revocation lists, but its parser also fills the fields of `embed.Config` by their Go
        // names. etcd 3.4, 3.5 and 3.7 read the list at each incoming handshake; they neither cut open connections nor check outgoing ones.
        table["client-crl-file"] = isForEtcd ? ("ClientTLSInfo", "CRLFile") : ("client-transport-security", "client-crl-file")
        table["peer-crl-file"] = isForEtcd ? ("PeerTLSInfo", "CRLFile") : ("peer-transport-security", "crl-file")
        table["peer-skip-client-san-verification"] =
            isForEtcd ? ("PeerTLSInfo", "SkipClientSANVerify") : ("peer-transport-security", "skip-client-san-verification")
        return table
    }

    /// Formats a value for the configuration file, whose types are strict: a duration is a number of nanoseconds, and a list is a YAML
    /// list.
    private func yaml(_ value: Value) -> String {
        switch value {
        case .text(let text): Self.quoted(text)
        case .list(let words): "[" + words.map(Self.quoted).joined(separator: ", ") + "]"
        case .duration(let nanoseconds): String(nanoseconds)
        case .number, .bool: value.text
        }
    }

    /// Always adds quotes, because YAML would misread values such as `off` or `a: b`.
    static func quoted(_ text: String) -> String { QuotedScalar.text(text) }
}
