// The desired state of a cluster: hosts, ports, sizes, timeouts, certificates. Users write it as YAML; this is the validated form with all
// defaults filled in. The smallest inventory has a name and three hosts:
//
//     metadata: {name: main}
//     spec:
//       hosts:
//         kv1: 10.0.0.11
//         kv2: 10.0.0.12
//         kv3: 10.0.0.13
//
// An inventory contains no secrets, so it can be kept in version control and shown to anyone.

import Formats
import Primitives

package struct Inventory: Sendable, Equatable {
    package enum Supervisor: String, Sendable { case systemd, processes }

    /// The server implementation that the members run.
    package enum Engine: Sendable, Equatable {
        case covey
        /// Upstream etcd, with the path of its binary.
        case etcd(String)

        package var binary: String? { if case .etcd(let path) = self { path } else { nil } }
    }

    package struct Host: Sendable, Equatable {
        package enum Role: String, Sendable { case voter, spare }

        package var name: String
        package var address: String
        /// Nil unless peers use another network than clients.
        package var separatePeerAddress: String?
        package var peerAddress: String { separatePeerAddress ?? address }
        package var zone: String?
        package var role: Role
        package var clientPort: Int
        package var peerPort: Int
        package var metricsPort: Int
        /// The same for all hosts of a cluster.
        package var instance = AgentInstance.first
        /// The addresses to listen on; empty for the cluster's default.
        package var clientListen: [String] = []
        package var peerListen: [String] = []
        /// The addresses for metrics, besides 127.0.0.1.
        package var metricsListen: [String] = []
        package var listenLists: [(key: String, addresses: [String])] {
            [("clientListen", clientListen), ("peerListen", peerListen), ("metricsListen", metricsListen)]
        }
        /// The systemd unit of an adopted member, as written in the file; see `adoptedUnit`.
        package var unit: String?
        package var place: SourcePosition

        /// Services that run more than this member: static pods, k0s, containers. Such a member is monitored but never stopped.
        package static let sharedUnits: Set<String> = [
            "containerd.service", "crio.service", "docker.service", "k0scontroller.service", "kubelet.service", "rke2-server.service",
        ]
        package var isMonitoredOnly: Bool { unit.map(Self.sharedUnits.contains) ?? false }

        /// Whether client traffic uses TLS. The value is the same for all hosts of a cluster.
        package var clientsUseTLS = true
        package var peersUseTLS = true

        package var clientURL: String { Self.url(clientsUseTLS, address, clientPort) }
        package var peerURL: String { Self.url(peersUseTLS, peerAddress, peerPort) }

        static func url(_ isTLS: Bool, _ address: String, _ port: Int) -> String {
            "\(isTLS ? "https" : "http")://\(AddressText.inURL(address)):\(port)"
        }

        /// Describes a host that is no longer in the inventory, from a ledger or a member list.
        package init(name: String, address: String, clientPort: Int, peerPort: Int) {
            self.name = name
            self.address = address
            role = .spare
            self.clientPort = clientPort
            self.peerPort = peerPort
            metricsPort = 0
            place = SourcePosition(line: 1, column: 1)
        }
    }

    /// The release that members run, and how to verify it.
    package struct Artifact: Sendable, Equatable {
        /// The file on the operator's machine; nil when each host uses its own package.
        package var file: String?
        package var sha256: String?
        package var signer: String?
        /// Public keys by name: `ed25519:...`.
        package var keys: [String: String] = [:]
        package var allowsUnsigned = false

        package init() {}
    }

    package enum Compaction: Sendable, Equatable {
        case off
        /// Keeps the history of this period, in nanoseconds.
        case periodic(Int64)
        case revisions(Int64)
    }

    /// The settings of the access log, which records who accessed which keys.
    package struct AccessLog: Sendable, Equatable {
        package var calls: String
        /// The key prefixes to log, separated by commas; nil to log all keys.
        package var prefixes: String?
        package var isJournal: Bool
    }

    package struct CASettings: Sendable, Equatable {
        /// The lifetime of the CA certificate, in nanoseconds.
        package var lifetime: Int64
        /// The certificate and key of an existing CA, on the operator's machine.
        package var files: Files?
        /// The directory on each host that contains externally issued certificates.
        package var externalDirectory: String?
        /// TLS is off for this role, so there is no CA and no certificate authentication.
        package var isNone = false

        package struct Files: Sendable, Equatable {
            package var certificate: String
            package var key: String
        }
    }

    package var name: String
    /// Distinguishes clusters with the same name: 32 hexadecimal digits. Nil if the file has none.
    package var uid: String?
    /// The file's `metadata.generation`; 0 if it has none, in which case the ledger assigns generation numbers.
    package var generation: Int64
    package var supervisor: Supervisor
    package var instance: AgentInstance
    package var engine: Engine
    /// The required version; nil for any.
    package var version: String?
    package var artifact: Artifact
    /// Nil if the access log is off.
    package var accessLog: AccessLog?
    /// Sorted by name.
    package var hosts: [Host]
    /// The address on which all members listen; nil if each listens on its own address.
    package var listenAddress: String?
    package var dataDirectory: String
    package var walDirectory: String?
    package var quotaBytes: Int64
    /// The highest p99 fsync latency that counts as healthy.
    package var syncTimeMax: Int64
    package var heartbeat: Int64
    package var election: Int64
    package var compaction: Compaction
    package var snapshotEntries: Int64
    package var preVote: Bool
    package var requestBytesMax: Int64
    package var transactionOperationsMax: Int64
    package var corruptionCheck: Int64
    /// The interval of watch progress notifications; nil for the server's default.
    package var watchProgress: Int64?
    /// The number of I/O threads; nil to let the server choose.
    package var ioThreads: Int64?
    package var memoryMinBytes: Int64
    package var memoryMaxBytes: Int64?
    package var openFilesMax: Int64
    package var peerCA: CASettings
    package var clientCA: CASettings
    /// Whether each member's host renews its own certificates with intermediate CAs. Otherwise the operator renews them.
    package var renewsOnHosts: Bool
    /// Whether `covey apply` creates the user root and enables authentication. False leaves authentication as it is.
    package var enablesAuthentication: Bool
    /// Sorted by name.
    package var applications: [Application]
    package var leafLifetime: Int64
    package var renewAt: Double
    package var extraNames: [String: [String]]
    package var minimumTLS: String
    package var logLevel: String
    package var logFormat: String
    package var allowsEvenVoters: Bool
    package var minimumTolerance: Int
    /// The quiet period after an unplanned election before the membership may change, in nanoseconds.
    package var quietTime: Int64
    package var movesLeaderOffSlowDisk: Bool
    package var maintenance: MaintenanceSettings
    package var hooks: Hooks
    package var ssh: SSHSettings
    /// Nil if no backups are configured, which `covey status` points out.
    package var backup: BackupSettings?

    /// All settings with their defaults and source positions, for `--explain`.
    package let resolved: ResolvedSetting
    package let digest: InventoryDigest

    /// The path of upstream etcd, if the hosts use an installed one. With an artifact it is nil, whatever the engine is.
    package var installedBinary: String? { artifact.file == nil ? engine.binary : nil }

    /// The existing unit that runs this host's adopted member, for which Covey renders nothing; nil if Covey's own unit runs it.
    package func adoptedUnit(of host: String) -> String? {
        engine.binary == nil ? nil : hosts.first { $0.name == host }?.unit
    }

    package var hasAdoptedUnits: Bool { hosts.contains { adoptedUnit(of: $0.name) != nil } }

    package var voters: [Host] { hosts.filter { $0.role == .voter } }
    package var quorum: Int { voters.count / 2 + 1 }
    /// How many voters may fail.
    package var tolerance: Int { voters.count - quorum }
}

/// Identifies an inventory by its meaning: files that differ only in order, comments or spelt-out defaults have the same digest.
package struct InventoryDigest: Sendable, Hashable, CustomStringConvertible {
    /// 64 hexadecimal digits.
    package var hex: String

    package init(hex: String) { self.hex = hex }
    package var description: String { hex }
    /// A short form that people can compare.
    package var short: String { String(hex.prefix(12)) }
}

extension Inventory {
    package struct ValidationResult: Sendable {
        /// Nil when the file has errors.
        package var inventory: Inventory?
        /// The problems in the order of the lines.
        package var problems: [InventoryProblem]

        package var errors: [InventoryProblem] { problems.filter { $0.severity == .error } }
        package var warnings: [InventoryProblem] { problems.filter { $0.severity == .warning } }
    }

    /// Validates a whole file. `root` is nil for an empty one.
    package static func read(_ root: ParsedInventoryNode?) -> ValidationResult {
        let start = SourcePosition(line: 1, column: 1)
        var resolver = SchemaResolver()
        let resolved = resolver.resolve(root, .record(InventorySchema.root), at: "", place: start)
        var problems = resolver.problems
        var inventory: Inventory?
        if !problems.contains(where: { $0.severity == .error }) {
            let typed = Inventory(resolved)
            problems += typed.crossChecks()
            if !problems.contains(where: { $0.severity == .error }) { inventory = typed }
        }
        return ValidationResult(inventory: inventory, problems: problems.sorted { $0.place < $1.place })
    }

    private init(_ resolved: ResolvedSetting) {
        guard let spec = resolved.find("spec") else { unreachable("the schema requires spec") }
        name = resolved.text("metadata.name")
        uid = resolved.textIfAny("metadata.uid")
        generation = resolved.integer("metadata.generation")
        supervisor = spec.choice("supervisor")
        instance = AgentInstance(spec)
        engine =
            spec.text("server.engine") == "etcd"
            ? .etcd(spec.textIfAny("server.binary") ?? "/usr/bin/etcd") : .covey
        version = spec.textIfAny("server.version")
        artifact = Artifact(spec)
        accessLog = spec.textIfAny("server.accessLog").map { calls in
            AccessLog(
                calls: calls, prefixes: spec.textIfAny("server.accessLogPrefixes"),
                isJournal: spec.textIfAny("server.accessLogTo") == "journal")
        }
        hosts = (spec.find("hosts")?.members ?? []).map { Host($0, spec) }
        listenAddress = spec.textIfAny("network.listen")
        dataDirectory = spec.textIfAny("storage.dataDir") ?? "/var/lib/covey/\(resolved.text("metadata.name"))"
        walDirectory = spec.textIfAny("storage.walDir")
        quotaBytes = spec.integer("storage.quota")
        syncTimeMax = spec.integer("storage.maxFsyncP99")
        heartbeat = spec.integer("tuning.heartbeat")
        election = spec.integer("tuning.election")
        compaction = Compaction(
            mode: spec.text("tuning.autoCompaction.mode"), spec.text("tuning.autoCompaction.retention"))
        snapshotEntries = spec.integer("tuning.snapshotEntries")
        preVote = spec.flag("tuning.preVote")
        requestBytesMax = spec.integer("tuning.requestMax")
        transactionOperationsMax = spec.integer("tuning.transactionMax")
        corruptionCheck = spec.integer("tuning.corruptionCheck")
        watchProgress = spec.integerIfAny("tuning.watchProgress")
        ioThreads = spec.integerIfAny("tuning.ioThreads")
        memoryMinBytes = spec.integer("limits.memoryMin")
        memoryMaxBytes = spec.integerIfAny("limits.memoryMax")
        openFilesMax = spec.integer("limits.openFiles")
        peerCA = CASettings(spec, "tls.peerCA")
        clientCA = CASettings(spec, "tls.clientCA")
        renewsOnHosts = spec.text("tls.renewal") == "hosts"
        enablesAuthentication = spec.flag("auth.enabled")
        applications = (spec.find("applications")?.members ?? []).map(Application.init)
        leafLifetime = spec.integer("tls.leaf.lifetime")
        renewAt = spec.fraction("tls.leaf.renewAt")
        extraNames = Dictionary(
            uniqueKeysWithValues: (spec.find("tls.leaf.extraSANs")?.members ?? []).map { ($0.name, $0.value.texts("")) })
        minimumTLS = spec.text("tls.minVersion")
        logLevel = spec.text("log.level")
        logFormat = spec.text("log.format")
        allowsEvenVoters = spec.flag("policy.evenVoters")
        minimumTolerance = Int(spec.integer("policy.minTolerance"))
        quietTime = spec.integer("policy.quietTime")
        movesLeaderOffSlowDisk = spec.flag("policy.leaderOffSlowDisk")
        maintenance = MaintenanceSettings(spec)
        (hooks, ssh) = (Hooks(spec), SSHSettings(spec))
        backup = BackupSettings(spec)
        self.resolved = resolved
        digest = CanonicalInventory.digest(resolved)
    }
}

extension Inventory.Host {
    package static func advice(onForeignAddress address: String) -> String {
        "\(address) is not an address of this host. Correct it, or if the host is behind NAT, set spec.network.listen: 0.0.0.0"
    }

    fileprivate init(_ member: ResolvedSetting.Member, _ spec: ResolvedSetting) {
        func port(_ name: String) -> Int {
            if let own = member.value.integerIfAny(name) { return Int(own) }
            let common = Int(spec.integer("network.\(name)"))
            return spec.find("network.\(name)")?.isDefault == true ? AgentInstance(spec).port(common) : common
        }
        instance = AgentInstance(spec)
        name = member.name
        address = member.value.text("address")
        separatePeerAddress = member.value.textIfAny("peerAddress")
        zone = member.value.textIfAny("zone")
        role = member.value.choice("role")
        clientPort = port("client")
        peerPort = port("peer")
        metricsPort = port("metrics")
        unit = member.value.textIfAny("unit")
        (clientListen, peerListen) = (member.value.texts("clientListen"), member.value.texts("peerListen"))
        metricsListen = member.value.texts("metricsListen")
        clientsUseTLS = spec.text("tls.clientCA.mode") != "none"
        peersUseTLS = spec.text("tls.peerCA.mode") != "none"
        place = member.value.place ?? SourcePosition(line: 1, column: 1)
    }
}

extension AgentInstance {
    fileprivate init(_ spec: ResolvedSetting) { self = Self.all[Int(spec.integer("instance"))] }
}

extension Inventory.Artifact {
    fileprivate init(_ spec: ResolvedSetting) {
        file = spec.textIfAny("server.artifact.file")
        sha256 = spec.textIfAny("server.artifact.sha256")
        signer = spec.textIfAny("server.artifact.signer")
        keys = Dictionary(
            uniqueKeysWithValues: (spec.find("server.artifact.keys")?.members ?? []).map { ($0.name, $0.value.shown) })
        allowsUnsigned = spec.flag("server.artifact.allowUnsigned")
    }
}

extension Inventory.CASettings {
    fileprivate init(_ spec: ResolvedSetting, _ path: String) {
        lifetime = spec.integer(path + ".lifetime")
        // `CrossChecks` reports a missing certificate or key, so empty paths are tolerated here.
        if spec.text(path + ".mode") == "files" {
            files = Files(
                certificate: spec.textIfAny(path + ".certificate") ?? "", key: spec.textIfAny(path + ".key.file") ?? "")
        }
        if spec.text(path + ".mode") == "external" { externalDirectory = spec.textIfAny(path + ".directory") ?? "" }
        isNone = spec.text(path + ".mode") == "none"
    }
}

extension Inventory.Compaction {
    /// The cross checks report a retention that does not fit its mode, because they know its source position.
    fileprivate init(mode: String, _ retention: String) {
        switch mode {
        case "periodic": self = .periodic(DurationText.parse(retention) ?? 0)
        case "revision": self = .revisions(Int64(retention) ?? 0)
        default: self = .off
        }
    }
}
