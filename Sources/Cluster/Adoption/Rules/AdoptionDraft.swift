// Generates an inventory for a running etcd cluster from its member list and from the etcd process on each host. It also reports what could
// not be discovered, and which configurations Covey cannot manage.
//
// Members and hosts are not trusted. What they report reaches the text only as a validated value or a number; anything else is a refusal.

import CLI
import Inventory

package struct AdoptionDraft: Sendable, Equatable {
    package struct Member: Sendable, Equatable {
        package var name: String
        package var peerURLs: [String]
        package var clientURLs: [String]
        package var isLearner: Bool
        /// Nil if the host could not be inspected.
        package var process: EtcdProcess?
        /// Why the host could not be inspected.
        package var problem: String
        /// The flags that its host's overrides set.
        package var overrides: [String] = []

        package init(
            name: String, peerURLs: [String], clientURLs: [String], isLearner: Bool = false, process: EtcdProcess? = nil,
            problem: String = ""
        ) {
            self.name = name
            self.peerURLs = peerURLs
            self.clientURLs = clientURLs
            self.isLearner = isLearner
            self.process = process
            self.problem = problem
        }

        var settings: [String: String] { process?.settings ?? [:] }
        func isOn(_ flag: String) -> Bool { ["1", "t", "true", "y", "yes", "on"].contains(settings[flag]?.lowercased() ?? "") }
        /// The systemd service through which the agent monitors the member.
        var unit: String? {
            switch process?.supervisor {
            case .unit(let unit): unit
            case .pod: "kubelet.service"
            case .other(let what): Inventory.Host.sharedUnits.contains(what) ? what : nil
            case nil: nil
            }
        }
        /// Covey never starts such a member with other settings.
        var isMonitoredOnly: Bool { Inventory.Host.sharedUnits.contains(unit ?? "") }
        /// The host part of the peer URL.
        var peerAddress: String { peerURLs.first.flatMap(url)?.host ?? "" }
        package var address: String { client?.host ?? peerAddress }
        /// Where to inspect the member's host; nil if the member list gives an invalid name, address or port.
        package var destination: (name: ValidatedName, address: ValidatedAddress, peerPort: UInt16)? {
            guard let name = ValidatedName(name), let address = ValidatedAddress(address), ValidatedAddress(peerAddress) != nil,
                let port = peerURLs.first.flatMap(url).flatMap(portNumber)
            else { return nil }
            return (name, address, port)
        }
        /// The member's client URL that has the same host as its peer URL, or else one on another network.
        fileprivate var client: MemberURL? {
            let urls = clientURLs.compactMap(url)
            return urls.first { $0.host == peerAddress }
                ?? urls.first { !AddressText.isLoopback($0.host) && !AddressText.isWildcard($0.host) }
        }
    }

    /// The generated inventory, as YAML.
    package private(set) var text = ""
    /// Problems that prevent adoption; empty if the cluster can be adopted.
    package private(set) var refusals: [String] = []
    /// Settings that an inventory cannot express, and that matter once Covey runs the member.
    package private(set) var remarks: [String] = []
    /// By host: the certificate file names that agents expect, mapped to the existing paths.
    package private(set) var certificates: [String: [String: String]] = [:]

    /// Whether client traffic and peer traffic use TLS.
    package private(set) var clientsUseTLS = true
    package private(set) var peersUseTLS = true

    private let members: [Member]
    private let cluster: String

    /// The directory on each host that holds symlinks to the server's certificates.
    package static func directory(_ cluster: String) -> String { "/etc/covey/\(cluster)/given" }

    /// `ssh` is the inventory's line for `spec.ssh`, if any.
    package init(_ cluster: String, _ members: [Member], ssh: String = "") {
        self.cluster = cluster
        self.members = members.sorted { $0.name < $1.name }
        clientsUseTLS = commonTLSUse("clients") { $0.client?.usesTLS }
        peersUseTLS = commonTLSUse("peers") { $0.peerURLs.first.flatMap(url)?.usesTLS }
        for member in self.members { validate(member) }
        if Set(members.map(\.name)).count < members.count {
            refusals.append("member names are not unique; give each member a different --name")
        }
        if let name: ValidatedName = validated(cluster, "the cluster name") { text = inventory(name, ssh: ssh) }
        refusals = refusals.map(QuotedScalar.printable)
        remarks = remarks.map(QuotedScalar.printable)
    }

    /// Refuses an existing inventory that contradicts the members. A migration would drop their addresses, or stop another unit.
    /// Unless `hasAllMembers`, the inventory may have further voters.
    package mutating func compare(with existing: Inventory, at path: String, hasAllMembers: Bool = true) {
        let found: Inventory
        do throws(InventoryDocument.Failure) { found = try InventoryDocument(parsing: text).inventory } catch {
            refusals += error.lines.map { QuotedScalar.printable("the members' settings cannot be compared with \(path): \($0)") }
            return
        }
        if members.allSatisfy({ $0.process != nil }) { compareSettings(found, existing, at: path) }
        for host in existing.voters where hasAllMembers && !members.contains(where: { $0.name == host.name }) {
            refusals.append("\(path) lists \(host.name) as a voter, but no member has that name; rename it, or make it a spare")
        }
        // The draft has only defaults for a member whose host could not be inspected.
        for host in found.hosts where members.contains(where: { $0.name == host.name && $0.process != nil }) {
            guard let listed = existing.voters.first(where: { $0.name == host.name }) else {
                refusals.append("\(path) does not list the member \(host.name) (\(host.address)) as a voter; add it to spec.hosts")
                continue
            }
            var entries = host.address == listed.address ? [] : ["address: \(host.address)"]
            if host.peerAddress != listed.separatePeerAddress ?? host.address { entries.append("peerAddress: \(host.peerAddress)") }
            for (wanted, given) in zip(host.listenLists, listed.listenLists) {
                let isMetrics = wanted.key == "metricsListen"
                let advertised = wanted.key == "peerListen" ? listed.peerAddress : listed.address
                let effective = isMetrics || !given.addresses.isEmpty ? given.addresses : [existing.listenAddress ?? advertised]
                // More addresses than before could expose a port.
                let actual = isMetrics || !wanted.addresses.isEmpty ? wanted.addresses : [advertised]
                guard isMetrics ? !Set(actual).isSubset(of: effective) : Set(actual) != Set(effective) else { continue }
                entries.append("\(wanted.key): [\(actual.map(QuotedScalar.text).joined(separator: ", "))]")
            }
            let hasMetrics = members.contains { $0.name == host.name && $0.settings["listen-metrics-urls"]?.contains("http://") == true }
            if hasMetrics, host.metricsPort != listed.metricsPort { entries.append("metrics: \(host.metricsPort)") }
            if host.clientPort != listed.clientPort { entries.append("client: \(host.clientPort)") }
            if host.peerPort != listed.peerPort { entries.append("peer: \(host.peerPort)") }
            if let unit = host.unit, listed.unit != unit, existing.engine.binary != nil { entries.append("unit: \(unit)") }
            guard !entries.isEmpty else { continue }
            refusals.append("\(path) does not describe \(host.name) as it runs: set \(entries.joined(separator: ", ")) for that host")
        }
    }

    private mutating func compareSettings(_ found: Inventory, _ existing: Inventory, at path: String) {
        let places = [
            ("server.binary", found.engine.binary, existing.engine.binary),
            ("storage.dataDir", found.dataDirectory, existing.dataDirectory),
            ("storage.walDir", found.walDirectory, existing.walDirectory),
        ]
        if existing.engine.binary == nil { refusals.append("\(path) does not describe the members: set spec.server.engine: etcd") }
        for (key, actual, listed) in places where actual != listed && (key != "server.binary" || listed != nil) {
            refusals.append("\(path) does not describe the members: " + (actual.map { "set spec.\(key): \($0)" } ?? "remove spec.\(key)"))
        }
        for (key, actual, listed) in [("clientCA", found.clientCA, existing.clientCA), ("peerCA", found.peerCA, existing.peerCA)] {
            // The members' units would not read certificates from Covey.
            guard actual.isNone ? !listed.isNone : listed.externalDirectory == nil else { continue }
            let wanted = actual.externalDirectory.map { "{mode: external, directory: \($0)}" } ?? "{mode: none}"
            refusals.append("\(path) does not describe the members: set spec.tls.\(key): \(wanted)")
        }
        // The operator may want other values.
        for key in ["storage.quota"] + (found.resolved.find("spec.tuning")?.members ?? []).map({ "tuning." + $0.name }) {
            guard let actual = found.resolved.find("spec." + key), actual.place != nil, let listed = existing.resolved.find("spec." + key),
                actual.shown != listed.shown
            else { continue }
            remarks.append("spec.\(key) is \(listed.shown) in \(path), which replaces the members' \(actual.shown) when they are migrated")
        }
    }

    private mutating func validated<Rule>(_ text: String, _ what: String) -> ValidatedText<Rule>? {
        let value = ValidatedText<Rule>(text)
        if value == nil { refusals.append("\(what) is \(QuotedScalar.text(text)); allowed: \(ValidatedText<Rule>.allowed)") }
        return value
    }

    /// An inventory has a single TLS setting for all members, so mixed use prevents adoption.
    private mutating func commonTLSUse(_ whom: String, _ usesTLS: (Member) -> Bool?) -> Bool {
        let open = members.filter { usesTLS($0) == false }.map(\.name)
        guard !open.isEmpty, let other = members.first(where: { usesTLS($0) == true }) else { return open.isEmpty }
        refusals.append(
            "TLS for \(whom) is off on \(open.joined(separator: ", ")) and on for \(other.name); configure all members alike first")
        return true
    }

    // MARK: One member

    private mutating func validate(_ member: Member) {
        let name = member.name
        guard !name.isEmpty else {
            refusals.append("a member at \(member.peerURLs.joined(separator: ", ")) has never started; start it or remove it")
            return
        }
        if member.isLearner { refusals.append("\(name) is a learner: promote or remove it first (etcdctl member promote)") }
        addresses(member)
        guard let process = member.process else {
            // Defaults in place of its settings would take effect at the migration.
            refusals.append("the settings of \(name) cannot be discovered: \(member.problem)")
            return
        }
        if let unit = member.unit {
            if Inventory.Host.sharedUnits.contains(unit) {
                remarks.append(
                    "\(name) is run by \(unit), which also runs other software. Covey monitors its health, certificates and backups, "
                        + "but never stops it. To migrate it to Covey: docs/how-to/kubernetes.md"
                )
            }
        } else if case .other(let what) = process.supervisor {
            refusals.append("\(name) is run by \(what), not by a systemd service; create a service that starts it at boot")
        }
        let isMonitoredOnly = member.isMonitoredOnly
        for mount in process.nestedMounts where !isMonitoredOnly {
            refusals.append(
                "\(mount.reported) on \(name) is a mount point, so the member could not be restored or rebuilt. Mount a disk at "
                    + "--data-dir, or above a --wal-dir")
        }
        if process.isCovey, !isMonitoredOnly { refusals.append(Self.refusal(ofCoveyOn: name)) }
        // Covey's unit takes the place of the member's own, which then stays inactive.
        for bound in process.boundUnits.map(\.reported) where !isMonitoredOnly {
            refusals.append(
                "\(bound) on \(name) has BindsTo= or Requisite= on etcd's unit, so a migration would END that service. Change that to "
                    + "Wants=, which needs no restart: systemctl edit --full \(bound)")
        }
        files(member)
        noteExtraFlags(member)
    }

    private mutating func addresses(_ member: Member) {
        let peers = member.peerURLs.compactMap(url)
        let clients = member.clientURLs.compactMap(url)
        if peers.count != 1 {
            refusals.append("\(member.name) has \(peers.count) peer URLs; exactly one is required: etcdctl member update")
        }
        if let peer = peers.first, member.client == nil {
            refusals.append(
                "\(member.name) advertises \(peer.host) to peers but \(clients.map(\.host).joined(separator: ", ")) to clients, which "
                    + "other hosts cannot connect to; also advertise the peer address to clients (--advertise-client-urls)"
            )
        }
        let lost = clients.filter { $0 != member.client && !AddressText.isLoopback($0.host) && !AddressText.isWildcard($0.host) }
        if let url = lost.first, !member.isMonitoredOnly {
            refusals.append(
                "\(member.name) also advertises \(url), but Covey advertises one URL to clients. Keep only the one that they all reach in "
                    + "--advertise-client-urls")
        }
    }

    /// The file name that agents expect, and the etcd flags that may give its path.
    private static let files: [(name: String, flags: [String])] = [
        ("server.crt", ["cert-file"]), ("server.key", ["key-file"]), ("client-ca.crt", ["trusted-ca-file"]),
        ("peer.crt", ["peer-cert-file"]), ("peer.key", ["peer-key-file"]), ("peer-ca.crt", ["peer-trusted-ca-file"]),
        // etcd uses its server certificate as a client certificate for calls to itself, so agents can too.
        ("client.crt", ["client-cert-file", "cert-file"]), ("client.key", ["client-key-file", "key-file"]),
    ]

    private mutating func files(_ member: Member) {
        let settings = member.settings
        var found: [String: String] = [:]
        for (name, flags) in Self.files where name.hasPrefix("peer") ? peersUseTLS : clientsUseTLS {
            guard let path = flags.lazy.compactMap({ settings[$0] }).first(where: { !$0.isEmpty }) else {
                if !["client.crt", "client.key"].contains(name) {
                    refusals.append("\(member.name) uses TLS without --\(flags[0]); Covey requires mutual TLS when TLS is on")
                }
                continue
            }
            if let valid: ValidatedPath = validated(path, "--\(flags[0]) of \(member.name)") { found[name] = valid.description }
        }
        certificates[member.name] = found
        // Covey's members always have it, so a migration or a replacement would switch it on unannounced.
        guard found["client-ca.crt"] != nil, !member.isOn("client-cert-auth") else { return }
        refusals.append(
            "\(member.name) runs without --client-cert-auth, which Covey needs. With authentication, it makes a certificate's common name "
                + "a user, and CUTS OFF clients of the JSON gateway, such as Patroni, whose certificate has one. First give those a "
                + "certificate without a common name, and then set the flag")
    }

    /// Flags that need no remark: the inventory covers them, or they only concern bootstrap, logging or metrics.
    private static let known: Set<String> = [
        "name", "data-dir", "wal-dir", "listen-peer-urls", "listen-client-urls", "listen-metrics-urls", "advertise-client-urls",
        "initial-advertise-peer-urls", "initial-cluster", "initial-cluster-state", "initial-cluster-token", "config-file", "cert-file",
        "key-file", "client-cert-file", "client-key-file", "client-cert-auth", "trusted-ca-file", "peer-cert-file", "peer-key-file",
        "peer-client-cert-auth", "peer-client-cert-file", "peer-client-key-file", "peer-trusted-ca-file", "quota-backend-bytes",
        "heartbeat-interval", "election-timeout", "snapshot-count", "max-request-bytes", "max-txn-ops", "auto-compaction-mode",
        "auto-compaction-retention", "pre-vote", "watch-progress-notify-interval", "experimental-watch-progress-notify-interval", "logger",
        "log-level", "log-outputs", "log-package-levels", "debug", "unsupported-arch", "initial-corrupt-check",
        "experimental-initial-corrupt-check",
        "corrupt-check-time", "experimental-corrupt-check-time", "enable-v2", "listen-client-http-urls", "image-tag",
    ]

    /// Flags that need a remark unless they have the value with which Covey starts a member.
    private static let usualValues = [
        "metrics": "basic", "enable-grpc-gateway": "true", "strict-reconfig-check": "true", "feature-gates": "InitialCorruptCheck=true",
        "proxy": "off", "auth-token": "simple", "tls-min-version": "TLS1.2", "cors": "*", "host-whitelist": "*",
    ]

    private mutating func noteExtraFlags(_ member: Member) {
        // A reserved flag is refused here, or has no effect once a member has data. No override may have it.
        let others = member.settings.filter {
            (!$0.value.isEmpty || $0.key == "auth-token") && !Self.known.contains($0.key) && Self.usualValues[$0.key] != $0.value
                && !LocalOverride.isReservedForInventory($0.key) && !member.overrides.contains($0.key)
        }.keys.sorted()
        let file = "/etc/covey/\(cluster)/server.d/own.yaml"
        for flag in others where LocalOverride.accessFlags.contains(flag) && !member.isMonitoredOnly {
            let value = member.settings[flag] ?? ""
            let list = "[\(value.split(separator: ",").map { QuotedScalar.text(String($0)) }.joined(separator: ", "))]"
            refusals.append(
                "\(member.name) has --\(flag), which decides who has access, and which a migration or a rebuild would drop. Add this line "
                    + "to \(file) on that host: \(flag): "
                    + (flag == "cipher-suites" || flag.contains("-allowed-") ? list : QuotedScalar.text(value)))
        }
        if member.process?.file != nil, member.settings["auto-compaction-mode", default: ""].isEmpty,
            Int(member.settings["auto-compaction-retention"] ?? "") ?? 0 > 0
        {
            refusals.append(
                "the configuration file of \(member.name) has no auto-compaction-mode, so etcd compacts only from 3.6 on. Add the mode "
                    + "to compact, or delete auto-compaction-retention to keep all history; neither needs a restart")
        }
        if member.isOn("force-new-cluster") {
            refusals.append(
                "\(member.name) has --force-new-cluster, so its next start would REMOVE all other members. Delete the flag from its unit "
                    + "or configuration, and only then restart it")
        }
        for flag in others where flag.hasSuffix("crl-file") && member.settings[flag] != "" {
            refusals.append(
                "\(member.name) has --\(flag), and Covey would accept the certificates in that list again. Remove the flag once they have "
                    + "expired, or their CA is replaced")
        }
        if member.settings["listen-client-http-urls", default: ""] != "" {
            refusals.append(
                "\(member.name) has --listen-client-http-urls, but the agents read /metrics and /version from the client port. Move its "
                    + "HTTP clients to that port, and remove the flag")
        }
        if member.isOn("enable-v2") {
            refusals.append(
                "\(member.name) has --enable-v2, but no member that Covey starts serves that API. Move its clients to v3 (for Patroni, "
                    + "from etcd: to etcd3:), delete all keys under /v2/keys, and only then remove the flag")
        }
        guard !others.isEmpty else { return }
        remarks.append(
            "\(member.name) also has \(others.map { "--" + $0 }.joined(separator: ", ")). These flags apply only under its current "
                + "unit. Before you migrate, replace or rebuild a member, add them to \(file) on each host"
        )
    }

    // MARK: The inventory

    /// The value of a flag that all members should share, because an inventory has one value per cluster.
    private mutating func common(_ flag: String, _ isRefused: Bool = false) -> String? {
        let found = members.filter { $0.process != nil }.map { ($0.name, $0.settings[flag] ?? "") }
        guard Set(found.map(\.1)).count > 1 else { return found.first.flatMap { $0.1.isEmpty ? nil : $0.1 } }
        let list = found.map { "\($0) \($1.isEmpty ? "none" : $1)" }.joined(separator: ", ")
        if isRefused {
            refusals.append("members have different values of --\(flag) (\(list)), but an inventory allows only one")
        } else {
            remarks.append("members have different values of --\(flag): \(list); the inventory uses the majority's, or the default")
        }
        return majority(found.map(\.1)).flatMap { $0.isEmpty ? nil : $0 }
    }

    /// One host must not be able to choose a setting for the others.
    private func majority(_ values: [String]) -> String? { values.first { value in values.isMajority { $0 == value } } }

    private mutating func path(_ flag: String) -> ValidatedPath? {
        common(flag, true).flatMap { validated($0.count > 1 && $0.hasSuffix("/") ? String($0.dropLast()) : $0, "--" + flag) }
    }

    private mutating func parsed<Value>(_ flag: String, as kind: String, _ parse: (String) -> Value?) -> Value? {
        guard let text = common(flag) else { return nil }
        let value = parse(text)
        if value == nil { refusals.append("--\(flag) is \(QuotedScalar.text(text)), which is not \(kind)") }
        return value
    }

    private mutating func number(_ flag: String) -> Int64? { parsed(flag, as: "a number") { Int64($0) } }

    /// A configuration file gives a duration as a number of nanoseconds.
    private mutating func duration(_ flag: String) -> Int64? { parsed(flag, as: "a duration") { DurationText.parse($0) ?? Int64($0) } }

    private mutating func inventory(_ name: ValidatedName, ssh: String) -> String {
        var out = """
            # Generated by `covey adopt`. The members keep the settings of their existing units until `covey migrate --to covey`.
            metadata: {name: \(name.yaml)}
            spec:

            """
        let binaries = members.compactMap { $0.process?.binary }
        if Set(binaries).count > 1 {
            let what = "members run different binaries (\(binaries.joined(separator: ", ")))"
            if majority(binaries) == nil {
                refusals.append("\(what), but an inventory allows only one")
            } else {
                remarks.append("\(what); the inventory uses the majority's")
            }
        }
        let binary: ValidatedPath? = majority(binaries).flatMap { validated($0, "the etcd binary") }
        out += "  server: {engine: etcd\(binary.map { ", binary: \($0.yaml)" } ?? "")}\n"
        out += storage() + tuning()
        let leaves = "{mode: external, directory: \(QuotedScalar.text(Self.directory(name.description)))}"
        // Make unencrypted traffic obvious to anyone who reads the file.
        let open = "{mode: none}  # not encrypted in the adopted cluster"
        out += "  tls:\n    clientCA: \(clientsUseTLS ? leaves : open)\n    peerCA: \(peersUseTLS ? leaves : open)\n"
        if members.count.isMultiple(of: 2) { out += "  policy: {evenVoters: true}\n" }
        out += ssh + "  hosts:\n"
        for member in members where !member.name.isEmpty { out += host(member) }
        return out
    }

    private mutating func storage() -> String {
        let given = number("quota-backend-bytes") ?? 0
        if given < 0 {
            remarks.append("the members have no quota, but an inventory needs one. Make sure that spec.storage.quota is enough")
        }
        let quota = given > 0 ? given : 2 << 30
        var entries = ["quota: \(SizeLiteral.format(quota))"]
        #if PLANTED_DEFECTS
            if PlantedDefect.unquotedAdoption.isPlanted, let wal = common("wal-dir", true) { return "  storage: {walDir: \(wal)}\n" }
        #endif
        if let wal = path("wal-dir") { entries.insert("walDir: \(wal.yaml)", at: 0) }
        if let data = path("data-dir") {
            entries.insert("dataDir: \(data.yaml)", at: 0)
        } else if members.contains(where: { $0.process != nil && $0.settings["data-dir", default: ""].isEmpty }) {
            refusals.append("--data-dir is not set, so the data's location depends on the service's working directory; set it")
        }
        return "  storage: {\(entries.joined(separator: ", "))}\n"
    }

    private mutating func tuning() -> String {
        var entries: [String] = []
        if let beat = number("heartbeat-interval"), beat != 100 { entries.append("heartbeat: \(beat)ms") }
        if let election = number("election-timeout"), election != 1000 { entries.append("election: \(election)ms") }
        if let most = number("max-request-bytes"), most != 1536 << 10 {
            entries.append("requestMax: \(SizeLiteral.format(most))")
        }
        if let most = number("max-txn-ops"), most != 128 { entries.append("transactionMax: \(most)") }
        // A lower number, which the guide advises for a while, only makes etcd write more often.
        if let count = number("snapshot-count") { entries.append("snapshotEntries: \(max(count, 1_000))") }
        let progress = duration("watch-progress-notify-interval") ?? duration("experimental-watch-progress-notify-interval")
        if let progress { entries.append("watchProgress: \(DurationText.format(progress))") }
        entries.append("autoCompaction: \(compaction())")
        return "  tuning: {\(entries.joined(separator: ", "))}\n"
    }

    /// etcd does not compact by default. A periodic retention without a unit is in hours.
    private mutating func compaction() -> String {
        let mode = parsed("auto-compaction-mode", as: "periodic or revision") { text in ["periodic", "revision"].first { $0 == text } }
        let retention = parsed("auto-compaction-retention", as: "a number or a duration") { text -> String? in
            guard let count = Int64(text) else { return DurationText.parse(text).map { $0 == 0 ? "0" : DurationText.format($0) } }
            return count == 0 || mode == "revision" ? "\(count)" : "\(count)h"
        }
        guard let retention, retention != "0" else { return "{mode: 'off'}" }
        return "{mode: \(mode ?? "periodic"), retention: \(QuotedScalar.text(retention))}"
    }

    /// The host's entry for the addresses that it listens on, unless they are the default. `advertised` has the port that is kept.
    private mutating func listenAddresses(_ member: Member, _ kind: String, _ advertised: MemberURL?) -> [String] {
        let flag = "listen-\(kind)-urls"
        var addresses: [String] = []
        // Without the flag, etcd listens on localhost. A peer port without TLS must not become open to the network.
        let fallback = kind == "peer" && !peersUseTLS ? "http://localhost:2380" : ""
        for text in (member.settings[flag] ?? fallback).split(separator: ",").map(String.init) {
            guard let listener = url(text), let advertised, listener.usesTLS == advertised.usesTLS,
                portNumber(listener) == portNumber(advertised),
                case let address = listener.host == "localhost" ? "127.0.0.1" : listener.host, AddressText.isIP(address)
            else {
                let problem =
                    "\(member.name) also listens on \(text), which ends when it is migrated, rebuilt or added again. A member has one "
                    + "\(kind) port, on IP addresses, either with or without TLS"
                if kind == "client", !member.isMonitoredOnly {
                    refusals.append("\(problem). Move the clients of that URL, and remove it from --\(flag)")
                } else {
                    remarks.append(problem)
                }
                continue
            }
            if !addresses.contains(address) { addresses.append(address) }
        }
        guard !addresses.isEmpty, addresses != [kind == "metrics" ? "127.0.0.1" : advertised?.host ?? ""] else { return [] }
        return ["\(kind)Listen: [\(addresses.map(QuotedScalar.text).joined(separator: ", "))]"]
    }

    /// The host's line of the inventory; empty if its name or address is refused.
    private mutating func host(_ member: Member) -> String {
        guard let name: ValidatedName = validated(member.name, "a member's name"),
            let address: ValidatedAddress = validated(member.address, "the address of \(name)")
        else { return "" }
        var entries = ["address: \(address.yaml)"]
        if member.peerAddress != member.address {
            guard let peers: ValidatedAddress = validated(member.peerAddress, "the peer address of \(name)") else { return "" }
            entries.append("peerAddress: \(peers.yaml)")
        }
        let metrics = (member.settings["listen-metrics-urls"] ?? "").split(separator: ",").compactMap { url(String($0)) }
        let urls: [(String, MemberURL?, UInt16)] = [
            ("client", member.client, 2379), ("peer", member.peerURLs.first.flatMap(url), 2380),
            ("metrics", metrics.first { !$0.usesTLS }, 2381),
        ]
        for case (let key, let url?, let usual) in urls {
            guard let port = portNumber(url) else {
                refusals.append("the \(key) URL of \(name), \(url), has no valid port")
                continue
            }
            if port != usual { entries.append("\(key): \(port)") }
        }
        entries += listenAddresses(member, "client", member.client) + listenAddresses(member, "peer", member.peerURLs.first.flatMap(url))
        entries += listenAddresses(member, "metrics", metrics.first { !$0.usesTLS })
        if let text = member.unit, let unit: ValidatedUnit = validated(text, "the unit of \(name)") { entries.append("unit: \(unit.yaml)") }
        return "    \(name.yaml): {\(entries.joined(separator: ", "))}\n"
    }
}

private func portNumber(_ url: MemberURL) -> UInt16? {
    let text: String? = url.port
    return text.flatMap { UInt16($0) }.flatMap { $0 > 0 ? $0 : nil }
}

/// Nil for an invalid URL, which callers ignore.
private func url(_ text: String) -> MemberURL? { try? URLList.parseOne(text) }

extension AdoptionDraft {
    package static func refusal(ofCoveyOn host: String) -> String {
        "\(host) was migrated to Covey by hand, and only etcd can be adopted. Take each such member back to etcd, one at a time "
            + "(docs/how-to/migrating-from-etcd.md#migrate-by-hand). Then adopt the cluster, and let the agents migrate it"
    }

    /// Where Debian's etcd-server keeps its data.
    package static let packageDirectory = "/var/lib/etcd"
    package static let purgeScript = "/var/lib/dpkg/info/etcd-server.postrm"
    package static let purgeDanger = "purging the package etcd-server would DELETE the member's data in \(packageDirectory)"
    package static let purgeAdvice = "once you no longer need etcd: apt-get remove etcd-server; rm \(purgeScript)"
}
