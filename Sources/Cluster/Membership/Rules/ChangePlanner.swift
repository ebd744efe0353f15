// Computes a `ChangePlan` from the desired state and a detailed view of the cluster. It has no side effects.
//
// Dead members are removed first, because they only weaken the quorum. Then new members are added one by one as learners and promoted.
// Live members are removed last, the leader after the others. Whatever an interrupted operation or etcdctl left behind is planned like
// any other difference, so no state needs a special repair command.

import Advice
import AgentProtocol
import Formats
import Inventory

package struct DesiredState: Sendable, Equatable {
    package struct Release: Sendable, Equatable {
        package var name: String
        package var sha256: String
        package var isUnsigned: Bool

        package init(name: String, sha256: String, isUnsigned: Bool) {
            (self.name, self.sha256, self.isUnsigned) = (name, sha256, isUnsigned)
        }
    }

    package var inventory: Inventory
    /// Nil if members may keep their current release.
    package var release: Release?
    package var overrides = SafetyCheckOverrides()
    /// The IDs of members to remove and add again on the same host.
    package var rebuilds: Set<UInt64> = []
    package var acceptsEvenCount = false
    /// The cluster is known to have had data, whatever the record says.
    package var hadData = false
    /// Only an operator may change who is trusted.
    package var mayRevoke = false
    /// The file has caught up with a change that a command or an agent has made.
    package var endsDeviations = false
    /// The file takes back changes that were applied recently.
    package var undoesChanges = false
    /// A connector needs a certificate or new CAs, and this machine can supply them.
    package var certifiesConnectors = false
    /// Seconds since 1970.
    package var now: Int64 = 0

    package init(inventory: Inventory) { self.inventory = inventory }
}

package struct ChangePlanner {
    private let desired: DesiredState
    private let view: ClusterView
    private var plan: ChangePlan
    /// The IDs of the voters, and of the healthy ones among them, after the steps planned so far.
    private var voters: [UInt64] = []
    private var healthy: [UInt64] = []

    private var inventory: Inventory { desired.inventory }
    private var takesOverCertificates: Bool { !CARole.takenOver(by: inventory, from: view.record?.content).isEmpty }
    private var tolerance: Int { healthy.count - (voters.count / 2 + 1) }

    package static func plan(_ desired: DesiredState, _ view: ClusterView) throws(Refusal) -> ChangePlan {
        var planner = ChangePlanner(desired: desired, view: view, plan: ChangePlan(kind: .nothing, ledger: view.ledger))
        try view.checkRecordIsKnown()
        try view.checkIsDescribed(by: desired.inventory)
        try view.checkMembersAreObservable()
        try checkPaths(desired.inventory, view.record?.content)
        planner.plan.leftOut = view.unreachable.keys.sorted()
        if let membership = view.record?.activeMembership {
            try AdoptedCertificates.checkChange(of: view.record?.content, to: desired.inventory, now: desired.now)
            try planner.planChange(membership)
        } else {
            try planner.planBootstrap()
        }
        if let index = planner.plan.steps.firstIndex(where: { $0.action == .publish }) {
            if desired.undoesChanges { planner.plan.steps[index].losses.append(.recentChanges) }
            if desired.mayRevoke { planner.plan.steps[index].losses += Loss.ofBackups(view.record?.content, under: desired.inventory) }
            if case let quota = desired.inventory.quotaBytes, quota < view.record?.inventory.inventory.quotaBytes ?? 0,
                view.members.values.contains(where: { $0.facts?.storeBytes ?? 0 >= quota })
            {
                planner.plan.steps[index].losses.append(.fullStore)
            }
        }
        planner.addLossesOfApplications()
        return planner.plan
    }

    /// They are shown with the first step that can cause them.
    private mutating func addLossesOfApplications() {
        guard let applications = Applications(view, now: desired.now), plan.kind != .repair else { return }
        let first = plan.steps.firstIndex { step in
            switch step.action {
            case .remove, .move, .takeOverCertificates, .configureApplications, .enableAuthentication, .publish: true
            default: false
            }
        }
        guard let first else { return }
        plan.steps[first].losses += applications.losses(under: inventory)
        for host in plan.leaving where plan.joining.contains(host) && view.members[host]?.isHealthy == true {
            plan.steps[first].losses += applications.losses(without: host, "until its new member has caught up")
        }
        plan.notes += applications.notes(under: inventory)
    }

    /// Returns whether a client loses access.
    private mutating func planApplications() throws(Refusal) -> Bool {
        guard let record = view.record?.content, let applications = Applications(view, now: desired.now) else { return false }
        let endsCredentials = !AgentPB.IssuedCertificate.ended(in: record, by: inventory).isEmpty
        let isNeeded = desired.certifiesConnectors || endsCredentials || applications.needsAccessChanges(for: inventory)
        let manual = isNeeded ? AgentPB.Access.manualLosses(of: applications.access, in: record, under: inventory) : []
        // Only an operator can confirm these, and a dead member must not wait for that.
        guard desired.mayRevoke || manual.isEmpty else {
            let reason = applications.access == nil ? "are not reported" : "were changed by hand"
            plan.notes.append("the applications' users and roles \(reason), so they are left to an operator")
            return false
        }
        if !isNeeded, !inventory.applications.isEmpty, applications.access == nil, view.members.values.contains(where: \.isAccessPending) {
            plan.notes.append("the applications' users and roles were NOT CHECKED, because no member has reported them yet")
        }
        if isNeeded {
            if inventory.applications.contains(where: \.kind.usesPassword), view.members.values.contains(where: \.runsEtcd34) {
                throw Refusal(
                    "APPLICATIONS", "etcd 3.4 cannot be given the hash of a password", "Upgrade it, or create Patroni's user by hand.")
            }
            if plan.kind == .nothing { plan.kind = .refresh }
            append(.configureApplications, losses: manual)
            plan.notes += inventory.applications.filter { $0.kind == .generic && $0.isReturning(to: record) }.map {
                "if \($0.name) has run since its certificate was revoked, RESTART it afterwards: most clients keep that certificate"
            }
        }
        return endsCredentials || isNeeded && applications.reducesAccess(under: inventory)
    }

    /// etcd keeps a connection whose certificate is revoked, and a watch whose permission has ended.
    private mutating func planEndOfConnections(endsAccess: Bool) {
        guard desired.mayRevoke, inventory.engine != .covey else { return }
        let names = inventory.voters.filter { host in
            let isOverdue = !host.isMonitoredOnly && view.agents[host.name]?.predatesRevocation == true
            let isMember = view.members[host.name]?.isReachable == true
            return isMember && isOverdue || endsAccess && (isMember || plan.joining.contains(host.name))
        }.map(\.name)
        guard !names.isEmpty else { return }
        let kept = "\(names.joined(separator: ", ")) KEEP the connections and watches of those whose access has ended"
        guard !inventory.hosts.contains(where: \.isMonitoredOnly) else { return plan.notes.append("\(kept). Restart them one by one") }
        guard healthy.count == voters.count else {
            return plan.notes.append("\(kept). When all members serve, run: \(Remedy.restart(host: nil))")
        }
        if plan.kind == .nothing { plan.kind = .refresh }
        let impact = Impact.restarting(among: voters.count)
        append(.endRevokedConnections(names), losses: impact.losses, tolerance: impact.tolerance.map { min($0, tolerance) })
    }

    package static func checkPaths(_ inventory: Inventory, _ record: ClusterRecord?) throws(Refusal) {
        let problems = inventory.sandboxProblems(besides: record?.activeMembership == nil ? nil : record?.inventory.inventory)
        guard let first = problems.first else { return }
        throw Refusal("SETTINGS", problems.map { "\($0.path): \($0.what)" }.joined(separator: "; "), "Instead, \(first.remedy).")
    }

    /// Refuses a resolved file whose hosts or generation show that it is outdated.
    package static func checkInventoryIsCurrent(_ inventory: Inventory, _ record: ClusterRecord?) throws(Refusal) {
        guard let record else { return }
        if let host = inventory.hosts.first(where: { record.evicted.contains($0.name) }) { throw .evicted(host.name) }
        let current = record.inventory.inventory
        guard inventory.instance == current.instance else {
            throw Refusal("INSTANCE", "spec.instance cannot be changed", "Set it to \(current.instance.number) again")
        }
        guard record.activeMembership != nil, inventory.digest != current.digest else { return }
        #if PLANTED_DEFECTS
            if PlantedDefect.staleInventory.isPlanted { return }
        #endif
        let what: String
        if inventory.generation < current.generation {
            let own = inventory.generation == 0 ? "has no generation" : "is generation \(inventory.generation)"
            what = "this inventory \(own), but generation \(current.generation)"
        } else if inventory.generation == current.generation, current.generation > 0, !record.isGenerationAutomatic {
            what = "another inventory with the same generation, \(current.generation),"
        } else {
            return
        }
        throw Refusal(
            "GENERATION", "\(what) is in effect: applying this file would revert newer changes",
            "To apply it anyway, set metadata.generation: \(current.generation + 1). To fetch the inventory that is in effect", .pull)
    }

    private mutating func append(_ action: ChangePlan.Action, losses: [Loss] = [], tolerance during: Int? = nil) {
        plan.steps.append(.init(action: action, votersAfter: voters.count, tolerance: max(0, during ?? tolerance), losses: losses))
    }

    private func checkCount() throws(Refusal) {
        let count = inventory.voters.count
        guard count % 2 == 0, !desired.acceptsEvenCount else { return }
        // An even count that the cluster already has is not the plan's fault.
        if let record = view.record, record.activeMembership != nil || !record.evicted.isEmpty,
            count == record.inventory.inventory.voters.count || count == record.membership?.voters.count
        {
            return
        }
        throw Refusal(
            "COUNT", "\(count) voters tolerate no more failures than \(count - 1)", "Use an odd number of voters, or pass --accept-even.")
    }

    /// Checks that a host can take a new member, and plans to quarantine the data of its former one.
    private mutating func admit(_ host: Inventory.Host, isLeaving: Bool = false) throws(Refusal) {
        let name = host.name
        guard let agent = view.agents[name] else {
            var refusal = Refusal(
                "AGENTS", "the agent on \(name) is unreachable: \(view.unreachable[name] ?? "it was not contacted")",
                "Start the agent, or enroll the host", .startAgent(host: name, unit: view.instance.unit), .enroll(host: name))
            // After a recovery, the inventory still has the hosts that were lost.
            let lost = (view.record?.inventory.inventory.voters ?? []).map(\.name).filter { voter in
                view.agents[voter] == nil && view.record?.activeMembership.map { $0.member(named: voter) == nil } == true
            }
            if lost.contains(name) {
                refusal.advice = "Start the agent, or enroll the host. If it is lost for good, remove it, and then add another"
                refusal.remedies.append(.remove(hosts: lost))
            }
            throw refusal
        }
        try view.checkAddress(of: host)
        try view.checkStartObstacles(on: [name], among: [.missingMount])
        guard agent.data?.state == .absent || agent.data?.state == .present, agent.unit != nil else {
            throw Refusal(
                "DATA", "it is unknown whether \(name) has member data: \(agent.data?.reason ?? "it did not report any")",
                "Check its disks",
                .checkDisk(host: name))
        }
        if agent.isProvenEmpty || isLeaving { return }
        // An interrupted bootstrap has started the server, which has not written anything yet.
        if agent.data?.state == .absent, view.ledger?.state == .pending, view.ledger?.member(named: name) != nil { return }
        switch view.dataOwner(on: name) {
        case .currentMember: return
        case .formerMember: break
        case .unknown, nil:
            // The other members have the data of an existing cluster. A new one must not replace data that may be the only copy.
            guard view.record?.activeMembership != nil, !agent.isRunning || view.records[name] != nil else {
                throw Refusal(
                    "DATA", "\(name) has data that belongs to no known cluster" + (agent.isRunning ? ", and a server is using it" : ""),
                    agent.isRunning || inventory.hasAdoptedUnits
                        ? "Do not remove that data. To manage a running etcd cluster, use \(Remedy.adopt). Otherwise choose "
                            + "other hosts, or another storage.dataDir."
                        : "If the data is no longer needed, move it out of the data directory on \(name).")
            }
        }
        appendClear(name)
    }

    private mutating func appendClear(_ name: String) {
        if !plan.steps.contains(where: { $0.action == .clear(name) }) { append(.clear(name), losses: [.quarantine(host: name)]) }
    }

    // MARK: Bootstrap

    private mutating func planBootstrap() throws(Refusal) {
        try checkCount()
        let names = inventory.voters.map(\.name)
        if let pending = view.ledger, pending.members.map(\.peerURL).sorted() != inventory.voters.map(\.peerURL).sorted() {
            append(.endTimeline(pending.timeline), losses: [.endTimeline(token: pending.token)])
            for name in names where view.dataOwner(on: name) == .currentMember { appendClear(name) }
        }
        for host in inventory.voters { try admit(host) }
        plan.kind = .bootstrap
        // The steps so far concern no working cluster.
        for index in plan.steps.indices { plan.steps[index].tolerance = inventory.tolerance }
        let hadData = view.ledger == nil && (desired.hadData || view.record?.endedTimelines.contains { $0.clusterId != 0 } == true)
        voters = names.indices.map { UInt64($0) }
        healthy = voters
        append(.bootstrap(names), losses: hadData ? [.emptyCluster] + (view.records.isEmpty ? [.revocations] : []) : [])
        if !inventory.applications.isEmpty { append(.configureApplications) }
        if inventory.enablesAuthentication { append(.enableAuthentication) }
    }

    // MARK: An existing cluster

    private mutating func planChange(_ membership: Ledger) throws(Refusal) {
        let listed = view.agreedMembers
        voters = view.raftVoters
        // The safety checks judge the quorum that Raft has.
        plan.ledger?.setVoters(voters)
        healthy = membership.members.filter { view.members[$0.name]?.isHealthy == true }.map(\.memberID).filter(voters.contains)

        var leaving = membership.members.filter { isLeaving($0, listed) }
        let staying = membership.members.filter { !leaving.contains($0) }
        // Members that were added with etcdctl, or by an operation that stopped before it could record them.
        leaving += (listed ?? []).filter { one in !membership.members.contains { $0.memberID == one.id } }.map {
            Ledger.Member(name: hex16($0.id), peerURL: $0.peerUrl, id: hex16($0.id))
        }
        let joining = inventory.voters.filter { host in !staying.contains { $0.name == host.name && $0.wasStarted } }
        let remaining = staying.filter(\.wasStarted)
        // Without a quorum, the members that are to leave must serve once more.
        let needed = tolerance < 0 ? membership.members : remaining
        let readdressed = needed.filter { member in
            guard view.agents[member.name] == nil ? remaining.contains(member) : view.dataOwner(on: member.name) == .currentMember else {
                return false
            }
            guard let wanted = inventory.hosts.first(where: { $0.name == member.name })?.peerURL else { return false }
            // An interrupted move may have changed any of these. The host's files follow the inventory in effect.
            let known = [
                member.peerURL, listed?.first { $0.id == member.memberID }?.peerUrl,
                view.record?.inventory.inventory.hosts.first { $0.name == member.name }?.peerURL,
            ]
            return member.wasStarted && known.contains { $0 != nil && $0 != wanted }
        }
        // A member with a new client URL is moved too, because its agent could not reach it between the publication and its restart.
        let unordered = needed.filter { member in
            readdressed.contains(member)
                || member.wasStarted && view.agents[member.name]?.needsMove == true && view.dataOwner(on: member.name) == .currentMember
        }
        // Those that are stopped or do not serve come first, because they add to the quorum, and the leader last.
        func rank(_ member: Ledger.Member) -> Int {
            guard view.members[member.name]?.isReachable == true else { return 0 }
            return !healthy.contains(member.memberID) ? 1 : member.name == view.leader ? 3 : 2
        }
        let moving = unordered.sorted { (rank($0), $0.name) < (rank($1), $1.name) }
        let changesMembers = !leaving.isEmpty || !joining.isEmpty
        // A migration needs all members, so an unfinished one must not prevent a replacement. Its members are left as they are.
        let mayMixEngines = changesMembers && view.record?.inventory.inventory.engine.name == inventory.engine.name
        let untouched = view.membersOfOtherEngine(than: inventory).filter { name in
            mayMixEngines && view.members[name]?.isHealthy == true && !readdressed.contains { $0.name == name }
        }
        let managed = remaining.filter { !untouched.contains($0.name) }
        try checkHosts(managed)
        // A server cannot start at an address that its host no longer has.
        for host in inventory.hosts where needed.contains(where: { $0.name == host.name }) && view.agents[host.name]?.isRunning == false {
            try view.checkAddress(of: host)
        }
        plan.differences = managed.flatMap { member in
            (view.agents[member.name]?.differences ?? []).map { .init(host: member.name, found: $0) }
        }

        if healthy.isEmpty, readdressed.count > 1, remaining.allSatisfy({ readdressed.contains($0) || view.agents[$0.name] == nil }) {
            for host in inventory.voters { try view.checkAddress(of: host) }
            throw Refusal(
                "QUORUM", "all reachable members have new addresses, so they cannot find each other",
                "Recreate the cluster from the most recent data, which loses nothing if every host is reachable", .recover)
        }
        if takesOverCertificates {
            guard !changesMembers, moving.isEmpty else {
                throw Refusal(
                    "CERT", "mode external cannot be left in a plan that also changes members",
                    "Apply the changes of spec.tls and of the members one after the other.")
            }
            append(.takeOverCertificates)
            // A stopped member runs no release, so it would be restarted into the inventory's, which needs a quorum.
        } else if changesMembers || !moving.isEmpty || tolerance < 0 && desired.release != nil {
            planRepairs(needed.filter { !moving.contains($0) })
            // Without a quorum, the members that have moved are needed, too.
            if listed == nil, changesMembers || !plan.steps.isEmpty { for member in moving { try planMove(member) } }
            if !plan.steps.isEmpty { return plan.kind = .repair }
        }

        for timeline in view.forks { append(.endTimeline(timeline), losses: [.endTimeline(token: timeline.token)]) }
        for name in view.agents.keys.sorted() where membership.member(named: name) == nil {
            guard view.dataOwner(on: name) == .formerMember || desired.mayRevoke && view.originalOfData(on: name) != nil else { continue }
            // A host that cannot write its audit log performs no step.
            if view.agents[name]?.recordProblem.isEmpty == true { appendClear(name) }
        }
        // A member that the quorum depends on is restarted only after the dead ones have been replaced.
        let deferred = moving.filter { changesMembers && tolerance == 0 && voters.count > 2 && healthy.contains($0.memberID) }
        for member in moving where !deferred.contains(member) { try planMove(member) }
        if plan.steps.contains(where: { $0.action != .takeOverCertificates }) { plan.kind = .change }
        if changesMembers {
            try checkCount()
            try checkQuorum(membership, remaining, hasList: listed != nil)
            try planMembership(leaving, joining, remaining)
        }
        for member in deferred { try planMove(member) }
        try planRefresh(managed)
    }

    private func isLeaving(_ member: Ledger.Member, _ listed: [AgentPB.ListedMember]?) -> Bool {
        guard let host = inventory.voters.first(where: { $0.name == member.name }) else { return true }
        if member.isLeaving || desired.rebuilds.contains(member.memberID) { return true }
        let entry = listed?.first { $0.id == member.memberID }
        if listed != nil && entry == nil { return true }
        guard let agent = view.agents[member.name] else { return false }
        if !member.wasStarted {
            // A learner that has run before cannot start again without its data.
            return host.peerURL != member.peerURL || entry?.name.isEmpty == false && view.dataOwner(on: member.name) != .currentMember
        }
        // A host that was reinstalled, or whose disk was replaced.
        return agent.isProvenEmpty && listed != nil
    }

    private func checkHosts(_ members: [Ledger.Member]) throws(Refusal) {
        try view.checkDirectories(of: inventory, on: members.map(\.name))
        try view.checkEngine(of: inventory, on: members.map(\.name))
        for member in members {
            guard let agent = view.agents[member.name] else { continue }
            if let wrong = agent.differences.first(where: { $0.kind == .file && !$0.remedy.isEmpty }) {
                throw Refusal("SETTINGS", wrong.what, "Correct the file on \(member.name), then run", .apply)
            }
        }
    }

    /// Plans to start the members that are stopped, if there are any. A membership change needs them.
    private mutating func planRepairs(_ members: [Ledger.Member]) {
        for member in members where !healthy.contains(member.memberID) && !repair(of: member.name).summary.isEmpty {
            append(.repair(member.name, repair(of: member.name)))
        }
    }

    private func repair(of name: String) -> ChangePlan.HostRepair {
        guard view.dataOwner(on: name) == .currentMember else { return .init() }
        // The host of an unfinished addition reports no differences.
        if view.ledger?.member(named: name)?.wasStarted == false { return .init(unit: view.agents[name]?.isRunning == false) }
        let kinds = (view.agents[name]?.differences ?? []).filter(\.remedy.isEmpty).map(\.kind)
        return .init(certificates: kinds.contains(.certificate) && !takesOverCertificates, unit: kinds.contains(.unit))
    }

    private func checkQuorum(_ membership: Ledger, _ remaining: [Ledger.Member], hasList: Bool) throws(Refusal) {
        let missing = membership.members.filter { ($0.wasStarted || voters.contains($0.memberID)) && !healthy.contains($0.memberID) }
            .map(\.name)
        guard tolerance >= 0, hasList else {
            try view.checkStartObstacles(on: missing)
            if view.members.values.contains(where: { $0.facts?.errors.contains { $0.contains("alarm:CORRUPT") } == true }) {
                throw Refusal("ALARM", "no member serves while there is a CORRUPT alarm", "Clear it, and try again", .client(.disarmAlarms))
            }
            // Without a quorum, even the members that run are not healthy.
            let absent = missing.filter { view.members[$0]?.isReachable != true }
            guard let first = absent.first ?? missing.first else {
                throw Refusal("MEMBERS", "the members report different member lists", "Try again", .apply)
            }
            throw Refusal(
                "QUORUM", "\(healthy.count) of \(voters.count) voters are healthy: membership cannot be changed",
                "Bring back one of \((absent.isEmpty ? missing : absent).joined(separator: ", ")). If that is impossible",
                view.agents[first] == nil ? .startAgent(host: first, unit: view.instance.unit) : .show(.connections), .recover)
        }
        guard !desired.overrides.checks.contains(SafetyCheck.quorum.rawValue),
            let name = remaining.first(where: { !healthy.contains($0.memberID) })?.name
        else { return }
        try view.checkStartObstacles(on: [name])
        throw Refusal(
            "QUORUM", "\(name) should stay a member, but is \(view.members[name]?.health.text ?? "unknown")", "Repair or remove it first",
            view.agents[name] == nil ? .startAgent(host: name, unit: view.instance.unit) : .rebuild(host: name), .remove(hosts: missing))
    }

    private mutating func planMembership(
        _ leaving: [Ledger.Member], _ joining: [Inventory.Host], _ remaining: [Ledger.Member]
    ) throws(Refusal) {
        let releases = Set(remaining.compactMap { view.agents[$0.name]?.runningRelease })
        plan.hasMixedServers = view.ledger?.isMigrating == true || releases.count > 1
        // An upgrade needs all members, so it cannot come first if one is missing.
        let isComplete = healthy.count >= max(voters.count, view.record?.inventory.inventory.voters.count ?? 0)
        if let release = desired.release, !joining.isEmpty, isComplete, let old = remaining.first(where: { !runsRelease($0.name) }) {
            throw Refusal(
                "ARTIFACT", "the plan changes the membership, but \(old.name) does not run \(release.name) yet",
                "Upgrade first, with \(Remedy.upgrade), and then change the membership.")
        }
        // No member has proven the release, and its canary may even have failed.
        if let release = desired.release, !joining.isEmpty, !remaining.isEmpty, !plan.hasMixedServers,
            !remaining.contains(where: { runsRelease($0.name) })
        {
            let what = "\(joining[0].name) would get \(release.name), which no other member runs"
            let advice = "Revert spec.server, change the membership, and upgrade afterwards."
            if view.record?.inventory.inventory.artifact == inventory.artifact { throw Refusal("ARTIFACT", what, advice) }
            throw Refusal("ARTIFACT", what, advice + " To fetch the inventory that is in effect", .pull)
        }
        for host in joining {
            guard let unit = inventory.adoptedUnit(of: host.name) else { continue }
            throw Refusal(
                "UNIT", "\(host.name) cannot join under \(unit), because Covey does not write the settings of that unit",
                "To let it join under Covey's own unit",
                view.ledger?.member(named: host.name) == nil ? .add(host: host.name) : .rebuild(host: host.name))
        }
        plan.kind = .change
        for host in joining { try admit(host, isLeaving: leaving.contains { $0.name == host.name }) }
        for host in joining { append(.prepare(host.name)) }
        let live = leaving.filter { healthy.contains($0.memberID) }
        // A member that is rebuilt on its own host has to be removed before it can be added.
        let isRebuilt = { (member: Ledger.Member) in joining.contains { $0.name == member.name } }
        for member in leaving.filter({ !live.contains($0) }) + live.filter(isRebuilt) { try planRemoval(member) }
        for (index, host) in joining.enumerated() {
            let (id, before) = (view.ledger?.member(named: host.name)?.memberID, tolerance)
            // The ID of a new member is not known yet, and that of an interrupted addition may already count.
            if id.map(voters.contains) != true {
                voters.append(UInt64(index))
                healthy.append(UInt64(index))
            }
            append(.add(host.name), tolerance: min(before, tolerance))
        }
        let last = live.filter { !isRebuilt($0) }
        for member in last.filter({ $0.name != view.leader }) + last.filter({ $0.name == view.leader }) { try planRemoval(member) }
    }

    private mutating func planRemoval(_ member: Ledger.Member) throws(Refusal) {
        let (id, before) = (member.memberID, tolerance)
        let isDead = !healthy.contains(id) && member.wasStarted
        voters.removeAll { $0 == id }
        healthy.removeAll { $0 == id }
        guard tolerance >= 0 else {
            throw Refusal("MARGIN", "removing \(member.name) would lose quorum", "Add another member first.")
        }
        let hasHost = view.ledger?.member(named: member.name) != nil && view.agents[member.name]?.isProvenEmpty == false
        append(
            .remove(member.name, id: id, isDead: isDead),
            losses: [.removeMember(name: member.name, id: id)] + (hasHost ? [.quarantine(host: member.name)] : []),
            tolerance: min(before, tolerance))
    }

    private mutating func planMove(_ member: Ledger.Member) throws(Refusal) {
        guard let host = inventory.hosts.first(where: { $0.name == member.name }) else { return }
        guard view.agents[host.name] != nil else {
            throw Refusal(
                "AGENTS", "\(host.name) moves to \(host.peerURL), but its agent is unreachable", "Enroll it at its new address",
                .enroll(host: host.name))
        }
        try view.checkAddress(of: host)
        guard host.peerURL.hasPrefix("https:") == member.peerURL.hasPrefix("https:") else {
            throw Refusal("MEMBERS", "peer TLS cannot be switched on or off in a running cluster", "Revert spec.tls.peerCA.mode.")
        }
        if view.runs(at: host) { return append(.move(host.name)) }
        // A member that is down may have its new address already, and the others must learn it.
        if let unit = inventory.adoptedUnit(of: host.name), host.peerURL != member.peerURL,
            host.isMonitoredOnly || healthy.contains(member.memberID)
        {
            throw Refusal(
                "UNIT", "\(host.name) cannot move to \(host.peerURL), because Covey does not write the settings of \(unit)",
                "Change that unit, and run etcdctl member update. Then", .adopt)
        }
        let during = healthy.count { $0 != member.memberID } - (voters.count / 2 + 1)
        guard during >= 0 || voters.count <= 2 || !healthy.contains(member.memberID) else {
            throw Refusal(
                "MARGIN", "restarting \(host.name) at its new address would lose quorum",
                "Bring the other members back first, or replace them. See: \(Remedy.show(.status))")
        }
        // Its agent may probe the wrong address while it still votes. Only this restart repairs that.
        let isNeeded = during < 0 && view.members.values.contains { $0.isHealthy && $0.peers?.contains(member.memberID) == true }
        append(.move(host.name), losses: voters.count <= 2 || isNeeded ? [.outage] : [], tolerance: during)
        if !healthy.contains(member.memberID) { healthy.append(member.memberID) }
    }

    // MARK: Files, releases and settings

    private func runsRelease(_ name: String) -> Bool {
        guard let release = desired.release else { return true }
        guard let agent = view.agents[name] else { return false }
        return [agent.runningRelease, agent.activeRelease].allSatisfy { wanted in
            agent.releases.contains { $0.name == wanted && $0.sha256 == release.sha256 }
        }
    }

    private mutating func planRefresh(_ members: [Ledger.Member]) throws(Refusal) {
        let names = members.map(\.name)
        let moved = plan.moving
        // Restarts wait until an unfinished migration has been completed.
        let isMigrating = view.membersOfOtherEngine(than: inventory).contains { !plan.leaving.contains($0) }
        let mayRestart = voters.count > 1 && !isMigrating && names.contains { view.agents[$0]?.needsRestart == true && !moved.contains($0) }
        // These come first, because publishing opens a recovered cluster to clients.
        var endsAccess = try planApplications()
        if inventory.enablesAuthentication, view.members.values.mayLackAuthentication {
            if plan.kind == .nothing { plan.kind = .refresh }
            append(.enableAuthentication)
            endsAccess = true
        }
        planEndOfConnections(endsAccess: endsAccess)
        let isStale =
            view.record?.inventory.inventory.digest != inventory.digest || view.ledger?.isClosed == true || desired.endsDeviations
            || view.record?.joining.isEmpty == false || view.record?.drained.contains { view.members[$0]?.isHealthy != false } == true
            || view.record?.inventory.inventory.generation ?? 0 < inventory.generation
            || view.agents.contains { name, agent in
                names.contains(name)
                    && (agent.inventoryDigest != inventory.digest.hex || view.records[name] == nil || !agent.recordProblem.isEmpty
                        || view.lacksRevocations(name))
            }
        let unwanted = (view.record?.content.certificatesOfHosts(absentFrom: inventory) ?? []) + view.certificatesOfReplacedSpares
        let hasNewAgent = view.presentedAgents.contains { agent in
            inventory.hosts.contains { $0.name == agent.host && $0.address == view.agents[agent.host]?.address }
                && view.record.map { AgentAllowlist.needsUpdate(in: $0.content, for: agent) } == true
        }
        if desired.mayRevoke, let summary = view.undoneAccessChanges.summary {
            if plan.kind == .nothing { plan.kind = .refresh }
            append(.repeatAccessChanges(view.undoneAccessChanges), losses: [.access(of: summary)])
        }
        let changesTrust = desired.mayRevoke && (!unwanted.isEmpty || hasNewAgent)
        if plan.kind == .change || isStale || changesTrust || mayRestart || plan.differences.contains(where: \.isRepaired) {
            if plan.kind == .nothing { plan.kind = .refresh }
            append(.publish)
        }
        for name in names where !repair(of: name).summary.isEmpty && !moved.contains(name) { append(.repair(name, repair(of: name))) }
        let restarting = Impact.restarting(among: voters.count)
        let during = min(tolerance, restarting.tolerance ?? 0)
        if let release = desired.release, !isMigrating {
            let behind = names.filter { !runsRelease($0) }
            for name in behind.filter({ $0 != view.leader }) + behind.filter({ $0 == view.leader }) {
                guard view.agents[name] != nil else {
                    throw Refusal(
                        "AGENTS", "the agent on \(name) is unreachable, so its member cannot be upgraded to \(release.name)", "Start it",
                        .startAgent(host: name, unit: view.instance.unit))
                }
                if plan.kind != .change { plan.kind = .roll }
                append(.roll(name, release: release.name), losses: restarting.losses, tolerance: during)
            }
        }
        if mayRestart { append(.restart, losses: restarting.losses, tolerance: during) }
        if voters.count == 1, plan.kind != .roll, let name = names.first(where: { view.agents[$0]?.needsRestart == true }) {
            plan.notes.append("\(name) is the only voter, so it keeps its previous settings until you run: \(Remedy.restart(host: nil))")
        }
        plan.unhealthyMembers = names.filter { !moved.contains($0) }.compactMap(unhealthy)
    }

    private func unhealthy(_ name: String) -> ChangePlan.UnhealthyMember? {
        guard let agent = view.agents[name] else {
            return .init(host: name, what: "agent is unreachable, so the host's files were not checked")
        }
        let isHealthy = view.members[name]?.isHealthy == true
        let findings = agent.problems.filter { HealthProblem(rawValue: $0.name)?.blocksNothingToDo(isHealthy: isHealthy) == true }
        guard !findings.isEmpty || !isHealthy else { return nil }
        // A server that has been crashing shows only at its next start whether the cause was repaired.
        return .init(
            host: name, what: findings.isEmpty ? "member is not serving" : findings.map(\.evidence).joined(separator: "; "),
            mayBeStarting: findings.allSatisfy { $0.name == HealthProblem.restarts.rawValue })
    }
}

extension Refusal {
    package static func evicted(_ host: String) -> Refusal {
        Refusal(
            "HOSTS", "\(host) was evicted, and its name cannot be used again",
            "Give a reinstalled host a new name, or fetch the inventory that is in effect", .pull)
    }
}
