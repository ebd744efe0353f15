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

struct ClusterLook: Sendable {
    /// Where this command runs, which decides where it finds the ledger and the certificates.
    private enum Standpoint: Sendable {
        /// On a machine with a cluster of `covey up`.
        case local
        /// On the operator's machine.
        case fleet
        /// On a host. Its agent leaves a copy of the ledger beside the inventory.
        case host(folder: String)
        /// On a host with an inventory file but no cluster yet.
        case waiting(news: String)
        /// Anywhere else. Only the inventory is known.
        case outside
    }

    let file: InventoryFile
    let folder: StateFolder
    let credentials: Credentials
    private let standpoint: Standpoint

    private var inventory: Inventory { file.inventory }

    /// An empty path stands for the usual place.
    init(_ file: InventoryFile, stateFolder: String, credentials given: Credentials = .none) {
        self.file = file
        folder = StateFolder(stateFolder, cluster: file.inventory.name)
        let beside = file.path.lastIndex(of: "/").map { String(file.path[..<$0]) } ?? "."
        let isProcesses = file.inventory.supervisor == .processes
        var usual = folder.client
        if FileSystem.exists(FleetAuthorities.operatorFolder(folder) + "/agent.crt") {
            standpoint = .fleet
        } else if let own = ["", "/" + file.inventory.name].map({ beside + $0 }).first(where: {
            FileSystem.exists($0 + "/ledger.json") && (file.inventory.clientCA.isNone || FileSystem.exists($0 + "/client"))
        }) {
            standpoint = .host(folder: own)
            usual = own + "/client"
        } else if let news = FileNews.left(in: "\(beside)/\(file.inventory.name)") {
            standpoint = .waiting(news: news)
        } else if isProcesses {
            standpoint = .local
        } else {
            standpoint = .outside
            if !FileSystem.exists(folder.client + "/client.crt") {
                usual = HostFiles.configurationFolder(file.inventory.name) + "/client"
            }
        }
        if file.inventory.clientCA.isNone {
            credentials = .none
            return
        }
        credentials = Credentials(
            trustedCA: given.trustedCA.isEmpty ? usual + "/ca.crt" : given.trustedCA,
            certificate: given.certificate.isEmpty ? usual + "/client.crt" : given.certificate,
            key: given.key.isEmpty ? usual + "/client.key" : given.key)
    }

    /// Call this before asking anything, because without a cluster there are no credentials either.
    func prepare() throws(CommandFailure) {
        switch standpoint {
        case .local: _ = try localLedger()
        case .fleet: FleetAuthorities.renewOperator(folder, inventory)
        case .waiting(let news): throw CommandFailure(code: 3, text: "there is no cluster \(inventory.name) yet. \(news)")
        case .outside where !credentials.areNone && !FileSystem.exists(credentials.certificate):
            throw CommandFailure(
                code: ClusterReport.Level.unknown.exitCode,
                text: "cannot query cluster \(inventory.name): this machine has no certificate for it "
                    + "(\(credentials.certificate)). To manage the cluster from here: covey operator request NAME")
        case .host, .outside: break
        }
    }

    /// Nil when agents cannot be asked from here.
    func agents() throws(CommandFailure) -> Agents? {
        guard case .fleet = standpoint else { return nil }
        try renewOperator()
        do throws(FleetFailure) { return try Agents(inventory, folder) } catch {
            throw CommandFailure(code: error.code, text: error.text)
        }
    }

    func observe(_ gateway: Gateway, _ agents: Agents?, _ memory: inout StatusMemory)
        async throws(CommandFailure) -> ClusterReport
    {
        var evidence = ClusterReport.Evidence()
        var notes: [String] = []
        var early: [String: MemberView] = [:]
        switch standpoint {
        case .local:
            evidence.ledger = try localLedger()
            evidence.certificates = localCertificates()
            evidence.disks = localDisks()
            if FolderLock.holder(of: folder.lock).isEmpty {
                notes.append("`covey up` is not running; start it: covey up \(file.path)")
            }
        case .fleet:
            guard let agents else { unreachable("an operator's machine has an agent client") }
            // Asked at the same time, because the members are known only after the agents have answered.
            async let answers = [String: MemberView].observe(inventory.hosts, gateway)
            let hosts = inventory.hosts.map(\.name)
            var seen = await agents.observe(hosts, inventory.name, isPatient: false)
            early = await answers
            // An agent may be busy for some seconds. Beside a member that serves it is asked again, before it is called silent.
            let busy = hosts.filter { seen[$0] == nil && (early[$0]?.isAnswering ?? false) }
            if !busy.isEmpty { seen.merge(await agents.observe(busy, inventory.name, isPatient: false)) { _, later in later } }
            evidence = await judge(seen, agents)
            evidence.applyCommand = "covey apply -f \(file.path)"
            if evidence.ledger == nil && !evidence.isBlind && evidence.silentAgents.isEmpty {
                let news = evidence.news.map { "\n  - \($0)" }.joined()
                throw CommandFailure(
                    code: 3, text: "no agent has a record of cluster \(inventory.name); create it: \(evidence.applyCommand)\(news)")
            }
            evidence.ledger = evidence.ledger ?? memory.ledger
        case .host(let folder):
            let path = folder + "/ledger.json"
            evidence.ledger = try Ledger.load(path)
            evidence.source = path
            if let news = FileNews.left(in: folder) { evidence.news.append(news) }
            evidence.applyCommand = "covey apply"
        case .waiting, .outside: break
        }
        let members =
            evidence.ledger.map { ledger in
                inventory.hosts.filter(ledger.has) + ClusterReport.strangers(inventory, ledger)
            } ?? inventory.voters
        // When agents do not accept the caller, their public pages still answer.
        let isHost = if case .host = standpoint { true } else { false }
        async let pages = isHost ? HostPages.ask(members, inventory.name, gateway) : [:]
        async let own = isHost ? HostPages.askOwn(inventory, gateway) : nil
        let known = early
        var views = await [String: MemberView].observe(members.filter { known[$0.name] == nil }, gateway)
        for member in members { views[member.name] = views[member.name] ?? known[member.name] }
        if isHost { evidence.take(await pages, await own) }
        let now = Clock.wall()
        evidence.observed = now
        evidence.ages = memory.remember(&views, now)
        memory.ledger = evidence.ledger
        var report = ClusterReport(inventory, evidence, views)
        report.reasons += notes
        return report
    }

    /// On a machine with the authorities, every command renews the operator's own certificates in time.
    private func renewOperator() throws(CommandFailure) {
        let path = FleetAuthorities.operatorFolder(folder) + "/agent.crt"
        let now = Int64(Clock.wall() / 1_000_000_000)
        do throws(PKIError) {
            guard FleetAuthorities.areHere(folder) else {
                if let leaf = try Certificate.load(path).first, leaf.notAfter <= now {
                    throw PKIError.library(what: path, reason: "has expired; \(OperatorGrant.wayBack)")
                }
                return
            }
            do throws(PKIError) { _ = try FleetAuthorities(folder, inventory) } catch {
                // Told by `prepare`. Who only looks needs no authority while these are good.
                guard let leaf = try Certificate.load(path).first, leaf.notAfter > now else { throw error }
            }
        } catch { throw CommandFailure(code: 3, text: "\(error)") }
    }

    private func localLedger() throws(CommandFailure) -> Ledger {
        guard FileSystem.exists(folder.ledger) else {
            throw CommandFailure(
                code: 3, text: "there is no cluster \(inventory.name) in \(folder.root); create it: covey up \(file.path)"
            )
        }
        guard let ledger = try Ledger.load(folder.ledger) else {
            throw CommandFailure(code: 1, text: "\(folder.ledger) is not a valid membership ledger")
        }
        return ledger
    }

    private func localCertificates() -> [String: Int64] {
        let now = Int64(Clock.wall() / 1_000_000_000)
        var certificates: [String: Int64] = [:]
        for host in inventory.voters {
            // The report says when a certificate cannot be read.
            let leaf = try? Certificate.load("\(folder.tls(host.name))/\(CertificateFiles.server)").first
            certificates[host.name] = leaf?.secondsLeft(now: now)
        }
        return certificates
    }

    private func localDisks() -> [String: DiskRoom] {
        var disks: [String: DiskRoom] = [:]
        for host in inventory.voters {
            disks[host.name] = DiskSpace.room(folder.data(host.name)).map { DiskRoom(freeBytes: $0.free, sizeBytes: $0.size) }
        }
        return disks
    }

    private func judge(_ seen: [String: AgentPB.ObserveResponse], _ agents: Agents) async -> ClusterReport.Evidence {
        var evidence = ClusterReport.Evidence()
        let voided = Set(seen.values.flatMap(\.voided))
        evidence.ledger = Ledger.newest(seen.values.compactMap { Ledger(text: $0.ledger) }.filter { !voided.contains($0.token) })
        evidence.source = "agents of \(seen.keys.sorted().joined(separator: ", "))"
        let inEffect = seen.values.filter { $0.inventoryDigest == evidence.ledger?.digest.hex }
        evidence.generationInEffect = inEffect.map(\.inventoryGeneration).max() ?? 0
        evidence.silentAgents = Set(inventory.hosts.map(\.name).filter { seen[$0] == nil })
        evidence.isBlind = seen.isEmpty
        evidence.news = FileNews.lines(seen) + IdentityNews.lines(inventory, seen)
        for (host, end) in await agents.endedIdentities(evidence.silentAgents.sorted()).sorted(by: { $0.key < $1.key }) {
            evidence.news.append("\(host): \(AgentIdentity.ended(host, end))")
        }
        let now = Int64(Clock.wall() / 1_000_000_000)
        var certificates: [String: Int64] = [:]
        for (host, agent) in seen {
            if !agent.host.isEmpty, agent.host != host {
                evidence.news.append("\(host) was enrolled as \(agent.host): use that name in the inventory")
            }
            // The one that ends first is the one that counts.
            certificates[host] = agent.certificates.map { $0.notAfter - now }.min()
            if let own = agent.agentCertificate { evidence.identities[host] = own.notAfter - now }
            if !agent.slot.isEmpty, agent.unit?.active == "active" {
                evidence.slots[host] = .init(runs: agent.runningSlot, next: agent.slot)
            }
            if agent.syncTime > 0 { evidence.syncTimes[host] = agent.syncTime }
            evidence.take(host, agent)
            if let unit = agent.unit, unit.active != "active" {
                evidence.units[host] =
                    "\(unit.isMasked ? "masked" : unit.active) (exit \(unit.exitStatus))"
                    // Whoever is in trouble is told of below, in better words.
                    + (unit.lastWords.isEmpty || evidence.troubles[host] != nil ? "" : ", last error: \(unit.lastWords)")
            }
        }
        evidence.certificates = certificates
        // A reinstalled host knows nothing about its former data.
        for member in evidence.ledger?.members ?? [] where member.wasStarted {
            guard let agent = seen[member.name], !agent.hasData, !Trouble.isDataAway(by: agent.operation, agent.unit) else { continue }
            if evidence.troubles[member.name] == nil {
                evidence.troubles[member.name] = ["\(Trouble.data.text): covey member rebuild \(member.name)"]
            }
        }
        return evidence
    }
}

/// What silent members said when they last answered, shown with its age.
struct StatusMemory {
    var ledger: Ledger?
    private var last: [String: (facts: MemberView.Facts, at: UInt64)] = [:]

    /// Fills in the last answers of silent members, and returns how many seconds old they are, by host.
    mutating func remember(_ views: inout [String: MemberView], _ now: UInt64) -> [String: Int64] {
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
