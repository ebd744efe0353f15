// Looks at a cluster from wherever a command runs. `covey status`, `covey top` and the status page show the result. The ledger
// decides who is a member: that of a local cluster, that of the agents where the operator's identity is present, or the copy on a
// host.

import AgentAPI
import Certificates
import Crypto
import Inventory
import Linux
import Operations
import Planner
import Primitives
import Protobuf

struct ClusterObserver: Sendable {
    /// Where this command runs, which decides where it finds the ledger and the certificates.
    private enum ObservationSource: Sendable {
        /// On a machine with a cluster of `covey up`.
        case local
        /// On the operator's machine.
        case fleet
        /// On a host. Its agent leaves a copy of the ledger beside the inventory.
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

    /// An empty path stands for the usual place.
    init(_ file: InventoryFile, stateDirectory: String, credentials given: TLSCredentials = .none) {
        self.file = file
        directory = StateDirectory(stateDirectory, cluster: file.inventory.name)
        let beside = file.path.lastIndex(of: "/").map { String(file.path[..<$0]) } ?? "."
        let isProcesses = file.inventory.supervisor == .processes
        var usual = directory.client
        if FileSystem.isAccessible(ClusterCAs.operatorDirectory(directory) + "/agent.crt") {
            vantagePoint = .fleet
        } else if let own = ["", "/" + file.inventory.name].map({ beside + $0 }).first(where: {
            FileSystem.isAccessible($0 + "/ledger.json") && (file.inventory.clientCA.isNone || FileSystem.isAccessible($0 + "/client"))
        }) {
            vantagePoint = .host(directory: own)
            usual = own + "/client"
        } else if let note = InventoryFileStatus.readLocal(in: "\(beside)/\(file.inventory.name)") {
            vantagePoint = .waiting(note: note)
        } else if isProcesses {
            vantagePoint = .local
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

    /// Call this before asking anything, because without a cluster there are no credentials either.
    func prepare() throws(CommandFailure) {
        switch vantagePoint {
        case .local: _ = try localLedger()
        case .fleet: ClusterCAs.renewOperator(directory, inventory)
        case .waiting(let note): throw CommandFailure(code: 3, text: "there is no cluster \(inventory.name) yet. \(note)")
        case .outside where !credentials.isPlaintext && !FileSystem.isAccessible(credentials.certificate):
            throw CommandFailure(
                code: ClusterReport.HealthLevel.unknown.exitCode,
                text: "cannot query cluster \(inventory.name): this machine has no certificate for it "
                    + "(\(credentials.certificate)). To manage the cluster from here: covey operator request NAME")
        case .host, .outside: break
        }
    }

    /// Nil when agents cannot be asked from here.
    func agents() throws(CommandFailure) -> AgentClient? {
        guard case .fleet = vantagePoint else { return nil }
        try renewOperator()
        do throws(OperationError) { return try AgentClient(inventory, directory) } catch {
            throw CommandFailure(code: error.code, text: error.text)
        }
    }

    func observe(_ memberHTTP: MemberHTTPClient, _ agents: AgentClient?, _ memory: inout LastKnownStatus)
        async throws(CommandFailure) -> ClusterReport
    {
        var evidence = ClusterReport.Observations()
        var notes: [String] = []
        var early: [String: MemberView] = [:]
        switch vantagePoint {
        case .local:
            evidence.ledger = try localLedger()
            evidence.certificates = localCertificates()
            evidence.disks = localDisks()
            do throws(SystemError) {
                if try StateDirectoryLock.holder(of: directory.lock).isEmpty {
                    notes.append("`covey up` is not running; start it: covey up \(file.path)")
                }
            } catch { notes.append("cannot determine whether `covey up` is running: \(error)") }
        case .fleet:
            guard let agents else { unreachable("an operator's machine has an agent client") }
            // Asked at the same time, because the members are known only after the agents have answered.
            async let responses = [String: MemberView].observe(inventory.hosts, memberHTTP)
            let hosts = inventory.hosts.map(\.name)
            var seen = await agents.observe(hosts, inventory.name, retriesWhenBusy: false)
            early = await responses
            // An agent may be busy for some seconds. Beside a member that serves it is asked again, before it is called silent.
            let busy = hosts.filter { seen[$0] == nil && (early[$0]?.isReachable ?? false) }
            if !busy.isEmpty { seen.merge(await agents.observe(busy, inventory.name, retriesWhenBusy: false)) { _, later in later } }
            evidence = await collectEvidence(seen, agents)
            evidence.applyCommand = "covey apply -f \(file.path)"
            if evidence.ledger == nil && !evidence.allAgentsUnreachable && evidence.unreachableAgents.isEmpty {
                let note = evidence.notes.map { "\n  - \($0)" }.joined()
                throw CommandFailure(
                    code: 3, text: "no agent has a record of cluster \(inventory.name); create it: \(evidence.applyCommand)\(note)")
            }
            evidence.ledger = evidence.ledger ?? memory.ledger
        case .host(let directory):
            let path = directory + "/ledger.json"
            evidence.ledger = try Ledger.load(path)
            evidence.source = path
            if let note = InventoryFileStatus.readLocal(in: directory) { evidence.notes.append(note) }
            evidence.applyCommand = "covey apply"
        case .waiting, .outside: break
        }
        let members =
            evidence.ledger.map { ledger in
                inventory.hosts.filter(ledger.has) + ClusterReport.membersMissingFromInventory(inventory, ledger)
            } ?? inventory.voters
        // When agents do not accept the caller, their public pages still answer.
        let isHost = if case .host = vantagePoint { true } else { false }
        async let pages = isHost ? AgentMetricsScraper.scrape(members, inventory.name, memberHTTP) : [:]
        async let own = isHost ? AgentMetricsScraper.scrapeLocalAgent(inventory, memberHTTP) : nil
        let known = early
        var views = await [String: MemberView].observe(members.filter { known[$0.name] == nil }, memberHTTP)
        for member in members { views[member.name] = views[member.name] ?? known[member.name] }
        if isHost { evidence.add(await pages, await own) }
        let now = Clock.wall()
        evidence.observed = now
        evidence.ages = memory.fillInUnreachable(&views, now)
        memory.ledger = evidence.ledger
        var report = ClusterReport(inventory, evidence, views)
        report.reasons += notes
        return report
    }

    /// On a machine with the authorities, every command renews the operator's own certificates in time.
    private func renewOperator() throws(CommandFailure) {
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
                // Told by `prepare`. Who only looks needs no authority while these are good.
                guard let leaf = try Certificate.load(path).first, leaf.notAfter > now else { throw error }
            }
        } catch { throw CommandFailure(code: 3, text: "\(error)") }
    }

    private func localLedger() throws(CommandFailure) -> Ledger {
        guard FileSystem.mayExist(directory.ledger) else {
            throw CommandFailure(
                code: 3, text: "there is no cluster \(inventory.name) in \(directory.root); create it: covey up \(file.path)"
            )
        }
        guard let ledger = try Ledger.load(directory.ledger) else {
            throw CommandFailure(code: 1, text: "\(directory.ledger) is not a valid membership ledger")
        }
        return ledger
    }

    private func localCertificates() -> [String: Int64] {
        let now = Int64(Clock.wall() / 1_000_000_000)
        var certificates: [String: Int64] = [:]
        for host in inventory.voters {
            // The report says when a certificate cannot be read.
            let leaf = try? Certificate.load("\(directory.tls(host.name))/\(CertificateFiles.server)").first
            certificates[host.name] = leaf?.secondsLeft(now: now)
        }
        return certificates
    }

    private func localDisks() -> [String: DiskCapacity] {
        var disks: [String: DiskCapacity] = [:]
        for host in inventory.voters {
            disks[host.name] = DiskSpace.usage(directory.data(host.name)).map { DiskCapacity(freeBytes: $0.free, sizeBytes: $0.size) }
        }
        return disks
    }

    private func collectEvidence(_ seen: [String: AgentPB.ObserveResponse], _ agents: AgentClient) async -> ClusterReport.Observations {
        var evidence = ClusterReport.Observations()
        let discardedTokens = Set(seen.values.flatMap(\.discardedTokens))
        evidence.ledger = Ledger.newest(seen.values.compactMap { Ledger(text: $0.ledger) }.filter { !discardedTokens.contains($0.token) })
        evidence.source = "agents of \(seen.keys.sorted().joined(separator: ", "))"
        let inEffect = seen.values.filter { $0.inventoryDigest == evidence.ledger?.digest.hex }
        evidence.generationInEffect = inEffect.map(\.inventoryGeneration).max() ?? 0
        evidence.unreachableAgents = Set(inventory.hosts.map(\.name).filter { seen[$0] == nil })
        evidence.allAgentsUnreachable = seen.isEmpty
        evidence.notes = InventoryFileStatus.lines(seen) + AgentCertificateWarnings.lines(inventory, seen)
        for (host, end) in await agents.expiredAgentCertificates(evidence.unreachableAgents.sorted()).sorted(by: { $0.key < $1.key }) {
            evidence.notes.append("\(host): \(AgentIdentity.expiredMessage(host, end))")
        }
        let now = Int64(Clock.wall() / 1_000_000_000)
        var certificates: [String: Int64] = [:]
        for (host, agent) in seen {
            if !agent.host.isEmpty, agent.host != host {
                evidence.notes.append("\(host) was enrolled as \(agent.host): use that name in the inventory")
            }
            // The one that ends first is the one that counts.
            certificates[host] = agent.certificates.map { $0.notAfter - now }.min()
            if let own = agent.agentCertificate { evidence.identities[host] = own.notAfter - now }
            if !agent.activeRelease.isEmpty, agent.unit?.active == "active" {
                evidence.releases[host] = .init(runs: agent.runningRelease, next: agent.activeRelease)
            }
            if agent.syncTime > 0 { evidence.syncTimes[host] = agent.syncTime }
            evidence.add(host, agent)
            if let unit = agent.unit, unit.active != "active" {
                evidence.units[host] =
                    "\(unit.isMasked ? "masked" : unit.active) (exit \(unit.exitStatus))"
                    // Whoever is in trouble is told of below, in better words.
                    + (unit.lastError.isEmpty || evidence.findings[host] != nil ? "" : ", last error: \(unit.lastError)")
            }
        }
        evidence.certificates = certificates
        // A reinstalled host knows nothing about its former data.
        for member in evidence.ledger?.members ?? [] where member.wasStarted {
            guard let agent = seen[member.name], !agent.hasData, !HealthProblem.isDataQuarantined(by: agent.operation, agent.unit) else {
                continue
            }
            if evidence.findings[member.name] == nil {
                evidence.findings[member.name] = ["\(HealthProblem.data.text): covey member rebuild \(member.name)"]
            }
        }
        return evidence
    }
}

/// What silent members said when they last answered, shown with its age.
struct LastKnownStatus {
    var ledger: Ledger?
    private var last: [String: (facts: MemberView.Facts, at: UInt64)] = [:]

    /// Fills in the last answers of silent members, and returns how many seconds old they are, by host.
    mutating func fillInUnreachable(_ views: inout [String: MemberView], _ now: UInt64) -> [String: Int64] {
        var ages: [String: Int64] = [:]
        for (host, view) in views {
            if let facts = view.facts {
                last[host] = (facts, now)
            } else if let old = last[host] {
                views[host]?.facts = old.facts
                ages[host] = Int64((now &- old.at) / 1_000_000_000)
            }
        }
        return ages
    }
}
