// Observes a cluster from wherever a command runs, for `covey status`, `covey top` and the status page. The membership comes from the
// verified cluster record on an operator's machine, and from its copy on a host.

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
        /// On a host. Its agent leaves a copy of the membership beside the inventory.
        case host(directory: String)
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

    private let probes = MemberProbes()
    var isOnHost: Bool { if case .host = vantagePoint { true } else { false } }

    /// An empty path in `given` stands for the default location.
    init(_ file: InventoryFile, _ directory: StateDirectory, credentials given: TLSCredentials = .none) {
        self.file = file
        self.directory = directory
        let beside = file.path.lastIndex(of: "/").map { String(file.path[..<$0]) } ?? "."
        var usual = directory.client
        if FileSystem.isAccessible(ClusterCAs.operatorDirectory(directory) + "/agent.crt") {
            vantagePoint = .operator
        } else if let own = ["", "/" + file.inventory.name].map({ beside + $0 }).first(where: {
            FileSystem.isAccessible($0 + "/ledger.json") && (file.inventory.clientCA.isNone || FileSystem.isAccessible($0 + "/client"))
        }) {
            vantagePoint = .host(directory: own)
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
    }

    /// An operator observes through the agents, and has no client certificate until a lost client CA has been replaced.
    func httpClient(on loop: EventLoop) throws -> MemberHTTPClient {
        if case .operator = vantagePoint { MemberHTTPClient(lazilyOn: loop, credentials) } else { try MemberHTTPClient(loop, credentials) }
    }

    /// Nil unless this is an operator's machine. Reading needs no CA keys.
    func reader() throws(OperationError) -> ClusterReader? {
        guard case .operator = vantagePoint else { return nil }
        let (uid, own) = (try directory.uid(of: file), CallerIdentity.toAgents(directory))
        try renewOperator()
        do {
            let environment = Environment(
                transport: GRPCAgentTransport(own), runtime: SystemRuntime(InterruptHandler()),
                console: TerminalConsole(inventory, hooks: nil, confirmation: .refuse), signatures: try CertificateSignatures(own),
                files: OperatorFiles(inventoryPath: file.path, directory: directory), certificates: nil, owner: "")
            return try ClusterReader(AgentPool(uid: uid, inventory, environment.transport), environment)
        } catch { throw OperationError(error) }
    }

    func observe(_ memberHTTP: MemberHTTPClient, _ reader: ClusterReader?, _ memory: inout LastKnownStatus)
        async throws(OperationError) -> ClusterReport
    {
        var report: ClusterReport
        if let reader {
            let view = await view(through: reader)
            try checkClusterExists(view)
            memory.operation = view.operation
            report = ClusterReport(inventory, view, file: file.path, now: Clock.wall())
            if view.record?.openOperation == nil { report.notes += unfinishedRotations() }
            if view.agents.isEmpty {
                report.level = .unknown
                let isRejected = view.unreachable.values.contains { $0.contains("certificate") }
                var advice = isRejected ? ClusterCAs.outdatedAdvice(directory.root) : "check this machine's network"
                if FileSystem.isAccessible(directory.lock), bestEffort({ try StateDirectoryLock.holder(of: directory.lock) }) == "" {
                    (report.reasons, report.remedies) = ([], [])
                    advice = "`covey up` is not running. Start it: \(Remedy.up(inventory: file.path))"
                }
                report.reasons.insert("no agent is reachable, so the cluster's state is unknown: \(advice)", at: 0)
            }
        } else if case .host(let directory) = vantagePoint {
            report = try await observeFromHost(directory, memberHTTP)
        } else {
            report = await probeMembers(ClusterReport.Observations())
        }
        memory.fillInUnreachable(&report, Clock.wall())
        return report
    }

    /// Only the machine with the CAs knows about these.
    private func unfinishedRotations() -> [String] {
        return [CAKind.agent, .client, .peer].filter { FileSystem.mayExist("\(directory.pki)/\($0.rawValue)-ca.crt") }.compactMap { role in
            do throws(PKIError) {
                guard case let store = try CAStore(directory.pki, role), store.next != nil || store.previous != nil else { return nil }
                return "the rotation of the \(role.rawValue) CA is unfinished, so the old CA is still trusted: "
                    + "\(Remedy.rotateCA(role: role.rawValue).command(file: file.path))"
            } catch { return "the \(role.rawValue) CA cannot be read: \(error)" }
        }
    }

    /// A full view, in which members whose agents are unreachable were probed directly.
    func view(through reader: ClusterReader) async -> ClusterView {
        // The direct probes start now, so that a dead host costs one timeout and not two. Only those that are needed are awaited.
        let early = (reader.record?.hosts ?? inventory.hosts).filter { !reader.agents.excluded.contains($0.name) }
            .map { host in (host: host, report: Task { await probes.probe(host, credentials) }) }
        var view = await reader.observe(.full, policy: .probe)
        var direct: [String: AgentPB.MemberReport] = [:]
        let members = view.ledger?.members.map(\.name) ?? inventory.voters.map(\.name)
        for host in view.record?.hosts ?? inventory.hosts where view.agents[host.name] == nil && members.contains(host.name) {
            let task = early.first { $0.host.clientURL == host.clientURL }?.report
            direct[host.name] = if let task { await task.value } else { await probes.probe(host, credentials) }
        }
        // A failed TLS handshake shows that the member runs, and its reason explains more than the agent's timeout.
        func isRejected(_ report: AgentPB.MemberReport) -> Bool { report.rejection == .handshake }
        // An agent beside a running member may only be busy, so it gets a second chance.
        if direct.values.contains(where: { MemberView($0).isReachable || isRejected($0) }) {
            view = await reader.observe(.full, policy: .probe)
        }
        for (host, report) in direct where view.agents[host] == nil && (report.state != .unknown || isRejected(report)) {
            view.add(report, of: host)
        }
        return view
    }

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
            next = "restore it: \(restore)\nTo start again without its data: \(apply)"
        }
        throw OperationError(.refused, text: "no agent has a record of cluster \(inventory.name); \(next)\(notes.joined())")
    }

    /// Agents do not accept a caller without an operator certificate, so their public pages are read instead.
    private func observeFromHost(_ directory: String, _ memberHTTP: MemberHTTPClient) async throws(OperationError) -> ClusterReport {
        let path = directory + "/ledger.json"
        guard let ledger = try Ledger.load(path) else { throw OperationError(text: "\(path) is not a valid copy of the membership") }
        var evidence = ClusterReport.Observations(ledger: ledger, source: path, applyCommand: Remedy.apply.description)
        if let note = InventoryFileStatus.readLocal(in: directory) { evidence.notes.append(note) }
        async let pages = AgentMetricsScraper.scrape(members(ledger), inventory.name, memberHTTP)
        async let own = AgentMetricsScraper.scrapeLocalAgent(inventory, memberHTTP)
        let views = await [String: MemberView].observe(members(ledger), credentials)
        evidence.add(await pages, await own)
        evidence.observed = Clock.wall()
        let report = ClusterReport(inventory, evidence, views)
        guard report.level == .unknown, let name = bestEffort({ try FileSystem.read(directory + "/host") }),
            case let host = String(decoding: name.prefix { $0 != 0x0A }, as: UTF8.self), ledger.member(named: host) == nil
        else { return report }
        throw OperationError(
            .unobservable,
            text: "\(host) is not a member of cluster \(inventory.name), and cannot reach one. Run the command on a member's host")
    }

    private func probeMembers(_ evidence: ClusterReport.Observations) async -> ClusterReport {
        let views = await [String: MemberView].observe(evidence.ledger.map(members) ?? inventory.voters, credentials)
        var evidence = evidence
        (evidence.observed, evidence.file) = (Clock.wall(), file.path)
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

/// Probes members directly, and keeps the connections for the next observation.
private final class MemberProbes: Sendable {
    private let clients = Mutex<[String: MemberClient]>([:])

    func probe(_ host: Inventory.Host, _ credentials: TLSCredentials) async -> AgentPB.MemberReport {
        let client = clients.withLock { clients in
            let client = clients[host.clientURL] ?? MemberClient(host: host, address: host.address, credentials: credentials)
            clients[host.clientURL] = client
            return client
        }
        return await client.probe(isDetailed: true)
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
