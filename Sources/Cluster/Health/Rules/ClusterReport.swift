// Assesses a cluster's health from the ledger, the members' reports and the inventory. The ledger defines the membership; the inventory is
// only compared with it. The worst finding determines the health level.

import Advice
import CLI
import Compatibility
import Inventory
import JSON
import Primitives

package struct ClusterReport: Sendable, Equatable {
    package enum HealthLevel: Int, Sendable, Comparable, CaseIterable {
        case healthy, degraded, atRisk, noQuorum, unknown

        package static func < (a: HealthLevel, b: HealthLevel) -> Bool { a.rawValue < b.rawValue }

        package var name: String {
            switch self {
            case .healthy: "HEALTHY"
            case .degraded: "DEGRADED"
            case .atRisk: "AT-RISK"
            case .noQuorum: "NO-QUORUM"
            case .unknown: "UNKNOWN"
            }
        }

        /// The exit code of `covey status`. 10 is reserved for a healthy cluster that differs from its inventory, on request.
        package var exitCode: Int32 {
            switch self {
            case .healthy: 0
            case .degraded: 11
            case .atRisk: 12
            case .noQuorum: 13
            case .unknown: 14
            }
        }
    }

    package struct Row: Sendable, Equatable {
        package var host: Inventory.Host
        /// Whether the host is a member according to the ledger, or to the inventory if there is no ledger.
        package var isMember: Bool
        /// Whether it counts towards the quorum. The membership decides that if it is known, and otherwise the member's own report.
        package var isVoter = false
        /// What the member reports about itself; nil for spare hosts, which are not queried.
        package var view: MemberView?
        /// The remaining validity of the certificate for clients, in seconds; nil when it cannot be read.
        package var certificateSecondsLeft: Int64?
        /// The remaining validity of its agent's own certificate.
        package var identitySecondsLeft: Int64?
        /// Entries behind the most advanced member; nil when unknown.
        package var lag: UInt64?
        /// The state of the unit when it is not running, as its agent reports it: `failed (exit 1)`.
        package var unit: String?
        /// The directory name of the installed release that the member runs; nil when unknown.
        package var release: String?
        /// The 99th percentile of its log syncs in the last minute, in nanoseconds; nil when unknown.
        package var syncTime: UInt64?
        /// The age of the member's last response in seconds; nil if it has just responded.
        package var age: Int64?
        /// The file system with its data; nil when unknown.
        package var disk: DiskCapacity?
        var isAgentUnreachable = false

        /// Neither the member nor its agent says whether it runs.
        var isUnknown: Bool {
            #if PLANTED_DEFECTS
                if PlantedDefect.unreachableIsDown.isPlanted, isAgentUnreachable { return false }
            #endif
            // If another machine refuses connections to both, a firewall may be rejecting them.
            if case .down? = view?.health { return isAgentUnreachable && !AddressText.isLoopback(host.address) }
            return view?.isUnknown ?? true && unit == nil
        }

        package var role: String {
            if !isMember { return "spare" }
            guard let facts = view?.facts else { return "voter" }
            return facts.isLeader ? "leader" : facts.isLearner ? "learner" : "voter"
        }

        package var state: String {
            switch view?.health {
            case .healthy?: "ok"
            case .unhealthy(let reason)?: reason
            case .down?: "down"
            case .unknown?: "unknown"
            case nil: "-"
            }
        }
    }

    /// What applications can do.
    package enum Service: String, Sendable {
        case readWrite = "read-write"
        case readOnly = "read-only"
        case unavailable, unknown
    }

    /// What is being done without an operator.
    struct Repairs: Sendable, Equatable {
        /// By host, for a member that does not serve.
        var members: [String: String] = [:]
        /// For a NOSPACE alarm.
        var space: String?
    }

    package static let certificateWarning: Int64 = 7 * 86_400

    package var name: String
    package var level: HealthLevel
    /// Why the cluster is not healthy, in the order in which to act.
    package var symptoms: [Symptom] = []
    /// When each finding was first observed, in seconds since 1970. Only a `HealthTracker` knows that.
    var startTimes: [Finding.ID: Int64] = [:]
    var repairs = Repairs()
    /// The ID of the open operation, if its coordinator is at work.
    package internal(set) var runningOperation: String?
    /// The commands that the reasons recommend, the most urgent first.
    package var remedies: [Remedy] = []
    /// Which voters have to come back, if that would restore a lost quorum.
    package private(set) var wayToQuorum: String?
    /// The path of the inventory, for the commands in the reasons.
    package private(set) var file = Remedy.defaultFile
    /// How the cluster differs from its inventory.
    package var drift: [String] = []
    /// Informational messages that do not affect the health level.
    package var notes: [String] = []
    package var rows: [Row]
    package var votersHealthy: Int
    package var voters: Int
    package var quorum: Int
    /// How many more voters may fail.
    package var tolerance: Int
    package var leader: String?
    package var term: UInt64
    package var revision: Int64
    package var generation: Int64
    package var clusterID: String
    /// The time of the observation, in nanoseconds since 1970.
    package var observed: UInt64?
    /// Where the list of members comes from.
    package var source: String

    /// One line for each symptom.
    package var reasons: [String] { symptoms.map { $0.line(file: file) } }
    package var exitCode: Int32 { level.exitCode }
    /// Distinguishes a healthy cluster with drift, or in the middle of a change, from one that matches its inventory.
    package var detailedExitCode: Int32 { level == .healthy && (!drift.isEmpty || runningOperation != nil) ? 10 : level.exitCode }

    package var service: Service {
        func has(_ code: FindingCode) -> Bool { symptoms.contains { $0.code == code } }
        if level == .noQuorum || has(.closed) || has(.corruption) { return .unavailable }
        return level == .unknown ? .unknown : has(.noSpace) ? .readOnly : .readWrite
    }

    /// Everything known besides the members' own responses.
    package struct Observations: Sendable, Equatable {
        /// The cluster's ledger; nil if none can be read.
        package var ledger: Ledger?
        /// Where the ledger comes from.
        package var source = "ledger"
        /// The remaining validity of each host's certificate in seconds. A host without an entry has none that can be read. Nil
        /// when the certificates are on other hosts.
        package var certificates: [String: Int64]?
        /// The hosts whose certificates are due, but do not renew automatically.
        var dueCertificates: Set<String> = []
        /// By host, how to replace the certificate that expires first, if Covey does not issue it.
        var externalCertificates: [String: String] = [:]
        /// The remaining validity of the agents' own certificates in seconds, by host.
        package var identities: [String: Int64] = [:]
        /// Hosts whose agents are unreachable, so their certificates are unknown.
        package var unreachableAgents: Set<String> = []
        /// The state of each unit that is not running, by host.
        package var units: [String: String] = [:]
        /// By host, for releases that Covey installed: the release that is running, and the one used at the next start.
        package var releases: [String: Releases] = [:]
        package var settledRelease: String?
        /// Each member's p99 fsync latency in nanoseconds, by host.
        package var syncTimes: [String: UInt64] = [:]
        /// The file system with each member's data, by host.
        package var disks: [String: DiskCapacity] = [:]
        /// The command that makes the cluster match the inventory.
        package var applyCommand = Remedy.apply.description
        /// Informational notes from agents, such as the reconciler's status.
        package var notes: [String] = []
        /// What the hosts report about themselves.
        var problems: [Symptom] = []
        /// By host, its drift and its local overrides.
        package var differences: [String: [String]] = [:]
        package var localSettings: [String: [String]] = [:]
        package var observed: UInt64?
        /// The generation of the inventory in effect; 0 if it has none or is unknown.
        package var generationInEffect: Int64 = 0
        /// The number of voters in that inventory; 0 if it is unknown.
        package var votersInEffect = 0
        package var file = Remedy.defaultFile
        var hasOpenOperation = false
        /// No repair is recommended for these hosts.
        var evicted: [String] = []
        /// Hosts without member data. They get new certificates when their members are rebuilt.
        var emptyHosts: [String] = []

        package init(
            ledger: Ledger? = nil, source: String = "ledger", certificates: [String: Int64]? = nil, unreachableAgents: Set<String> = []
        ) {
            self.ledger = ledger
            self.source = source
            self.certificates = certificates
            self.unreachableAgents = unreachableAgents
        }

        package struct Releases: Sendable, Equatable {
            package var runs: String
            package var next: String

            package init(runs: String, next: String) {
                self.runs = runs
                self.next = next
            }
        }
    }

    package init(_ inventory: Inventory, _ evidence: Observations, _ views: [String: MemberView]) {
        let ledger = evidence.ledger
        let hosts = inventory.hosts + Self.membersMissingFromInventory(inventory, ledger)
        rows = hosts.map { host in
            let view = views[host.name]
            return Row(
                host: host, isMember: ledger.map { $0.has(host) || $0.member(named: host.name) != nil } ?? (host.role == .voter),
                view: view,
                certificateSecondsLeft: evidence.certificates?[host.name],
                identitySecondsLeft: evidence.identities[host.name],
                lag: views.lag(of: host.name), unit: evidence.units[host.name],
                release: evidence.releases[host.name]?.runs, syncTime: evidence.syncTimes[host.name],
                disk: evidence.disks[host.name], isAgentUnreachable: evidence.unreachableAgents.contains(host.name))
        }
        for index in rows.indices {
            let recorded = ledger?.state == .active ? ledger?.member(named: rows[index].host.name)?.wasStarted : nil
            rows[index].isVoter =
                rows[index].isMember && (recorded == true || rows[index].view?.facts.map { !$0.isLearner } ?? (recorded == nil))
        }
        name = inventory.name
        generation = ledger?.generation ?? inventory.generation
        clusterID = ledger?.clusterID ?? ""
        observed = evidence.observed
        source = ledger == nil ? "inventory" : evidence.source
        let voting = rows.filter(\.isVoter)
        let healthy = voting.filter { $0.view?.isHealthy == true }
        votersHealthy = healthy.count
        voters = voting.count
        quorum = voters / 2 + 1
        tolerance = max(0, healthy.count - quorum)
        let leading = healthy.first { $0.view?.facts?.isLeader == true }
        leader = leading?.host.name
        term = views.values.compactMap { $0.facts?.term }.max() ?? 0
        revision = views.values.compactMap { $0.facts?.revision }.max() ?? 0
        level = .healthy
        file = evidence.file
        assess(inventory, evicted: evidence.evicted, unreachable: evidence.unreachableAgents)
        if let text = Self.zoneSummary(healthy.map(\.host), quorum: quorum) { notes.append(text) }
        if voters < evidence.votersInEffect {
            let text = "the cluster has \(voters) of the \(evidence.votersInEffect) voters that its inventory specifies"
            add(Symptom(.votersAbsent, voters < 3 ? .atRisk : .degraded, text, absentVoterRemedies(evidence)))
        }
        remedies += evidence.problems.flatMap(\.remedies)
        for row in rows
        where row.isMember && !(evidence.evicted + evidence.emptyHosts).contains(row.host.name) && !CARole.inUse(inventory).isEmpty {
            if evidence.certificates != nil, !evidence.unreachableAgents.contains(row.host.name) {
                assessCertificate(row, inventory, evidence)
            }
        }
        if let open = inventory.unencryptedTrafficWarning { notes.append(open) }
        notes += evidence.notes
        for (host, releases) in evidence.releases.sorted(by: { $0.key < $1.key }) where releases.runs != releases.next {
            let runs = releases.runs.isEmpty ? "the packaged binary" : releases.runs
            let restart = Remedy.restart(host: host).command(file: file)
            notes.append("\(host) runs \(runs) and will run \(releases.next) after its next restart: \(restart)")
        }
        let running = evidence.releases.filter { !$0.value.runs.isEmpty }.sorted { $0.key < $1.key }
        let binaries = Dictionary(grouping: running, by: \.value.runs).sorted { $0.key < $1.key }
        if binaries.count > 1 {
            let list = binaries.map { "\($0.value.map(\.key).joined(separator: ", ")) \($0.key)" }.joined(separator: "; ")
            drift.append("members run different releases (\(list)): finish with \(Remedy.upgrade), or revert with \(Remedy.rollBack)")
        } else if let runs = binaries.first?.key, let recorded = evidence.settledRelease, runs != recorded {
            drift.append(
                "the members run \(runs), but the cluster's release is \(recorded): switch to that with \(Remedy.rollBack), or keep "
                    + "theirs with \(Remedy.upgradeToBinary)")
        }
        assessUnreachableAgents(evidence.unreachableAgents)
        for problem in evidence.problems.sorted(by: { $0.level > $1.level }) { add(problem) }
        for (host, files) in evidence.localSettings.sorted(by: { $0.key < $1.key }) {
            notes.append("\(host) has local overrides: \(files.joined(separator: "; "))")
        }
        for (host, differences) in evidence.differences.sorted(by: { $0.key < $1.key }) {
            drift += differences.map { "\(host): \($0)" }
        }
        if !evidence.differences.isEmpty { drift.append("\(evidence.applyCommand) corrects this; --dry-run shows how") }
        guard let ledger else { return }
        drift += Self.differences(inventory, ledger, ignoring: evidence.evicted)
        if inventory.digest != ledger.digest, inventory.generation < evidence.generationInEffect {
            drift.append(
                "this inventory is older than the one in effect (generation \(inventory.generation), \(evidence.generationInEffect) is in "
                    + "effect); fetch it: \(Remedy.pull.command(file: file))")
        } else if inventory.digest != ledger.digest {
            drift.append("this inventory differs from the one in effect; \(evidence.applyCommand) applies it")
        }
        if ledger.state == .pending {
            // An open operation has its own advice.
            let advice = evidence.hasOpenOperation ? "" : "; if it was interrupted, \(evidence.applyCommand) continues it"
            worsen(.bootstrap, .unknown, "the bootstrap has not finished\(advice)")
        }
    }

    /// For a cluster whose certificates and ledger are available.
    package init(_ inventory: Inventory, _ ledger: Ledger?, _ views: [String: MemberView], certificates: [String: Int64]?) {
        self.init(inventory, Observations(ledger: ledger, certificates: certificates), views)
    }

    /// Nil without a quorum, or unless all healthy voters have a zone.
    private static func zoneSummary(_ healthy: [Inventory.Host], quorum: Int) -> String? {
        let zones = healthy.compactMap(\.zone)
        guard zones.count == healthy.count, zones.count >= quorum else { return nil }
        let critical = Set(zones).filter { zone in zones.count { $0 != zone } < quorum }.sorted()
        return critical.isEmpty
            ? "the quorum survives the loss of any one zone" : "losing zone \(critical.joined(separator: " or ")) would cost the quorum"
    }

    /// Members that the inventory no longer has.
    package static func membersMissingFromInventory(_ inventory: Inventory, _ ledger: Ledger?) -> [Inventory.Host] {
        (ledger?.members ?? []).compactMap { member in
            guard !inventory.hosts.contains(where: { $0.peerURL == member.peerURL || $0.name == member.name }) else { return nil }
            var host = member.host(clientPort: inventory.hosts.first?.clientPort ?? 2379)
            (host.clientsUseTLS, host.instance) = (!inventory.clientCA.isNone, inventory.instance)
            return host
        }
    }

    /// Describes how to change the inventory so that it matches the membership.
    private static func differences(_ inventory: Inventory, _ ledger: Ledger, ignoring evicted: [String]) -> [String] {
        var found: [String] = []
        for host in inventory.hosts where (ledger.has(host) || ledger.member(named: host.name) != nil) != (host.role == .voter) {
            found.append(
                ledger.has(host)
                    ? "\(host.name) is a member, but the inventory calls it a spare; to keep it a member, write role: voter there"
                    : "\(host.name) is not a member, but the inventory calls it a voter; to keep it out, write role: spare there"
            )
        }
        for host in membersMissingFromInventory(inventory, ledger) where !evicted.contains(host.name) {
            found.append(
                "\(host.name) (\(host.peerURL)) is a member, but the inventory lacks it; add it there as a voter")
        }
        return found
    }

    /// How to give a member to a voter of the inventory that has none.
    private func absentVoterRemedies(_ evidence: Observations) -> [Remedy] {
        let unused = rows.filter { !$0.isMember }.map(\.host)
        let isReachable = { (host: Inventory.Host) in !evidence.unreachableAgents.contains(host.name) }
        // An open operation may be replacing that very host.
        let lost = unused.filter { $0.role == .voter && !isReachable($0) }
        guard !evidence.hasOpenOperation, let absent = lost.first else { return [.apply] }
        let spare = unused.first { $0.role != .voter && isReachable($0) && !evidence.evicted.contains($0.name) }
        // A replacement also adds the other absent voters, and is refused while one of them is unreachable.
        let replacement = spare.flatMap { lost.count == 1 ? Remedy.replace(host: absent.name, with: $0.name) : nil }
        let otherwise = replacement ?? .remove(hosts: lost.map(\.name))
        return [.startAgent(host: absent.name, unit: absent.instance.unit), otherwise]
    }

    mutating func worsen(_ code: FindingCode, on host: String? = nil, _ level: HealthLevel, _ text: String, _ remedies: Remedy...) {
        add(Symptom(code, on: host, level, text, remedies))
    }

    /// Adds a symptom without changing the health level.
    mutating func advise(_ code: FindingCode = .advice, on host: String? = nil, _ text: String, _ remedies: [Remedy] = []) {
        add(Symptom(code, on: host, .healthy, text, remedies))
    }

    mutating func add(_ symptom: Symptom) {
        level = max(level, symptom.level)
        symptoms.append(symptom)
        remedies += symptom.remedies.filter { !remedies.contains($0) }
    }

    /// Moves a symptom ahead of all others, except those about hosts that have to be repaired first.
    mutating func prioritize(_ symptom: Symptom) {
        let others = symptoms.filter { $0 != symptom }
        symptoms = others.filter(\.repairsHost) + [symptom] + others.filter { !$0.repairsHost }
    }

    private mutating func assess(_ inventory: Inventory, evicted: [String], unreachable: Set<String>) {
        let voting = rows.filter(\.isVoter)
        if votersHealthy < quorum {
            assessMissingQuorum(voting, evicted: evicted)
        } else if votersHealthy < voters {
            let level: HealthLevel = tolerance == 0 && voters - quorum > 0 ? .atRisk : .degraded
            worsen(.votersMissing, level, "\(voters - votersHealthy) of \(voters) voters are missing; \(tolerance) more may fail")
        } else if leader == nil {
            worsen(.election, .degraded, "a leader election is in progress")
        } else if voters > 1, tolerance < inventory.minimumTolerance, inventory.voters.count > voters {
            // Another voter in the inventory would make their number even, and leave the absent one absent.
            worsen(
                .tolerance, .degraded, "\(tolerance) voters may fail, and spec.policy.minTolerance requires \(inventory.minimumTolerance)")
        } else if voters > 1, tolerance < inventory.minimumTolerance {
            let spare = rows.filter { !$0.isMember }.map(\.host.name).first { !evicted.contains($0) && !unreachable.contains($0) }
            worsen(
                .tolerance, .degraded,
                "\(tolerance) voters may fail, and spec.policy.minTolerance requires \(inventory.minimumTolerance); "
                    + (spare == nil ? "add a host to the inventory, and run" : "add a voter"), .add(host: spare ?? "HOST"))
        }
        for row in rows where row.isMember {
            let host = row.host.name
            if !row.isVoter, row.view?.isHealthy != true { worsen(.memberJoining, on: host, .degraded, "\(host) has not finished joining") }
            let unit = row.unit.map { "; its unit is \($0)" } ?? ""
            if case .down(let reason)? = row.view?.health { advise(.memberDown, on: host, "\(host) is down: \(reason)\(unit)") }
            if case .unknown(let reason)? = row.view?.health {
                advise(.memberUnreachable, on: host, "\(host) is unreachable: \(reason)\(unit)")
            }
        }
        for row in rows where row.isMember {
            if case .unhealthy(let reason)? = row.view?.health {
                advise(.memberNotServing, on: row.host.name, "\(row.host.name): \(reason)")
            }
            assess(row, inventory)
        }
        let ids = Set(rows.filter(\.isMember).compactMap { $0.view?.facts?.clusterID })
        if ids.count > 1 { worsen(.foreignCluster, .unknown, "members belong to \(ids.count) different clusters") }
        if let id = ids.first, ids.count == 1, !clusterID.isEmpty, UInt64(clusterID, radix: 16) != id {
            worsen(
                .foreignCluster, .unknown,
                "cluster ID mismatch: members report \(String(id, radix: 16)), the cluster record has \(clusterID)")
        }
    }

    /// NO-QUORUM is reported only if the reports rule out a working majority. One voter that serves contradicts that, and so do enough
    /// voters in an unknown state.
    private mutating func assessMissingQuorum(_ voting: [Row], evicted: [String]) {
        if voting.isMajority({ $0.view?.isLoginRefused == true }) {
            return worsen(.login, .unknown, "authentication is on, and Covey cannot log in to the members. \(MemberView.loginAdvice(name))")
        }
        let unknown = voting.filter(\.isUnknown)
        let missing = voting.filter { $0.view?.isReachable != true }.map(\.host.name)
        let needed = quorum - (voters - missing.count)
        let candidates = missing.filter { !evicted.contains($0) }
        var (advice, remedies) = ("too few voters can come back", [Remedy.recover])
        if needed <= 0 {
            advice =
                "\(voters - missing.count) of \(voters) are reachable but do not serve. Check their errors below, restart a server that "
                + "hangs with systemctl on its host, and check their connections"
            remedies = [.show(.connections), .recover]
        } else if needed <= candidates.count {
            let way = "to restore quorum, bring back \(needed) of: \(candidates.joined(separator: ", "))"
            wayToQuorum = way
            advice = "\(way). If that is impossible"
        }
        if votersHealthy > 0 {
            return worsen(
                .quorumUnknown, .unknown, "only \(votersHealthy) of \(voters) voters are known to serve, so the fault tolerance is unknown")
        } else if unknown.count == voters {
            return worsen(
                .quorumUnknown, .unknown,
                "no member is reachable, so the cluster's state is unknown: check this machine's network and certificates")
        } else if unknown.count >= quorum {
            worsen(
                .quorumUnknown, .unknown,
                "no reachable voter serves, but \(unknown.map(\.host.name).joined(separator: ", ")) may have quorum among themselves")
        } else {
            assessFailedElections(voting)
            worsen(.quorumLost, .noQuorum, "\(votersHealthy) of \(voters) voters are healthy, \(quorum) are needed")
        }
        #if PLANTED_DEFECTS
            if PlantedDefect.noRecoveryAdvice.isPlanted { return }
        #endif
        advise(.quorumLost, advice, remedies)
    }

    /// A majority that runs elects a leader within seconds, if its members can exchange messages.
    private mutating func assessFailedElections(_ voting: [Row]) {
        let leaderless = voting.filter { $0.view?.facts?.leaderID == 0 }.map(\.host)
        guard leaderless.count >= max(2, quorum) else { return }
        let names = leaderless.map(\.name).joined(separator: ", ")
        let text = "the servers on \(names) run, but elect no leader. Check their connections on the peer port \(leaderless[0].peerPort)"
        advise(.leaderless, text, [.show(.connections)])
    }

    /// If a member's agent is unreachable, its disk, files and certificates are unchecked, so the cluster is not reported healthy.
    private mutating func assessUnreachableAgents(_ agents: Set<String>) {
        for host in agents.sorted() {
            guard let row = rows.first(where: { $0.host.name == host && $0.isMember && $0.view?.isReachable == true }) else {
                notes.append("the agent on \(host) is unreachable")
                continue
            }
            worsen(
                .agentUnreachable, on: host, .degraded,
                "the agent on \(host) is unreachable, so disks, certificates and backups there are not monitored",
                .startAgent(host: host, unit: row.host.instance.unit))
            advise(on: host, "if the agent on \(host) does not start", [.enroll(host: host)])
        }
    }

    private mutating func assess(_ row: Row, _ inventory: Inventory) {
        let host = row.host.name
        if let facts = row.view?.facts, row.age == nil {
            if let disk = row.disk, disk.isLow(storeBytes: facts.storeBytes) {
                let text = "\(host): its data disk is nearly full: \(disk.freeBytes >> 20) of \(disk.sizeBytes >> 20) MiB are free"
                worsen(.lowDisk, on: host, .degraded, text, .checkDisk(host: host))
            }
            if let lag = row.lag, lag > MemberView.lagMax { worsen(.memberLags, on: host, .degraded, "\(host) is \(lag) entries behind") }
            if let time = row.syncTime, time > inventory.syncTimeRefused {
                worsen(
                    .slowDisk, on: host, .atRisk,
                    "\(host): its disk is slow: p99 WAL fsync latency is \(time / 1_000_000) ms, the limit is "
                        + "\(inventory.syncTimeRefused / 1_000_000) ms (2.5 x storage.maxFsyncP99)", .readKernelLog(host: host))
            }
            for error in facts.errors {
                if error.contains("alarm:NOSPACE") {
                    guard !symptoms.contains(where: { $0.code == .noSpace }) else { continue }
                    worsen(.noSpace, .atRisk, "writes are refused, because the store has reached its quota (alarm NOSPACE)")
                } else if error.contains("alarm:") {
                    let text = "requests are refused (\(error)). Clear the alarm, and at once rebuild the corrupt member, if there is one"
                    if !symptoms.contains(where: { $0.text == text }) { worsen(.corruption, .atRisk, text, .client(.disarmAlarms)) }
                } else if error.contains(StatusMarker.stalled) {
                    worsen(.memberStalled, on: host, .atRisk, "\(host): \(error.trimmingPrefix("covey: "))", .readKernelLog(host: host))
                } else {
                    worsen(.memberError, on: host, .atRisk, "\(host): \(error)")
                }
            }
            if facts.storeBytes > inventory.quotaBytes / 5 * 4 {
                let used = SizeLiteral.format(facts.storeBytes / (1 << 20) * (1 << 20))
                let quota = SizeLiteral.format(inventory.quotaBytes)
                worsen(.quota, .atRisk, "\(host): the database uses \(used) of its \(quota) quota")
            }
        }
    }

    private mutating func assessCertificate(_ row: Row, _ inventory: Inventory, _ evidence: Observations) {
        let host = row.host.name
        func report(_ code: FindingCode, _ level: HealthLevel, _ state: String, _ remedy: Remedy) {
            let external = evidence.externalCertificates[host]
            let text = "\(host): \(state)" + (external.map { "; \($0)" } ?? "")
            add(Symptom(code, on: host, level, text, external == nil ? [remedy] : []))
        }
        guard let left = row.certificateSecondsLeft else {
            return report(.unreadableCertificate, .atRisk, "its certificate cannot be read", .repairCertificates(host: host))
        }
        if left <= 0 {
            report(.init(.expiredCertificate), .atRisk, "its certificate has expired", .repairCertificates(host: host))
        } else if left < min(Self.certificateWarning, inventory.leafLifetime / GoDuration.second / 4) {
            report(.certificateExpiry, .atRisk, "its certificate expires in \(Self.age(left))", .renewCertificates(host: host))
        } else if evidence.dueCertificates.contains(host) {
            report(
                .certificateExpiry, .degraded, "its certificate expires in \(Self.age(left)), and does not renew itself",
                .renewCertificates(host: host))
        }
    }

    /// `21 d`, `5 h`, `3 min`.
    package static func age(_ seconds: Int64) -> String {
        if seconds >= 2 * 86_400 { return "\(seconds / 86_400) d" }
        return seconds >= 2 * 3_600 ? "\(seconds / 3_600) h" : "\(seconds / 60) min"
    }
}

extension Inventory {
    /// The fsync latency above which a disk fails the DISK check: 2.5 times `storage.maxFsyncP99`, in nanoseconds.
    package var syncTimeRefused: UInt64 { UInt64(clamping: syncTimeMax / 2 * 5) }
}
