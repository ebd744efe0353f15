// From a running cluster of etcd to the inventory that describes it as it is: what members say of each other, and what each host tells of
// its server. What cannot be told is said, with what to write; what would not be true of a cluster under care is a refusal.

import CLI
import Inventory

package struct AdoptionDraft: Sendable, Equatable {
    package struct Member: Sendable, Equatable {
        package var name: String
        package var peerURLs: [String]
        package var clientURLs: [String]
        package var isLearner: Bool
        /// Nil: nobody could look at it.
        package var process: EtcdProcess?
        /// Why not.
        package var problem: String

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
        /// The service to watch it by.
        var unit: String? {
            switch process?.keeper {
            case .unit(let unit): unit
            case .pod: "kubelet.service"
            case .other(let what): Inventory.Host.sharedUnits.contains(what) ? what : nil
            case nil: nil
            }
        }
        /// Where others reach it.
        package var address: String { peerURLs.first.flatMap(url)?.host ?? "" }
        /// Where clients reach it at that address.
        fileprivate var client: MemberURL? { clientURLs.compactMap(url).first { $0.host == address } }
    }

    /// The inventory.
    package private(set) var text = ""
    /// What an agent cannot take care of, and why; none: the cluster can be adopted.
    package private(set) var refusals: [String] = []
    /// What could not be found out, and how to tell it.
    package private(set) var unknown: [String] = []
    /// What is so, has no place in an inventory, and counts again when Covey runs the member.
    package private(set) var remarks: [String] = []
    /// Certificates by host: the name agents look for, and where the file is.
    package private(set) var certificates: [String: [String: String]] = [:]

    /// Whether members speak TLS with clients, and with each other.
    package private(set) var clientsUseTLS = true
    package private(set) var peersUseTLS = true

    private let members: [Member]
    private let cluster: String

    /// On each host: links to the certificates its server uses.
    package static func folder(_ cluster: String) -> String { "/etc/covey/\(cluster)/given" }

    package init(_ cluster: String, _ members: [Member]) {
        self.cluster = cluster
        self.members = members.sorted { $0.name < $1.name }
        clientsUseTLS = speakTLS("clients") { $0.client?.usesTLS }
        peersUseTLS = speakTLS("each other") { $0.peerURLs.first.flatMap(url)?.usesTLS }
        for member in self.members { judge(member) }
        if Set(members.map(\.name)).count < members.count {
            refusals.append("members share a name; start each with a --name of its own")
        }
        text = inventory()
    }

    /// An inventory has one answer for all members.
    private mutating func speakTLS(_ whom: String, _ usesTLS: (Member) -> Bool?) -> Bool {
        let open = members.filter { usesTLS($0) == false }.map(\.name)
        guard !open.isEmpty, let other = members.first(where: { usesTLS($0) == true }) else { return open.isEmpty }
        refusals.append(
            "\(open.joined(separator: ", ")) and \(other.name) do not speak with \(whom) in the same way, one without TLS and one with it; "
                + "have all members do the same first")
        return true
    }

    // MARK: One member

    private mutating func judge(_ member: Member) {
        let name = member.name
        guard !name.isEmpty else {
            refusals.append("a member at \(member.peerURLs.joined(separator: ", ")) has never started; start it or remove it")
            return
        }
        if member.isLearner { refusals.append("\(name) is a learner: promote or remove it first (etcdctl member promote)") }
        addresses(member)
        guard let process = member.process else {
            unknown.append(
                "\(name): \(member.problem). Its unit, data directory and certificates are unknown: see --remote-shell")
            return
        }
        if !process.problem.isEmpty { unknown.append("\(name): \(process.problem)") }
        if let unit = member.unit {
            if Inventory.Host.sharedUnits.contains(unit) {
                remarks.append(
                    "\(name) is run by \(unit), which runs more than it. Its health, certificates and backups are looked after; it is not "
                        + "stopped. To walk it onto Covey: docs/kubernetes.md, Moving in")
            }
        } else if case .other(let what) = process.keeper {
            refusals.append("\(name) is run by \(what), and not by a service: give it one that starts it with the host")
        }
        files(member)
        remark(member)
    }

    private mutating func addresses(_ member: Member) {
        let peers = member.peerURLs.compactMap(url)
        let clients = member.clientURLs.compactMap(url)
        if peers.count != 1 {
            refusals.append("\(member.name) has \(peers.count) URLs for peers; one is wanted: etcdctl member update")
        }
        if let peer = peers.first, member.client == nil {
            refusals.append(
                "\(member.name) is \(peer.host) for peers and \(clients.map(\.host).joined(separator: ", ")) for clients; there can be one "
                    + "address for both: advertise that one to clients, too (--advertise-client-urls)")
        }
    }

    /// What agents call it, and by which flag the server knows it.
    private static let files: [(name: String, flags: [String])] = [
        ("server.crt", ["cert-file"]), ("server.key", ["key-file"]), ("client-ca.crt", ["trusted-ca-file"]),
        ("peer.crt", ["peer-cert-file"]), ("peer.key", ["peer-key-file"]), ("peer-ca.crt", ["peer-trusted-ca-file"]),
        // What the server shows when it asks itself is a client's certificate as well.
        ("client.crt", ["client-cert-file", "cert-file"]), ("client.key", ["client-key-file", "key-file"]),
    ]

    private mutating func files(_ member: Member) {
        let settings = member.settings
        var found: [String: String] = [:]
        for (name, flags) in Self.files where name.hasPrefix("peer") ? peersUseTLS : clientsUseTLS {
            guard let path = flags.lazy.compactMap({ settings[$0] }).first(where: { !$0.isEmpty }) else {
                if !["client.crt", "client.key"].contains(name) {
                    refusals.append("\(member.name) speaks TLS and has no --\(flags[0]): who has TLS is known by a certificate here")
                }
                continue
            }
            if path.hasPrefix("/") {
                found[name] = path
            } else {
                refusals.append("\(member.name): --\(flags[0])=\(path) is no path from the root; agents cannot find it")
            }
        }
        certificates[member.name] = found
    }

    /// What an inventory says in its own words, what is the cluster's history, and what says how the process is looked at.
    private static let known: Set<String> = [
        "name", "data-dir", "wal-dir", "listen-peer-urls", "listen-client-urls", "listen-metrics-urls", "advertise-client-urls",
        "initial-advertise-peer-urls", "initial-cluster", "initial-cluster-state", "initial-cluster-token", "config-file", "cert-file",
        "key-file", "client-cert-file", "client-key-file", "client-cert-auth", "trusted-ca-file", "peer-cert-file", "peer-key-file",
        "peer-client-cert-auth", "peer-client-cert-file", "peer-client-key-file", "peer-trusted-ca-file", "quota-backend-bytes",
        "heartbeat-interval", "election-timeout", "snapshot-count", "max-request-bytes", "max-txn-ops", "auto-compaction-mode",
        "auto-compaction-retention", "pre-vote", "watch-progress-notify-interval", "experimental-watch-progress-notify-interval", "logger",
        "log-level", "log-outputs", "log-package-levels", "debug", "metrics", "enable-grpc-gateway", "unsupported-arch",
        "strict-reconfig-check",
        "feature-gates", "initial-corrupt-check", "experimental-initial-corrupt-check", "corrupt-check-time",
        "experimental-corrupt-check-time", "enable-v2", "image-tag",
    ]

    private mutating func remark(_ member: Member) {
        let others = member.settings.filter { !Self.known.contains($0.key) }.keys.sorted()
        guard !others.isEmpty else { return }
        remarks.append(
            "\(member.name) also has \(others.map { "--" + $0 }.joined(separator: ", ")). That counts as long as its own unit runs it; for "
                + "Covey's server write it to /etc/covey/\(cluster)/server.d/own.yaml on the host")
    }

    // MARK: The inventory

    /// What all of them have; an inventory has one for the cluster.
    private mutating func common(_ flag: String, _ isRefused: Bool = false) -> String? {
        let found = members.filter { $0.process != nil }.map { ($0.name, $0.settings[flag] ?? "") }
        guard Set(found.map(\.1)).count > 1 else { return found.first.flatMap { $0.1.isEmpty ? nil : $0.1 } }
        let list = found.map { "\($0) \($1.isEmpty ? "none" : $1)" }.joined(separator: ", ")
        if isRefused {
            refusals.append("members have different values of --\(flag) (\(list)), and an inventory has one for all")
        } else {
            remarks.append("members have different values of --\(flag): \(list); the inventory has the first")
        }
        return found.lazy.map(\.1).first { !$0.isEmpty }
    }

    private mutating func inventory() -> String {
        var out = """
            # As `covey adopt` found it. The members keep the settings of their own units until `covey migrate --to covey`.
            metadata: {name: \(cluster)}
            spec:

            """
        let programs = Set(members.compactMap { $0.process?.program }).sorted()
        out += "  server: {engine: etcd\(programs.first.map { ", program: \(quoted($0))" } ?? "")}\n"
        out += storage() + tuning()
        if listensElsewhere { out += "  network: {listen: 0.0.0.0}\n" }
        let leaves = "{mode: leaves, folder: \(Self.folder(cluster))}"
        // What is not encrypted is to be seen by everybody who opens the file.
        let open = "{mode: none}  # not encrypted, as it was found"
        out += "  tls:\n    clientCA: \(clientsUseTLS ? leaves : open)\n    peerCA: \(peersUseTLS ? leaves : open)\n"
        if members.count.isMultiple(of: 2) { out += "  policy: {evenVoters: true}\n" }
        out += "  hosts:\n"
        for member in members { out += "    \(member.name): \(host(member))\n" }
        return out
    }

    private mutating func storage() -> String {
        let quota = common("quota-backend-bytes").flatMap { Int64($0) }.flatMap { $0 > 0 ? $0 : nil } ?? 2 << 30
        var entries = ["quota: \(SizeText.format(quota))"]
        if let wal = common("wal-dir", true) { entries.insert("walDir: \(quoted(wal))", at: 0) }
        if let data = common("data-dir", true) {
            entries.insert("dataDir: \(quoted(data))", at: 0)
        } else if members.contains(where: { $0.process != nil }) {
            refusals.append("no --data-dir is set: the data is where the service happens to be started; set it")
        }
        return "  storage: {\(entries.joined(separator: ", "))}\n"
    }

    private mutating func tuning() -> String {
        var entries: [String] = []
        if let beat = common("heartbeat-interval"), beat != "100" { entries.append("heartbeat: \(beat)ms") }
        if let election = common("election-timeout"), election != "1000" { entries.append("election: \(election)ms") }
        if let most = common("max-request-bytes").flatMap({ Int64($0) }), most != 1536 << 10 {
            entries.append("requestMax: \(SizeText.format(most))")
        }
        if let most = common("max-txn-ops"), most != "128" { entries.append("transactionMax: \(most)") }
        if let count = common("snapshot-count") { entries.append("snapshotEntries: \(count)") }
        let progress = common("watch-progress-notify-interval") ?? common("experimental-watch-progress-notify-interval")
        if let progress { entries.append("watchProgress: \(progress)") }
        entries.append("autoCompaction: \(compaction())")
        return "  tuning: {\(entries.joined(separator: ", "))}\n"
    }

    /// etcd keeps everything unless it is told; a number alone is hours.
    private mutating func compaction() -> String {
        let mode = common("auto-compaction-mode") ?? "periodic"
        guard let kept = common("auto-compaction-retention"), kept != "0" else { return "{mode: 'off'}" }
        let isNumber = kept.utf8.allSatisfy { (0x30...0x39).contains($0) }
        return "{mode: \(mode), retention: \(mode == "periodic" && isNumber ? kept + "h" : quoted(kept))}"
    }

    /// On more than the host's own address: clients may come by any of them.
    private var listensElsewhere: Bool {
        members.contains { member in
            (member.settings["listen-client-urls"] ?? "").split(separator: ",").compactMap { url(String($0)) }
                .contains { $0.host != member.address }
        }
    }

    private func host(_ member: Member) -> String {
        var entries = ["address: \(quoted(member.address))"]
        if let port = member.client?.port, port != "2379" {
            entries.append("client: \(port)")
        }
        if let port = member.peerURLs.first.flatMap(url)?.port, port != "2380" { entries.append("peer: \(port)") }
        let metrics = (member.settings["listen-metrics-urls"] ?? "").split(separator: ",").compactMap { url(String($0)) }
        if let port = metrics.first(where: { !$0.usesTLS })?.port, port != "2381" { entries.append("metrics: \(port)") }
        if let unit = member.unit { entries.append("unit: \(quoted(unit))") }
        return "{\(entries.joined(separator: ", "))}"
    }

    /// What others have written is text, whatever YAML would make of it.
    private func quoted(_ text: String) -> String {
        let isPlain = text.utf8.allSatisfy { byte in
            switch byte {
            case 0x2d...0x39, 0x41...0x5a, 0x5f, 0x61...0x7a: true
            default: false
            }
        }
        return isPlain && !text.isEmpty && !text.hasPrefix("-") ? text : "'" + text.replacing("'", with: "''") + "'"
    }
}

/// What is no URL is nothing to compare.
private func url(_ text: String) -> MemberURL? { try? URLList.parseOne(text) }
