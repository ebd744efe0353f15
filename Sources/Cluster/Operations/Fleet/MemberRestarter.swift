// Restarts members one after the other, each only while enough others keep the cluster running.

import AgentAPI
import Inventory
import JSON
import Planner
import Protobuf

package struct MemberRestarter: FleetComponent {
    package let fleet: Fleet

    /// Restarts the members whose settings have changed since they started, according to their agents. The files are already in
    /// place by then, so a gate that does not pass stops the operation midway.
    package func restartChanged(_ lock: LockToken, _ ledger: Ledger) async throws(OperationError) {
        let view = await fleet.observe()
        let changed = ledger.members.map(\.name).filter { view.agents[$0]?.needsRestart == true }
        guard !changed.isEmpty else { return events.log("no changed setting requires a restart") }
        let context = SafetyCheckContext(inventory: inventory, ledger: ledger, checks: SafetyCheck.rolling)
        do throws(OperationError) {
            try await fleet.runSafetyChecks(context, SafetyCheckOverrides(recorded: lock.operation.arguments), view)
            try await roll(lock, only: nil, among: Set(changed))
        } catch {
            throw OperationError(
                code: 4, text: "\(changed.joined(separator: ", ")) still run with their previous settings: \(error.text)")
        }
    }

    /// Which program the restarted members run.
    package enum TargetRelease: Sendable {
        /// The inventory's program, or the one of each host's package. All hosts get it before the first member is touched.
        case inventory
        /// Existing version slots. The first member that changes is watched for this long.
        case staged([String: String], canary: Duration)
        /// The program that each member had before, which has proven itself already.
        case previous([String: String])
    }

    /// Restarts unhealthy members first, then followers, and the leader last, but never while another member is down. `among`: the
    /// only members that may be restarted. `except`: members that are skipped if they are healthy.
    package func roll(
        _ lock: LockToken, only: String?, among: Set<String>? = nil, except: Set<String> = [], into destination: TargetRelease = .inventory
    ) async throws(OperationError) {
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        let names = ledger.members.map(\.name)
        let leader = names.first { view.members[$0]?.facts?.isLeader == true }
        let order = try order(names, leader, view, only: only, among: among, except: except)
        let progress = StepProgress(fleet, lock.operation.id, order.count)
        var (releases, canary): ([String: String], Duration?) = ([:], nil)
        switch destination {
        case .inventory: releases = try await fleet.releaseDistribution.stage(lock, order)
        case .staged(let there, let first): (releases, canary) = (there, first)
        case .previous(let there): releases = there
        }
        try await checkUpgradePath(order, releases, view)
        for name in order {
            let release = releases[name]
            let rollback = try await rollbackTarget(of: name, view.agents[name], from: release, destination)
            let what = (name == leader ? "leader, after transferring leadership" : "follower") + (release.map { ", \($0)" } ?? "")
            let proof = canary ?? soak
            try await progress.run("restart \(name)", what) { () async throws(OperationError) in
                guard let rollback else { return try await self.restart(lock, name, names, into: release) }
                do throws(OperationError) { try await self.restart(lock, name, names, into: release) } catch {
                    // A member that keeps crashing with a new program has had its chance.
                    guard error.isCrashLooping else { throw error }
                    try await self.rollBack(lock, name, names, rollback, error.text)
                }
                try await self.observeCanary(lock, name, names, for: proof, rollback)
            }
            if rollback != nil {
                canary = nil
            } else if name != order.last {
                try await fleet.sleep(soak)
            }
        }
    }

    /// Upstream's releases do not follow each other at will.
    private func checkUpgradePath(_ names: [String], _ releases: [String: String], _ view: Observation) async throws(OperationError) {
        guard inventory.engine.binary != nil else { return }
        var wanted = releases.mapValues(ArtifactManifest.version(ofRelease:))
        if inventory.installedBinary != nil {
            for name in names { wanted[name] = try await fleet.describe(name).facts.engineVersion }
        }
        let running = view.members.compactMapValues { $0.facts?.version }
        let step = EtcdUpgradeCheck(from: running, to: wanted, cluster: await fleet.engines.clusterVersion())
        if let obstacle = step.obstacle { throw OperationError(code: 3, text: "ENGINE: \(obstacle)\nNo member was restarted.") }
        if let note = step.note { events.log("! \(note)") }
    }

    /// The order of restarts. Refuses when one more member down would be too many.
    func order(
        _ names: [String], _ leader: String?, _ view: Observation, only: String?, among: Set<String>?, except: Set<String>
    ) throws(OperationError) -> [String] {
        let unhealthy = names.filter { view.members[$0]?.isHealthy != true }
        guard unhealthy.count <= 1 else {
            throw OperationError(
                code: 3, text: "MARGIN: \(unhealthy.joined(separator: ", ")) are not healthy; nothing is restarted")
        }
        let healthyAfterOneLess = names.count - unhealthy.count - 1
        guard names.count == 1 || !unhealthy.isEmpty || healthyAfterOneLess >= names.count / 2 + 1 else {
            throw OperationError(code: 3, text: "MARGIN: stopping one member would lose quorum")
        }
        var order = unhealthy + names.filter { !unhealthy.contains($0) && $0 != leader } + (leader.map { [$0] } ?? [])
        var seen: Set<String> = []
        order = order.filter { seen.insert($0).inserted }
        if let only { order = order.filter { $0 == only } }
        if let among {
            order = order.filter { among.contains($0) }
            if let broken = unhealthy.first, !among.contains(broken) {
                throw OperationError(code: 3, text: "MARGIN: \(broken) is not healthy, so no other member is restarted")
            }
        }
        guard !order.isEmpty else { throw OperationError(code: 2, text: "\(only ?? "") is not a member") }
        if let only, let broken = unhealthy.first, broken != only {
            throw OperationError(code: 3, text: "MARGIN: \(broken) is not healthy; restart it first")
        }
        let done = order.filter { except.contains($0) && !unhealthy.contains($0) }
        if !done.isEmpty { events.log("already restarted: \(done.joined(separator: ", "))") }
        return order.filter { !done.contains($0) }
    }

    /// The hosts on which this operation completed a step before it stopped, according to their journals, in the order of
    /// completion.
    package func completedHosts(_ lock: LockToken, _ step: String = "restart") async -> [String] {
        var found: [(time: Int64, host: String)] = []
        for name in lock.hosts {
            let request = AgentPB.ReadJournalRequest(cluster: cluster, limit: 200)
            // A member that does not answer is restarted again, which does no harm.
            let response: AgentPB.ReadJournalResponse? = try? await agents.call(name, RPC.Agent.readJournal, request, seconds: 4)
            let times = (response?.records ?? []).compactMap { record -> Int64? in
                guard let json = try? JSONValue(parsing: record), json["op"]?.string == lock.operation.id, json["step"]?.string == step,
                    json["phase"]?.string == "done"
                else { return nil }
                return json["time"]?.int64 ?? 0
            }
            if let last = times.max() { found.append((last, name)) }
        }
        return found.sorted { ($0.time, $0.host) < ($1.time, $1.host) }.map(\.host)
    }

    func restart(_ lock: LockToken, _ name: String, _ names: [String], into release: String?) async throws(OperationError) {
        try await prepareToStop(name, names)
        let before = await agents.observe([name], cluster)[name]?.unit?.mainProcess ?? 0
        try await fleet.releaseDistribution.activate(lock, name, release)
        try await fleet.control(lock, [name], [.restart])
        try await waitUntilRejoined(name, names, after: before)
    }

    /// Makes sure that the cluster can do without the member: enough others must be healthy, and one of them takes over the
    /// leadership.
    func prepareToStop(_ name: String, _ names: [String]) async throws(OperationError) {
        let others = inventory.hosts.filter { names.contains($0.name) && $0.name != name }
        let healthy = await fleet.members(others).filter(\.value.isHealthy).map(\.key)
        let me = try fleet.host(name)
        let isUp = await fleet.members([me])[name]?.isHealthy == true
        guard healthy.count >= names.count / 2 + 1 || names.count == 1 || !isUp else {
            throw OperationError(code: 4, text: "MARGIN: only \(healthy.count) other members are healthy, so \(name) was not stopped")
        }
        if names.count > 1 { try await fleet.leadership.moveAway(from: name, to: healthy) }
    }

    /// Waits until the member runs as a new process, is healthy and has caught up.
    func waitUntilRejoined(_ name: String, _ names: [String], after before: Int32) async throws(OperationError) {
        let hosts = inventory.hosts.filter { names.contains($0.name) }
        try await fleet.wait(seconds: 120, "\(name) has not rejoined", of: name, endsMax: CanaryMonitor.exitsMax) { [self] in
            guard let unit = await agents.observe([name], cluster, retriesWhenBusy: false)[name]?.unit, unit.active == "active",
                unit.mainProcess != before, unit.mainProcess != 0
            else { return false }
            let views = await fleet.members(hosts)
            guard views[name]?.isHealthy == true, let lag = views.lag(of: name) else { return false }
            return lag <= MemberView.lagMax
        }
    }
}
