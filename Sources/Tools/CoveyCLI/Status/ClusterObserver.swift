// Observes a cluster from wherever a command runs, for `covey status`, `covey top` and the status page. An operator's machine and root on a
// host both observe it through the agents.

import Advice
import AgentProtocol
import Crypto
import IO
import Inventory
import Linux
import Operations
import Primitives
import Protobuf
import Rules
import Transport

struct ClusterObserver: Sendable {
    /// Where this command runs, which decides where it finds the membership and the certificates.
    private enum ObservationSource: Sendable {
        /// On the operator's machine.
        case `operator`
        case host(LocalHost)
        /// On a host with an inventory file but no cluster yet.
        case waiting(note: String)
        /// Anywhere else. Only the inventory is known.
        case outside
    }

    let file: InventoryFile
    let directory: StateDirectory
    let credentials: TLSCredentials
    private let vantagePoint: ObservationSource

    private var inventory: Inventory { file.inventory }

    /// The voters' client URLs, according to the newest record on this machine. An observation reports a record that is unreadable.
    var endpoints: [String] { ((try? directory.memberHosts(file)) ?? inventory.voters).map(\.clientURL) }

    private let probe = ClusterProbe()
    var localHost: LocalHost? { if case .host(let host) = vantagePoint { host } else { nil } }
    var isOnHost: Bool { localHost != nil }

    /// An empty path in `given` stands for the default location.
    init(_ file: InventoryFile, _ directory: StateDirectory, credentials given: TLSCredentials = .none) {
        self.file = file
        self.directory = directory
        file.addRoutes(directory)
        let beside = file.path.lastIndex(of: "/").map { String(file.path[..<$0]) } ?? "."
        var usual = directory.client
        if FileSystem.isAccessible(ClusterCAs.operatorDirectory(directory) + "/agent.crt") {
            vantagePoint = .operator
        } else if let own = ["", "/" + file.inventory.name].map({ beside + $0 }).first(where: {
            FileSystem.isAccessible($0 + "/ledger.json") && (file.inventory.clientCA.isNone || FileSystem.isAccessible($0 + "/client"))
        }) {
            vantagePoint = .host(LocalHost(directory: own, file.inventory))
            usual = own + "/client"
        } else if let note = InventoryFileStatus.readLocal(in: "\(beside)/\(file.inventory.name)") {
            vantagePoint = .waiting(note: note)
        } else {
            vantagePoint = .outside
            if !FileSystem.isAccessible(directory.client + "/client.crt") {
                usual = HostFileRenderer.configurationDirectory(file.inventory.name) + "/client"
            }
        }
        if file.inventory.clientCA.isNone {
            credentials = .none
            return
        }
        credentials = TLSCredentials(
            trustedCA: given.trustedCA.isEmpty ? usual + "/ca.crt" : given.trustedCA,
            certificate: given.certificate.isEmpty ? usual + "/client.crt" : given.certificate,
            key: given.key.isEmpty ? usual + "/client.key" : given.key)
    }

    /// Call this first: without a cluster there are no credentials either.
    func prepare() throws(OperationError) {
        try directory.checkOwner(file)
        switch vantagePoint {
        case .outside where inventory.supervisor == .processes && inventory.uid == nil:
            throw OperationError(.refused, text: "there is no cluster \(inventory.name) yet; create it: \(Remedy.up(inventory: file.path))")
        case .operator: ClusterCAs.renewOperator(directory, inventory)
        case .waiting(let note): throw OperationError(.refused, text: "there is no cluster \(inventory.name) yet. \(note)")
        case .outside where !credentials.isPlaintext && !FileSystem.isAccessible(credentials.certificate):
            throw OperationError(
                .unobservable,
                text: "this machine has no certificate for cluster \(inventory.name) in \(directory.root).\n\(ClusterCAs.noAccessAdvice)")
        case .host, .outside: break
        }
        SSHRouter.shared.prepare()
    }

    /// An operator observes through the agents, and has no client certificate until a lost client CA has been replaced.
    func httpClient(on loop: EventLoop) throws -> MemberHTTPClient {
        if case .operator = vantagePoint { MemberHTTPClient(lazilyOn: loop, credentials) } else { try MemberHTTPClient(loop, credentials) }
    }

    /// Nil unless this is an operator's machine. Reading needs no CA keys.
    func reader(storesRecords: Bool = true) throws(OperationError) -> ClusterReader? {
        guard case .operator = vantagePoint else { return nil }
        let (uid, own) = (try directory.uid(of: file), CallerIdentity.toAgents(directory))
        SSHRouter.shared.prepare()
        try renewOperator()
        do {
            let environment = Environment(
                transport: GRPCAgentTransport(own), runtime: SystemRuntime(InterruptHandler()),
                console: TerminalConsole(inventory, hooks: nil, confirmation: .refuse), signatures: try CertificateSignatures(own),
                files: OperatorFiles(inventoryPath: file.path, directory: directory, storesRecords: storesRecords), certificates: nil,
                owner: "")
            return try ClusterReader(AgentPool(uid: uid, inventory, environment.transport), environment)
        } catch { throw OperationError(error) }
    }

    func observe(_ reader: ClusterReader?, _ memory: inout LastKnownStatus)
        async throws(OperationError) -> ClusterReport
    {
        var report: ClusterReport
        let available = reader == nil ? try localHost?.reader() : reader
        if let reader = available {
            let view = await view(through: reader)
            try checkClusterExists(view)
            memory.operation = view.operation
            // The commands in a host's report are for an operator's machine.
            report = ClusterReport(
                source: file.document, view, file: isOnHost ? Remedy.defaultFile : file.path, now: Clock.wall(), isOnHost: isOnHost)
            if view.record?.openOperation == nil { report.notes += unfinishedRotations(distrusted: view.record?.distrustedCAs ?? []) }
            if let notice = try directory.outdatedAccessNotice(view.record, file: file.path) { report.notes.append(notice) }
            if view.agents.isEmpty {
                report.level = .unknown
                var advice = view.isCallerRejected && !isOnHost ? ClusterCAs.outdatedAdvice(directory.root) : "check this machine's network"
                if view.isCallerRejected, !isOnHost, try !directory.hostsWithRetiredCA(file).isEmpty {
                    advice =
                        "the hosts were ROLLED BACK to before a rotation of the agent CA, so revoked operators may have access. To give "
                        + "them this machine's CA again: \(Remedy.enroll(host: nil, .reclaiming).command(file: file.path))"
                }
                if FileSystem.isAccessible(directory.lock), bestEffort({ try StateDirectoryLock.holder(of: directory.lock) }) == "" {
                    report.symptoms = []
                    report.remedies = []
                    advice = "`covey up` is not running. Start it: \(Remedy.up(inventory: file.path))"
                }
                let text = "no agent is reachable, so the cluster's state is unknown: \(advice)"
                report.symptoms.insert(Symptom(.agentUnreachable, .unknown, text), at: 0)
            }
        } else if let localHost {
            report = try await observeWithoutAgent(localHost)
        } else {
            report = await probeMembers(ClusterReport.Observations(), file: file.path)
        }
        if report.level == .unknown { try localHost?.checkIsMember() }
        memory.fillInUnreachable(&report, Clock.wall())
        return report
    }

    /// Only the machine with the CAs knows about these.
    private func unfinishedRotations(distrusted: [String]) -> [String] {
        return [CAKind.agent, .client, .peer].filter { FileSystem.mayExist("\(directory.pki)/\($0.rawValue)-ca.crt") }.compactMap { role in
            do throws(PKIError) {
                guard case let store = try CAStore(directory.pki, role), store.next != nil || store.previous != nil else { return nil }
                // Another operator may have finished it.
                if distrusted.contains(Hexadecimal.encode((store.previous ?? store.current).fingerprint)) { return nil }
                return "the rotation of the \(role.rawValue) CA is unfinished, so the old CA is still trusted: "
                    + "\(Remedy.rotateCA(role: role.rawValue).command(file: file.path))"
            } catch { return "the \(role.rawValue) CA cannot be read: \(error)" }
        }
    }

    func view(through reader: ClusterReader) async -> ClusterView { await probe.view(through: reader, credentials) }

    private func checkClusterExists(_ view: ClusterView) throws(OperationError) {
        guard view.ledger == nil, view.record?.openOperation == nil, view.unreachable.isEmpty, view.invalidRecords.isEmpty else { return }
        let notes = view.agents.sorted { $0.key < $1.key }.compactMap { host, agent -> String? in
            guard let state = agent.file, !state.problem.isEmpty || !state.message.isEmpty else { return nil }
            return "\n  - \(host): \(state.path) \(state.problem.isEmpty ? state.message : "ignored: " + state.problem)"
        }
        if view.record?.endedTimelines.isEmpty == false {
            throw OperationError(
                .refused,
                text:
                    "cluster \(inventory.name) has no members. To bring its data back: \(Remedy.show(.quarantine)). "
                    + "To create an empty cluster: "
                    + Remedy.apply.command(file: file.path))
        }
        let apply = Remedy.apply.command(file: file.path)
        var next = inventory.hasAdoptedUnits ? "finish its adoption: \(Remedy.adopt)" : "create it: \(apply)"
        if try directory.isInherited() {
            let restore = Remedy.restoreBackup("latest", identity: "KEY-FILE").command(file: file.path)
            next = "restore it: \(restore)\nIf it is dead, to start again without its data: \(apply) --successor"
        }
        throw OperationError(.refused, text: "no agent has a record of cluster \(inventory.name); \(next)\(notes.joined())")
    }

    /// For the server's user, which has no certificate that agents accept. While the agent runs, `covey status` prints its report.
    private func observeWithoutAgent(_ host: LocalHost) async throws(OperationError) -> ClusterReport {
        guard try host.publishedHealth() == nil else { throw OperationError(.unobservable, text: "on a host, run this command with sudo") }
        var evidence = ClusterReport.Observations(ledger: try host.ledger(), source: host.ledgerPath, unreachableAgents: [try host.name()])
        evidence.notes = ["without its agent, this host sees only the members, and nothing else of the other hosts"]
        var report = await probeMembers(evidence, file: Remedy.defaultFile)
        // The rules mention an agent only if its member responds.
        if report.level == .healthy { report.level = .unknown }
        return report
    }

    private func probeMembers(_ evidence: ClusterReport.Observations, file: String) async -> ClusterReport {
        let views = await [String: MemberView].observe(evidence.ledger.map(members) ?? inventory.voters, credentials)
        var evidence = evidence
        evidence.observed = Clock.wall()
        evidence.file = file
        return ClusterReport(inventory, evidence, views)
    }

    private func members(_ ledger: Ledger) -> [Inventory.Host] {
        inventory.hosts.filter { ledger.has($0) || ledger.member(named: $0.name) != nil }
            + ClusterReport.membersMissingFromInventory(inventory, ledger)
    }

    /// On a machine with the CA keys, every command renews the operator's own certificates in time.
    private func renewOperator() throws(OperationError) {
        let path = ClusterCAs.operatorDirectory(directory) + "/agent.crt"
        let now = Int64(Clock.wall() / 1_000_000_000)
        do throws(PKIError) {
            guard ClusterCAs.areOnThisMachine(directory) else {
                if let leaf = try Certificate.load(path).first, leaf.notAfter <= now {
                    throw PKIError.library(what: path, reason: "has expired; \(OperatorCertificateGrant.renewalAdvice)")
                }
                return
            }
            do throws(PKIError) { _ = try ClusterCAs(directory, inventory) } catch {
                // `prepare` has reported the error. Reading needs no CA while the certificate is valid.
                guard let leaf = try Certificate.load(path).first, leaf.notAfter > now else { throw error }
            }
        } catch { throw OperationError(.refused, text: "\(error)") }
    }
}

/// What a repeated observation remembers.
struct LastKnownStatus {
    /// The current or last operation; nil unless the agents were queried.
    var operation: AgentPB.Operation?
    private var last: [String: (facts: MemberView.Facts, at: UInt64)] = [:]

    /// Shows the last response of each unreachable member, with its age. The health level is not affected.
    mutating func fillInUnreachable(_ report: inout ClusterReport, _ now: UInt64) {
        for (index, row) in report.rows.enumerated() where row.view != nil {
            if let facts = row.view?.facts {
                last[row.host.name] = (facts, now)
            } else if let old = last[row.host.name] {
                report.rows[index].view?.facts = old.facts
                report.rows[index].age = Int64((now - min(now, old.at)) / 1_000_000_000)
            }
        }
    }
}

extension StateDirectory {
    /// Fetches the record before a backup is read, because a target can hide an eviction or a revocation, and the hosts cannot.
    /// Nil if this machine has no identity for them.
    func askHosts(_ file: InventoryFile, excluding excluded: [String] = []) -> ClusterView? {
        do throws(OperationError) {
            // A stored record would lead the later commands of a rehearsal to the original's hosts.
            let hasRecord = try knownRecord() != nil
            guard file.inventory.uid != nil, let reader = try ClusterObserver(file, self).reader(storesRecords: hasRecord) else {
                return nil
            }
            reader.agents.exclude(excluded + (try evictedHosts()))
            return blockOn { await reader.observe(.hosts, policy: .probe) }
        } catch {
            // Backups must stay readable with an expired grant.
            TerminalOutput.error("! the hosts cannot be asked for recent evictions and revocations: \(error.text)\n")
            return nil
        }
    }
}
