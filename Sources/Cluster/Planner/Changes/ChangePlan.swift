// Plans how a cluster gets from its current state to the wanted one: an ordered list of steps, with the number of voters and the
// failures tolerated after each. Planning has no side effects, so every rule can be tested with a table.
//
// Dead members are removed first, because they only weaken the quorum. Then new members are added one by one as learners and promoted.
// Finally live members are removed, the leader last.

import Inventory
import Protobuf

package struct ChangePlan: Sendable, Equatable {
    package enum Kind: Sendable, Equatable {
        /// A new cluster is created. `resuming` is the token of an earlier attempt that is continued.
        case bootstrap(resuming: String?)
        case change
        /// The membership stays as it is; the hosts only get the inventory.
        case refresh
        /// Like `refresh`, followed by a rolling restart onto another release.
        case roll
        case nothing
    }

    package enum Action: Sendable, Equatable {
        case prepare(String)
        case add(String)
        case remove(String, isDead: Bool)
        case makeCluster([String])
        case render
        /// Restarts the members whose settings have changed, one by one.
        case restart
        /// Restarts a member with the installed release that `release` names.
        case roll(String, release: String)
        /// Repairs drift on a host, other than its files.
        case repair(String, HostRepair)

        /// Whether this is a restart, upgrade or repair. These steps come at the end of the plan, and are shown member by member.
        package var isLast: Bool {
            switch self {
            case .restart, .roll, .repair: true
            default: false
            }
        }
    }

    package struct Step: Sendable, Equatable {
        package var action: Action
        package var votersAfter: Int
        package var toleranceAfter: Int
        /// The step cannot be undone.
        package var isIrreversible = false
        package var checks: [String] = []
    }

    package struct Refusal: Error, Equatable, CustomStringConvertible {
        package var check: String
        package var what: String
        package var next: String

        package init(check: String, what: String, next: String) {
            self.check = check
            self.what = what
            self.next = next
        }

        package var description: String { "\(check): \(what).\n\(next)" }
    }

    /// The observed state of one host, from its agent and its member.
    package struct ObservedState: Sendable, Equatable {
        package var hasAgent = true
        /// The name under which the host was enrolled; empty if unknown.
        package var enrolledAs = ""
        package var ledger: Ledger?
        /// The host's ledger and data belong to a cluster that was aborted or decommissioned while the host was offline.
        package var isDiscarded = false
        /// Whether the replacement of this host's cluster is proven by an operator-signed notice, and not just by another host's record.
        package var isSignedAsReplaced = false
        package var hasData = false
        /// The host's server is running, or something responds on its port.
        package var isRunning = false
        /// The engine that wrote the data, covey or etcd; empty when unknown.
        package var engine = ""
        /// The member is reachable and serving.
        package var isHealthy = false
        package var isLeader = false
        /// How many entries the member is behind the most advanced one.
        package var lag: UInt64 = 0
        /// The digest of the inventory from which the host's files were rendered.
        package var inventoryDigest = ""
        package var inventoryGeneration: Int64 = 0
        /// The SHA-256 of the running binary, and of the one used at the next start; empty if Covey did not install the binary.
        package var runs = ""
        package var startsWith = ""
        /// The agent reports that the server is stopped, disabled and masked.
        package var isFenced = false
        /// The running server's settings differ from the inventory.
        package var needsRestart = false
        /// How the host differs from what the inventory describes.
        package var differences: [AgentPB.HostDifference] = []
        /// Problems that endanger the member, each with its remedy.
        package var findings: [String] = []

        package init(
            hasAgent: Bool = true, ledger: Ledger? = nil, isVoid: Bool = false, hasData: Bool = false, isRunning: Bool = false,
            engine: String = "", isHealthy: Bool = false, isLeader: Bool = false, lag: UInt64 = 0, inventoryDigest: String = "",
            runs: String = "", startsWith: String = "", isFenced: Bool = false, needsRestart: Bool = false,
            differences: [AgentPB.HostDifference] = []
        ) {
            self.hasAgent = hasAgent
            self.ledger = ledger
            self.isDiscarded = isVoid
            self.hasData = hasData
            self.isRunning = isRunning
            self.engine = engine
            self.isHealthy = isHealthy
            self.isLeader = isLeader
            self.lag = lag
            self.inventoryDigest = inventoryDigest
            self.runs = runs
            self.startsWith = startsWith
            self.isFenced = isFenced
            self.needsRestart = needsRestart
            self.differences = differences
        }
    }

    /// The release that the inventory specifies.
    package struct Release: Sendable, Equatable {
        package var name: String
        package var sha256: String
        package var isUnsigned: Bool

        package init(name: String, sha256: String, isUnsigned: Bool) {
            self.name = name
            self.sha256 = sha256
            self.isUnsigned = isUnsigned
        }
    }

    package struct DesiredState: Sendable, Equatable {
        package var inventory: Inventory
        /// Nil if members may keep their current release.
        package var release: Release?
        /// The names of the voters; nil for those of the inventory.
        package var voters: [String]?
        /// Hosts that the operator has declared permanently dead.
        package var attestedDead: Set<String> = []
        /// Safety checks that the operator has overridden.
        package var overrides = SafetyCheckOverrides()
        /// The members to remove and add again on the same host: their names and old IDs. A member whose ID has changed has already been
        /// rebuilt.
        package var rebuilds: [String: String] = [:]
        /// The operator accepts an even number of voters, or a single one.
        package var acceptsAnyCount = false
        /// The hash of the plan that the operator has confirmed. It is never taken from a host's record of an operation.
        package var confirmedPlan: String?

        package init(
            inventory: Inventory, release: Release? = nil, voters: [String]? = nil, attestedDead: Set<String> = [],
            overrides: SafetyCheckOverrides = SafetyCheckOverrides(), rebuilds: [String: String] = [:], acceptsAnyCount: Bool = false
        ) {
            self.inventory = inventory
            self.release = release
            self.voters = voters
            self.attestedDead = attestedDead
            self.overrides = overrides
            self.rebuilds = rebuilds
            self.acceptsAnyCount = acceptsAnyCount
        }
    }

    package var kind: Kind
    package var steps: [Step] = []
    /// The newest ledger that any host has.
    package var ledger: Ledger?
    /// The drift between the inventory and the actual state of the members' hosts.
    package var differences: [MemberDrift] = []
    /// Remaining members that are unhealthy or whose state is unknown.
    package var unhealthyMembers: [UnhealthyMember] = []

    /// Hosts whose member data the plan may quarantine or supersede without sufficient evidence. Such a plan needs confirmation.
    package var dataWarnings: [String] = []

    package static func decide(_ desired: DesiredState, _ seen: [String: ObservedState]) throws(Refusal) -> ChangePlan {
        let observed = seen
        try checkNames(desired.inventory, seen)
        let wanted = desired.voters ?? desired.inventory.voters.map(\.name)
        // Data of aborted or decommissioned clusters is quarantined first (see `clearDiscardedClusters`), so the plan ignores it.
        let seen = seen.mapValues { host in
            guard host.isDiscarded else { return host }
            var host = host
            host.ledger = nil
            host.hasData = false
            host.engine = ""
            return host
        }
        let ledger = try newestLedger(seen)
        try checkCount(wanted.count, desired)
        guard let ledger, ledger.state == .active else {
            var plan = try bootstrap(desired, wanted, ledger, seen)
            plan.dataWarnings = desired.inventory.hosts.compactMap { dataWarning($0.name, observed[$0.name]) }
            return plan
        }
        try checkGeneration(desired.inventory, seen)
        var plan = try change(desired, wanted, ledger, seen)
        if plan.kind != .nothing { plan.dataWarnings = desired.inventory.hosts.compactMap { evictionWarning($0, ledger, observed) } }
        return plan
    }

    // MARK: Preconditions

    /// Checks that each host is enrolled under its inventory name. An agent rejects requests for another name, which would stop a change
    /// halfway.
    private static func checkNames(_ inventory: Inventory, _ seen: [String: ObservedState]) throws(Refusal) {
        for host in inventory.hosts {
            guard let name = seen[host.name]?.enrolledAs, !name.isEmpty, name != host.name else { continue }
            throw Refusal(
                check: "HOSTS", what: "the host at \(host.address) was enrolled as \(name), but the inventory calls it \(host.name)",
                next: "Nothing was changed. Hosts cannot be renamed: use \(name) in the inventory.")
        }
    }

    private static func newestLedger(_ seen: [String: ObservedState]) throws(Refusal) -> Ledger? {
        let all = seen.sorted { $0.key < $1.key }.compactMap { name, host in host.ledger.map { (name, $0) } }
        guard let first = all.first else { return nil }
        for (name, ledger) in all where ledger.token != first.1.token {
            throw Refusal(
                check: "LEDGER",
                what: "\(first.0) and \(name) have ledgers of different clusters (\(first.1.token), \(ledger.token))",
                next:
                    "Hosts with the ledger of \(name): \(all.filter { $0.1.token == ledger.token }.map(\.0).joined(separator: ", ")). "
                    + "On the host that is wrong, stop covey-agent and its member. If it is a member of this cluster, run "
                    + "covey decommission HOST --attest-dead HOST. To use the host again, move /etc/covey/CLUSTER and "
                    + "/var/lib/covey*/CLUSTER out of their parent directories, start covey-agent, and run covey apply."
            )
        }
        return all.map(\.1).max { rank($0) < rank($1) }
    }

    private static func rank(_ ledger: Ledger) -> (Int, Int64) { (ledger.state == .active ? 1 : 0, ledger.generation) }

    private static func checkCount(_ count: Int, _ desired: DesiredState) throws(Refusal) {
        guard count > 0 else {
            throw Refusal(check: "COUNT", what: "the change would leave no voters", next: "To delete the cluster: covey decommission")
        }
        guard count % 2 == 0, !desired.acceptsAnyCount else { return }
        throw Refusal(
            check: "COUNT", what: "\(count) voters tolerate no more failures than \(count - 1)",
            next: "Use an odd number of voters, or pass --accept-even.")
    }

    // MARK: Bootstrap

    private static func bootstrap(
        _ desired: DesiredState, _ wanted: [String], _ ledger: Ledger?, _ seen: [String: ObservedState]
    ) throws(Refusal) -> ChangePlan {
        guard seen.values.contains(where: \.hasAgent) else {
            let isServing = seen.values.contains { $0.isRunning || $0.isHealthy }
            throw Refusal(
                check: "AGENTS", what: "no agent is reachable" + (isServing ? ", but members are running: the cluster already exists" : ""),
                next: "Check this machine's connectivity: covey doctor. If the hosts were never enrolled: covey enroll")
        }
        for name in wanted {
            let host = seen[name] ?? ObservedState(hasAgent: false)
            guard host.hasAgent else {
                throw Refusal(
                    check: "AGENTS", what: "the agent on \(name) is unreachable; a bootstrap needs all agents",
                    next: "Enroll the host: covey enroll \(name); or check the agent there: systemctl status covey-agent")
            }
            guard host.ledger != nil || !host.hasData else { throw unknownData(name, host) }
        }
        if let ledger {
            let names = Set(ledger.members.map(\.name))
            guard names == Set(wanted) else {
                throw Refusal(
                    check: "LEDGER",
                    what: "a bootstrap of \(names.sorted().joined(separator: ", ")) was started but not completed",
                    next: "Resume it with the same inventory, or abort it: covey op abort")
            }
        }
        let step = Step(
            action: .makeCluster(wanted), votersAfter: wanted.count, toleranceAfter: (wanted.count - 1) / 2,
            isIrreversible: true,
            checks: ["AGENTS", "DATA", "CLOCK", "NOOP"])
        return ChangePlan(kind: .bootstrap(resuming: ledger?.token), steps: [step], ledger: ledger)
    }

    private static func unknownData(_ name: String, _ host: ObservedState) -> Refusal {
        Refusal(
            check: "DATA", what: "\(name) has data that belongs to no known cluster" + (host.isRunning ? ", and a server is using it" : ""),
            next: host.isRunning
                ? "Do not remove that data. covey apply does not take over manually created members; give this cluster another data "
                    + "directory (storage.dataDir), or other hosts."
                : "Nothing was changed. If the data is no longer needed, move it out of the data directory on \(name).")
    }

    // MARK: Membership changes

    private static func change(
        _ desired: DesiredState, _ wanted: [String], _ ledger: Ledger, _ seen: [String: ObservedState]
    ) throws(Refusal) -> ChangePlan {
        // An interrupted addition can leave a member that was never started. It still has to be added.
        var ledger = ledger
        ledger.members.removeAll { !$0.wasStarted }
        let current = ledger.members
        // Hosts are compared by address, because a renamed host is still the same member.
        let wantedHosts = desired.inventory.hosts.filter { wanted.contains($0.name) }
        let wantedURLs = Set(wantedHosts.map(\.peerURL))
        let currentURLs = Set(current.map(\.peerURL))
        for host in wantedHosts {
            if let member = current.first(where: { $0.name == host.name }), member.peerURL != host.peerURL {
                throw Refusal(
                    check: "MEMBERS", what: "\(host.name) has the peer URL \(member.peerURL), but the inventory specifies \(host.peerURL)",
                    next:
                        "A member's address cannot change. Give the new address a new host name; Covey then replaces the member."
                )
            }
        }
        for host in wantedHosts where seen[host.name]?.engine.isEmpty == false {
            guard let made = seen[host.name]?.engine, made != desired.inventory.engine.name else { continue }
            throw Refusal(
                check: "ENGINE",
                what:
                    "the data on \(host.name) was written by engine \(made), but the inventory specifies \(desired.inventory.engine.name)",
                next: "To change the engine: covey migrate --to \(desired.inventory.engine.name). To keep it, set engine: \(made).")
        }
        let rebuilt = current.filter { desired.rebuilds[$0.name] == $0.id }.map(\.name)
        let leaving = current.filter { !wantedURLs.contains($0.peerURL) || rebuilt.contains($0.name) }
        let joining = wantedHosts.filter { !currentURLs.contains($0.peerURL) || rebuilt.contains($0.name) }
        let isSame = leaving.isEmpty && joining.isEmpty
        if isSame, let lost = membersWithoutData(desired, seen).first {
            throw Refusal(
                check: "DATA",
                what: "\(lost.name) was member \(lost.id) but has no data: the host was reinstalled or its disk was replaced",
                next: "Rebuild it from the other members: covey member rebuild \(lost.name)")
        }
        try checkHosts(ledger, except: Set(leaving.map(\.name)), seen)
        if isSame { return try refresh(desired, ledger, seen) }
        let stale = current.filter { member in !leaving.contains(member) && !runs(desired.release, seen[member.name]) }
        if let release = desired.release, let first = stale.first, !joining.isEmpty {
            throw Refusal(
                check: "ARTIFACT", what: "the plan changes the membership, but \(first.name) does not run \(release.name) yet",
                next: "Upgrade and change the membership in two separate runs of covey apply.")
        }
        return try members(desired, ledger, leaving.map(\.name), joining.map(\.name), seen)
    }

    /// Members in the ledger whose agents are reachable but find no member data.
    package static func membersWithoutData(_ desired: DesiredState, _ seen: [String: ObservedState]) -> [Ledger.Member] {
        guard let ledger = Ledger.newest(seen.values.compactMap { $0.isDiscarded ? nil : $0.ledger }), ledger.state == .active else {
            return []
        }
        return ledger.members.filter { member in
            guard member.wasStarted, let host = seen[member.name], host.hasAgent else { return false }
            return !host.hasData && !host.isRunning && !host.isHealthy
        }
    }

    private static func runs(_ release: Release?, _ seen: ObservedState?) -> Bool {
        guard let release else { return true }
        return seen?.runs == release.sha256 && seen?.startsWith == release.sha256
    }

    private static func refresh(
        _ desired: DesiredState, _ ledger: Ledger, _ seen: [String: ObservedState]
    ) throws(Refusal) -> ChangePlan {
        let recorded = ledger
        let ledger = ledger.named(as: desired.inventory)
        let members = Set(ledger.members.map(\.name))
        let stale = seen.contains { name, host in
            guard host.hasAgent else { return false }
            if members.contains(name) { return host.inventoryDigest != desired.inventory.digest.hex || host.ledger != recorded }
            // This host's member was replaced while it was offline. Once its agent gets the new ledger, it masks the server's unit.
            guard let known = host.ledger else { return false }
            return known.generation < ledger.generation
        }
        let count = ledger.members.count
        let tolerance = tolerance(ledger, seen)
        let mayRestart = count > 1 && changesSettings(ledger, seen)
        let differences = differences(ledger, seen)
        let renders = stale || mayRestart || differences.contains(where: \.isRepaired)
        var plan = ChangePlan(kind: renders ? .refresh : .nothing, ledger: recorded, differences: differences)
        plan.unhealthyMembers = unhealthyMembers(ledger, seen)
        if renders {
            plan.steps.append(Step(action: .render, votersAfter: count, toleranceAfter: tolerance, checks: ["NOOP"]))
        }
        plan.repair()
        try roll(&plan, desired, ledger, seen)
        if mayRestart { plan.steps.append(restart(count, tolerance)) }
        return plan
    }

    /// Adds a step for each member that does not run the inventory's release, the leader last. Each is checked again before its restart.
    private static func roll(
        _ plan: inout ChangePlan, _ desired: DesiredState, _ ledger: Ledger, _ seen: [String: ObservedState]
    ) throws(Refusal) {
        guard let release = desired.release else { return }
        let (count, tolerance) = (ledger.members.count, tolerance(ledger, seen))
        let behind = ledger.members.map(\.name).filter { !runs(release, seen[$0]) }
        for name in behind where seen[name]?.hasAgent != true {
            throw Refusal(
                check: "AGENTS", what: "the agent on \(name) is unreachable, so its member cannot be upgraded to \(release.name)",
                next: "Check the agent on that host: systemctl status covey-agent")
        }
        for name in behind.sorted(by: {
            (seen[$0]?.isLeader == true ? 1 : 0, $0) < (seen[$1]?.isLeader == true ? 1 : 0, $1)
        }) {
            plan.kind = .roll
            plan.steps.append(
                Step(
                    action: .roll(name, release: release.name), votersAfter: count, toleranceAfter: tolerance,
                    checks: ["QUORUM", "CAUGHTUP", "ARTIFACT"]))
        }
    }

    /// Whether any server needs a restart, according to the agents, which compare its settings.
    private static func changesSettings(_ ledger: Ledger, _ seen: [String: ObservedState]) -> Bool {
        ledger.members.contains { seen[$0.name]?.hasAgent == true && seen[$0.name]?.needsRestart == true }
    }

    private static func restart(_ count: Int, _ tolerance: Int) -> Step {
        Step(action: .restart, votersAfter: count, toleranceAfter: tolerance, checks: SafetyCheck.rolling.map(\.rawValue))
    }

    private static func members(
        _ desired: DesiredState, _ ledger: Ledger, _ leaving: [String], _ joining: [String], _ seen: [String: ObservedState]
    ) throws(Refusal) -> ChangePlan {
        func isHealthy(_ name: String) -> Bool { seen[name]?.isHealthy == true }
        // A learner left by an interrupted operation does not count as a healthy voter, but does not block the change.
        let voters = ledger.members.map(\.name)
        let dead = leaving.filter { !isHealthy($0) }
        let living = leaving.filter { isHealthy($0) }
        var healthy = voters.filter(isHealthy).count
        let overridden = desired.overrides.checks
        guard healthy >= voters.count / 2 + 1 else {
            throw Refusal(
                check: "QUORUM", what: "\(healthy) of \(voters.count) voters are healthy: membership cannot be changed",
                next: "Bring back one of: " + voters.filter { !isHealthy($0) }.joined(separator: ", "))
        }
        for name in voters where !isHealthy(name) && !leaving.contains(name) && !overridden.contains("QUORUM") {
            throw Refusal(
                check: "QUORUM", what: "\(name) is not healthy, but should stay a member", next: "Repair it, or replace it first.")
        }
        guard dead.count <= 1 else {
            throw Refusal(
                check: "QUORUM",
                what: "\(dead.joined(separator: " and ")) are unhealthy, but only one can be replaced at a time",
                next: "Wait for one of them, or bring it back.")
        }
        for name in voters
        where isHealthy(name) && (seen[name]?.lag ?? 0) > MemberView.lagMax && !overridden.contains("CAUGHTUP") {
            throw Refusal(
                check: "CAUGHTUP", what: "\(name) is \(seen[name]?.lag ?? 0) entries behind",
                next: "Wait until it has caught up.")
        }
        for name in dead where seen[name]?.hasAgent != true && !desired.attestedDead.contains(name) {
            throw Refusal(
                check: "FENCE", what: "\(name) is unreachable and may still be running",
                next: "Make sure that the host is powered off, then add --attest-dead \(name)")
        }
        for name in joining {
            guard let host = seen[name], host.hasAgent else {
                throw Refusal(
                    check: "AGENTS", what: "the agent on \(name) is unreachable", next: "covey enroll \(name)")
            }
            // The old data of a rebuilt member is quarantined, so it is no obstacle.
            guard !host.hasData || host.ledger != nil || leaving.contains(name) else { throw unknownData(name, host) }
        }
        var plan = ChangePlan(kind: .change, ledger: ledger)
        var count = voters.count
        func step(_ action: Action, oneWay: Bool = false, _ checks: [String]) {
            let tolerance = max(0, healthy - (count / 2 + 1))
            plan.steps.append(
                Step(action: action, votersAfter: count, toleranceAfter: tolerance, isIrreversible: oneWay, checks: checks))
        }
        for name in joining { step(.prepare(name), ["CLOCK", "VERSION", "DISK"]) }
        for name in dead {
            count -= 1
            step(.remove(name, isDead: true), oneWay: true, ["QUORUM", "MEMBERS", "FENCE"])
        }
        func remove(_ name: String, _ next: String) throws(Refusal) {
            count -= 1
            healthy -= 1
            guard healthy >= count / 2 + 1 else {
                throw Refusal(check: "MARGIN", what: "removing \(name) would lose quorum", next: next)
            }
            step(.remove(name, isDead: false), oneWay: true, ["QUORUM", "MEMBERS", "CAUGHTUP"])
        }
        // Members that are rebuilt in the same place must be removed before they are added again.
        for name in living where joining.contains(name) {
            try remove(name, "A member can be rebuilt only if the other members have quorum without it.")
        }
        for name in joining {
            count += 1
            healthy += 1
            step(.add(name), ["QUORUM", "MEMBERS", "CAUGHTUP", "HASH"])
        }
        for name in living.filter({ !joining.contains($0) }).sorted(by: {
            (seen[$0]?.isLeader == true ? 1 : 0, $0) < (seen[$1]?.isLeader == true ? 1 : 0, $1)
        }) {
            try remove(name, "Add members before this one is removed.")
        }
        plan.differences = differences(ledger, seen).filter { !leaving.contains($0.host) }
        plan.repair()
        if count > 1 && changesSettings(ledger, seen) { plan.steps.append(restart(count, plan.steps.last?.toleranceAfter ?? 0)) }
        return plan
    }
}

extension ChangePlan {
    package var hash: String {
        var text = "\(kind)"
        for step in steps {
            // Without a membership change, hash the nominal tolerance, so that the hash stays the same when a member recovers.
            let tolerance = kind == .change ? step.toleranceAfter : (step.votersAfter - 1) / 2
            text += "|\(step.action) \(step.votersAfter) \(tolerance)"
        }
        for warning in dataWarnings { text += "|\(warning)" }
        return String(InventoryHash.of(text).prefix(12))
    }

    /// Ranks a member by how long it will stay in the cluster: 2 if it is being added, 1 if it is unaffected, 0 if it will be removed.
    package func permanence(_ name: String) -> Int {
        for step in steps {
            switch step.action {
            case .add(name): return 2
            case .remove(name, _): return 0
            default: break
            }
        }
        return 1
    }

    package static func describe(_ action: Action) -> String {
        switch action {
        case .prepare(let name): "prepare \(name)"
        case .add(let name): "add \(name): learner, sync, promote"
        case .remove(let name, let isDead): "remove \(name)\(isDead ? " (dead)" : "")"
        case .makeCluster(let names): "bootstrap the cluster on \(names.joined(separator: ", "))"
        case .render: "update the inventory and membership record on every host"
        case .restart: "rolling restart of members whose settings have changed"
        case .roll(let name, let release): "restart \(name) into \(release)"
        case .repair(let name, let repairing): "repair \(name): \(repairing.summary)"
        }
    }

    /// The plan as the operator sees it.
    package func text(_ inventory: Inventory) -> String {
        var out = "Cluster \(inventory.name)"
        if let ledger {
            out += "  id \(ledger.clusterID.isEmpty ? "not yet" : ledger.clusterID)  generation \(ledger.generation)"
        }
        out += "  inventory \(inventory.digest.short)\n" + shownDifferences
        out += unhealthyMembers.map { "  ! \($0.text)\n" }.joined()
        if !dataWarnings.isEmpty {
            out += "This plan \(risk) and needs --confirm-plan \(hash), because:\n"
            out += dataWarnings.map { "  ! \($0)\n" }.joined()
        }
        guard !steps.isEmpty else {
            return out
                + (isUpToDate
                    ? "Nothing to do: members and files match the inventory.\n"
                    : "covey apply cannot repair the problems above. "
                        + (unhealthyMembers.isEmpty ? "Follow the advice given with each.\n" : "Run: covey doctor\n"))
        }
        var rows = [["#", "STEP", "VOTERS", "CAN LOSE", "CHECKS", ""]]
        for (index, step) in steps.enumerated() {
            rows.append([
                String(index + 1), Self.describe(step.action), String(step.votersAfter), String(step.toleranceAfter),
                step.checks.joined(separator: " "), step.isIrreversible ? "<- irreversible" : "",
            ])
        }
        return out + TextTable.text(rows) + Self.adoptedMembersNote(inventory) + "Plan \(hash)\n"
    }

    /// Warns that adopted members ignore the inventory's server settings.
    private static func adoptedMembersNote(_ inventory: Inventory) -> String {
        let foreign = inventory.hosts.filter { inventory.adoptedUnit(of: $0.name) != nil }
        if foreign.isEmpty { return "" }
        return
            "\(foreign.map(\.name).joined(separator: ", ")): adopted members keep the settings of their existing units "
            + "(\(foreign[0].unit ?? "")) until covey migrate --to covey\n"
    }
}

extension ChangePlan {
    /// The context for the safety checks; nil if the plan neither changes the membership nor upgrades members.
    package func safetyCheckContext(_ inventory: Inventory, isResuming: Bool) -> SafetyCheckContext? {
        guard let ledger else { return nil }
        if kind == .roll {
            // Mixed versions are expected in a partly completed upgrade, so the VERSION check is skipped.
            let rolls = steps.filter { if case .roll = $0.action { true } else { false } }.count
            let isBegun = isResuming || rolls < ledger.members.count
            return SafetyCheckContext(
                inventory: inventory, ledger: ledger, isResuming: isResuming,
                checks: SafetyCheck.rolling.filter { !isBegun || $0 != .version })
        }
        guard kind == .change else { return nil }
        var context = SafetyCheckContext(inventory: inventory, ledger: ledger, isResuming: isResuming)
        for step in steps {
            switch step.action {
            case .add(let name): context.joining.append(name)
            case .remove(let name, _): context.leaving.append(name)
            default: break
            }
        }
        return context
    }
}
