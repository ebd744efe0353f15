// Restarts members one after the other, each only while the others keep a quorum. A member that gets another release is observed as a
// canary, and gets its old release back if it does worse than the others.

import Advice
import AgentProtocol
import Inventory
import Rules

package struct MemberRestarter: Sendable {
    /// The release that the restarted members run.
    package enum Target: Sendable {
        /// The release that each member would start with anyway.
        case unchanged
        /// The cluster's release. Without one, the inventory's or each host's packaged binary.
        case inventory
        /// Installed releases, by host. The first member that changes is observed for `canary`.
        case staged([String: String], canary: Duration)
        /// The releases that the members ran before, which need no canary.
        case previous([String: String])

        fileprivate var isRollback: Bool { if case .previous = self { true } else { false } }

        fileprivate var releases: [String: String]? {
            switch self {
            case .unchanged, .inventory: nil
            case .staged(let installed, _), .previous(let installed): installed
            }
        }
    }

    /// What to restore if a member does badly with its new release.
    private struct Rollback {
        var release: String
        /// The release that `covey release rollback` led to before; empty if there was none.
        var before = ""
    }

    private let operation: OpenOperation
    private var releases: ReleaseDistributor { ReleaseDistributor(operation) }

    package init(_ operation: OpenOperation) { self.operation = operation }

    /// An unhealthy member comes first, then the followers, and the leader last. Refuses if a member outside `names` is unhealthy.
    func order(_ names: Set<String>, _ view: ClusterView) throws(OperationError) -> [String] {
        let voters = operation.voters
        let unhealthy = voters.filter { view.members[$0]?.isHealthy != true }
        guard unhealthy.count <= 1 else {
            throw OperationError(.refused, text: "MARGIN: \(unhealthy.joined(separator: ", ")) are not healthy; nothing is restarted")
        }
        if let broken = unhealthy.first, !names.contains(broken) {
            throw OperationError(.refused, text: "MARGIN: \(broken) is not healthy, so no other member is restarted")
        }
        let healthy = voters.filter { !unhealthy.contains($0) }
        return (unhealthy + healthy.filter { $0 != view.leader } + healthy.filter { $0 == view.leader }).filter(names.contains)
    }

    /// Restarts the members in `names`. Each passes the checkpoint `restart HOST` when it is done.
    package func roll(_ names: Set<String>, into target: Target) async throws(OperationError) {
        let view = await operation.observe()
        if let releases = target.releases, view.needsJointRestart, operation.record.allows(.outage) {
            let rest = names.subtracting(try await revive(names, with: releases, view))
            if rest.isEmpty { return }
            return try await roll(rest, into: target, await operation.observe())
        }
        try await roll(names, into: target, view)
    }

    /// Restarts those that do not serve all at once, because none can until a quorum is back. Returns their names.
    /// The rollback target is kept, in case this does not help.
    private func revive(_ names: Set<String>, with releases: [String: String], _ view: ClusterView)
        async throws(OperationError)
        -> [String]
    {
        let unhealthy = view.unhealthyVoters
        let down = unhealthy.filter(names.contains)
        // No release can start these.
        let withoutData = unhealthy.filter { view.agents[$0] != nil && view.dataOwner(on: $0) != .currentMember }
        let started = down.filter { !withoutData.contains($0) }
        try await checkUpgradePath(down, releases, view)
        try await operation.run([
            Phase("restart \(down.joined(separator: ", "))", "together, because they were not serving") {
                for name in down {
                    try await operation.pass("activate \(name)")
                    try await self.releases.activate(releases[name], on: name)
                }
                // No release is known to work, and members whose data the current one has damaged never rejoin.
                if view.hasNoServingMember { try await self.releases.recordRollback(to: Set(releases.values)) }
                let before = await started.concurrentMap { await operation.unit(of: $0)?.mainProcess ?? 0 }
                try await HostSteps(operation).control(started, [.restart])
                for name in withoutData {
                    operation.console.log(name, "! its member lacks its data, and stays down. Afterwards, see: \(Remedy.show(.status))")
                }
                let candidates = operation.voters.filter { view.agents[$0] != nil && !withoutData.contains($0) }
                guard operation.voters.isMajority(candidates.contains) else { return }
                for (name, process) in zip(started, before) { try await waitUntilRejoined(name, after: process) }
                for name in unhealthy where !down.contains(name) && candidates.contains(name) {
                    try await HostSteps(operation).waitUntilHealthy(name)
                }
            }
        ])
        return down
    }

    private func roll(_ names: Set<String>, into target: Target, _ view: ClusterView) async throws(OperationError) {
        let order = try order(names, view)
        var (staged, canary): ([String: String]?, Duration?) = (nil, nil)
        switch target {
        case .unchanged: break
        case .inventory: staged = try await releases.stage(order)
        case .staged(let installed, let first): (staged, canary) = (installed, first)
        case .previous(let installed): staged = installed
        }
        if let staged { try await checkUpgradePath(order, staged, view) }
        let attempted = Set(target.isRollback ? [] : staged.map { Array($0.values) } ?? [])
        var phases: [Phase] = []
        for name in order {
            let (release, activates) = (staged?[name], staged != nil)
            let rollback = try await rollback(of: name, view.agents[name], from: release, target)
            let duration = canary ?? operation.environment.soak
            let what = (name == view.leader ? "leader, after transferring leadership" : "follower") + (release.map { ", \($0)" } ?? "")
            phases.append(
                Phase("restart \(name)", what) {
                    try await releases.recordAttempt(toRun: attempted)
                    if let release, target.isRollback, view.hasNoServingMember { try await releases.recordRollback(to: [release]) }
                    if let release, let rollback { operation.console.log(name, "changes from \(rollback.release) to \(release)") }
                    do throws(OperationError) { try await restart(name, activating: activates ? .some(release) : nil) } catch {
                        guard error.isMemberBroken, let rollback else { throw error }
                        try await rollBack(name, rollback, error.text)
                    }
                    if let release, target.isRollback { try await releases.recordRollback(to: [release]) }
                    try await operation.pass("restart \(name)")
                    if let rollback { try await observeCanary(name, for: duration, rollback) }
                })
            if rollback != nil {
                canary = nil
            } else if name != order.last {
                phases.append(.unlisted { try await operation.runtime.pause(operation.environment.soak, before: "the next restart") })
            }
        }
        try await operation.run(phases)
    }

    /// Restarts the members whose settings have changed since they started. Their files are already in place.
    func restartChanged() async throws(OperationError) {
        let view = await operation.observe(.full)
        let changed = operation.voters.filter { view.agents[$0]?.needsRestart == true }
        guard !changed.isEmpty, let ledger = view.ledger else { return operation.console.log("no changed setting requires a restart") }
        do throws(OperationError) {
            var context = SafetyCheckContext(inventory: operation.inventory, ledger: ledger, checks: SafetyCheck.rolling)
            context.ignoresFullStore = true
            try await SafetyChecker(operation).run(context, operation.overrides, view)
            try await roll(Set(changed), into: operation.inventory.artifact.file == nil ? .inventory : .unchanged)
        } catch {
            let reason = error.kind == .refused ? "the restart was refused.\n\(error.text)" : error.text
            throw OperationError(.stopped, text: "\(changed.joined(separator: ", ")) still run with their previous settings: \(reason)")
        }
    }

    /// etcd's releases can follow each other only in certain orders.
    private func checkUpgradePath(_ names: [String], _ staged: [String: String], _ view: ClusterView) async throws(OperationError) {
        let inventory = operation.inventory
        guard inventory.engine.binary != nil else { return }
        var wanted = staged.mapValues(ArtifactManifest.version(ofRelease:))
        if let binary = inventory.installedBinary {
            for name in names {
                wanted[name] = try await operation.agents.describe(name, binary: binary, operation.runtime).facts.engineVersion
            }
        }
        // A member that is down last ran the release that is selected on its host.
        let selected = view.agents.mapValues { ArtifactManifest.version(ofRelease: $0.activeRelease) }
        let running = selected.merging(view.members.compactMapValues { $0.facts?.version }) { _, reported in reported }
        let check = EtcdUpgradeCheck(from: running, to: wanted, cluster: await operation.agents.clusterVersion(operation.voters))
        if let obstacle = check.obstacle { throw OperationError(.refused, text: "ENGINE: \(obstacle)\nNo member was restarted.") }
        if let note = check.note { operation.console.log("! \(note)") }
    }

    /// `release`: nil keeps the selected release, and `.some(nil)` selects the host's own etcd binary.
    func restart(_ name: String, activating release: String??) async throws(OperationError) {
        if release == nil { try await operation.coordinator.checkInstalledEtcdFits(on: [name], operation.inventory) }
        try await prepareToStop(name)
        let before = await operation.unit(of: name)?.mainProcess ?? 0
        if let release {
            try await operation.pass("activate \(name)")
            try await releases.activate(release, on: name)
        }
        try await HostSteps(operation).control([name], [.restart])
        try await waitUntilRejoined(name, after: before)
    }

    /// Gives a member with data what its host lacks to start it, as the first member of a recovered timeline may.
    func prepareToStart(_ name: String) async throws(OperationError) {
        let report = try await operation.agents.observe(name, policy: .repeatable)
        let isRecovering = operation.record.membership?.isClosed == true
        if isRecovering || report.certificates.isEmpty { try await CertificateProvisioner(operation).provision([name]) }
        // An interrupted migration may have left a release of Covey active on a host that recovers with etcd.
        // A former member has missed the upgrades and rollbacks since.
        let recorded = operation.record.release(for: operation.inventory)?.directoryName ?? report.activeRelease
        let mayHaveWrongRelease =
            report.activeRelease.isEmpty || operation.inventory.engine.binary != nil || report.activeRelease != recorded
        if operation.inventory.installedBinary == nil && !report.canStartActiveRelease || isRecovering && mayHaveWrongRelease {
            let release = try await releases.stage([name])[name]
            if let release, !report.activeRelease.isEmpty, release != report.activeRelease, release != recorded {
                operation.console.log(name, "! it cannot start \(report.activeRelease), and gets \(release) without a canary period")
            }
            try await releases.activate(release, on: name)
        }
        if isRecovering || report.inventoryDigest.isEmpty { try await HostSteps(operation).render([name]) }
    }

    /// Makes sure that the other voters are as fault tolerant as the plan said, and that one of them leads.
    func prepareToStop(_ name: String) async throws(OperationError) {
        let voters = operation.record.membership?.voters ?? []
        guard voters.count > 1, let id = voters.first(where: { $0.name == name })?.memberID else { return }
        try await LeadershipTransfer(operation).moveAway(from: name, to: voters.map(\.name).filter { $0 != name })
        guard voters.count > 2 else { return }
        let isOverridden = operation.overrides.checks.contains(SafetyCheck.quorum.rawValue)
        let wanted = isOverridden ? 0 : Int(clamping: operation.record.operation?.tolerance ?? 0)
        try await operation.wait(seconds: 15, "MARGIN: too few other members are healthy and connected, so \(name) was not stopped") {
            let view = await operation.probeMembers(isDetailed: true)
            if case .down? = view.members[name]?.health { return true }
            return view.tolerance(of: view.raftVoters, stopped: id) >= wanted
        }
    }

    /// Waits until the member runs as a new process, is healthy and has caught up.
    func waitUntilRejoined(_ name: String, after process: Int32) async throws(OperationError) {
        let seconds = operation.storeTimeout(seconds: 120)
        try await operation.wait(seconds: seconds, "\(name) has not rejoined", of: name, exitsMax: CanaryMonitor.exitsMax) {
            guard let unit = await operation.unit(of: name), unit.active == "active", ![0, process].contains(unit.mainProcess) else {
                return false
            }
            let members = await operation.probeMembers().members
            return members[name]?.isHealthy == true && members.lag(of: name) ?? .max <= MemberView.lagMax
        }
    }

    // MARK: Canaries

    /// Nil if no canary is needed, because the member keeps its release or gets one that it ran before.
    private func rollback(of name: String, _ agent: AgentPB.ObserveResponse?, from release: String?, _ target: Target)
        async throws(OperationError)
        -> Rollback?
    {
        guard let agent, let release, agent.runningRelease != release else { return nil }
        switch target {
        case .unchanged, .previous: return nil
        // A member that was down and starts with its old release is not upgraded.
        case .inventory where agent.activeRelease == release && agent.runningRelease.isEmpty: return nil
        case .inventory, .staged: break
        }
        let before = try await operation.agents.previousReleases([name])[name] ?? ""
        // An interrupted operation may have switched the member already.
        let isSwitched = agent.activeRelease == release
        let former = !agent.runningRelease.isEmpty ? agent.runningRelease : isSwitched ? before : agent.activeRelease
        return former.isEmpty ? nil : Rollback(release: former, before: isSwitched ? "" : before)
    }

    /// Observes a member whose canary period was interrupted.
    func resumeCanary(_ name: String, for duration: Duration) async throws(OperationError) {
        guard let former = try await operation.agents.previousReleases([name])[name] else { return }
        try await observeCanary(name, for: duration, Rollback(release: former))
    }

    private func observeCanary(_ name: String, for duration: Duration, _ rollback: Rollback) async throws(OperationError) {
        let (runtime, seconds) = (operation.runtime, duration.components.seconds)
        let (began, restarts) = (runtime.monotonic, await operation.unit(of: name)?.restarts ?? 0)
        var (monitor, reporter, nextHash) = (CanaryMonitor(name, soak: seconds), WaitReporter(since: began), Int64(0))
        operation.console.log(name, "healthy; observing it as a canary for \(seconds) s")
        while true {
            let now = Int64((runtime.monotonic - began) / 1_000_000_000)
            var samples = await samples()
            // The supervisor's count starts again when the unit is restarted by hand.
            let unit = await operation.unit(of: name)
            samples[name]?.exits = unit.map { $0.restarts - min(restarts, $0.restarts) } ?? 0
            var hashes: [String: String] = [:]
            if now >= nextHash, samples.count > 1, samples.values.allSatisfy(\.isHealthy) {
                let found = await SafetyChecker(operation).hashes(of: operation.voters).hashes
                // A member that has compacted further hashes less, which says nothing about its data.
                if Set(found.values.map(\.compacted)).count == 1 { hashes = found.mapValues(\.value) }
                nextHash = now + 15
            }
            switch monitor.record(samples, hashes: hashes, at: now) {
            case .passed(let evidence): return operation.console.log(name, "canary passed: \(evidence)")
            case .rollBack(let reason):
                try await rollBack(name, rollback, reason + (unit?.lastLogSuffix ?? ""), dataDiffers: Set(hashes.values).count > 1)
            case .shouldContinue(let why):
                if let why, let line = reporter.line("canary \(name) is still under observation; \(why)", at: runtime.monotonic) {
                    operation.console.log(line)
                }
            }
            try await runtime.pause(.seconds(1), before: "completing the canary check of \(name)")
        }
    }

    private func samples() async -> [String: CanaryMonitor.Sample] {
        let (members, agents, names) = (await operation.probeMembers().members, operation.agents, operation.voters)
        let samples = await names.concurrentMap { name in
            var sample = CanaryMonitor.Sample(
                isHealthy: members[name]?.isHealthy == true && members.lag(of: name) ?? .max <= MemberView.lagMax)
            sample.alarms = Set(members[name]?.facts?.errors ?? [])
            guard sample.isHealthy else { return sample }
            for _ in 0..<5 {
                let report = await agents.probeMember(name, isDetailed: false)
                if report.state == .healthy { sample.delays.append(report.readTime.bounded) } else { sample.lost += 1 }
            }
            // The monitor treats a page that cannot be read like one without the calls above.
            let page = try? await agents.memberPage("/metrics", of: name)
            let counts = RPCCallCounts(page: String(decoding: page ?? [], as: UTF8.self))
            sample.hasCounts = counts.calls > 0
            sample.calls = counts.calls
            sample.failures = counts.failures
            return sample
        }
        return Dictionary(zip(names, samples)) { first, _ in first }
    }

    /// Always throws, because the requested change did not happen.
    private func rollBack(_ name: String, _ rollback: Rollback, _ reason: String, dataDiffers: Bool = false) async throws(OperationError) {
        let former = ArtifactManifest.version(ofRelease: rollback.release)
        // If no member serves, trying is the only way back. It is safe, because etcd refuses the data of a newer cluster version.
        if operation.inventory.engine.binary != nil, case let version = await operation.agents.clusterVersion(operation.voters),
            !version.isEmpty,
            let obstacle = EtcdUpgradeCheck(from: [name: version], to: [name: former], cluster: version).obstacle
        {
            throw OperationError(.stopped, text: "\(reason). The member cannot be rolled back: \(obstacle)")
        }
        operation.console.log(name, "\(reason); rolling back to \(rollback.release)")
        var isDown = false
        do throws(OperationError) { try await restart(name, activating: rollback.release) } catch {
            // No release serves data that differs from the others', so such a member has to be replaced.
            isDown = error.cause == .dataDiffers || error.cause == .crashLoop && dataDiffers
            guard isDown else {
                let failure = error.isMemberBroken ? "the member does not start with its previous release either" : "the rollback failed"
                throw OperationError(.stopped, text: "\(reason); \(failure): \(error.text)", cause: error.cause)
            }
        }
        try await ReleaseDistributor(operation).setRollbackTarget(rollback.before, on: name)
        let agents = await operation.observe(.hosts).agents
        let changed = operation.voters.filter { $0 != name && agents[$0].map { $0.runningRelease != rollback.release } == true }
        let rest =
            changed.isEmpty ? "" : "; \(changed.joined(separator: ", ")) still run the new release (to revert them: \(Remedy.rollBack))"
        let data =
            isDown
            ? ", but refuses to start because its data differs from the other members'" : dataDiffers ? ". Its data still differs" : ""
        let advice = data.isEmpty ? "" : ". Rebuild it: \(Remedy.rebuild(host: name).command(file: operation.coordinator.file))"
        let state = isDown ? "was rolled back to its previous release" : "runs its previous release again"
        let warning = try await rejectArtifact()
        throw OperationError(text: "\(reason). \(name) \(state)\(data)\(rest)\(advice)\(warning)", cause: .rolledBack)
    }

    /// `covey apply` has put the inventory into effect by now, but joins and restores must not get its release. Returns the advice.
    private func rejectArtifact() async throws(OperationError) -> String {
        let inventory = operation.inventory
        let record = operation.record
        guard inventory.artifact.file != nil else { return "" }
        guard record.inventory.inventory.digest == inventory.digest, let release = record.release else {
            return "\nRevert spec.server.artifact, or the next change installs that release again."
        }
        try await operation.commit { $0.setRelease(release, under: inventory, isRollback: true) }
        return "\nThe cluster stays on \(release.directoryName), whatever spec.server.artifact is now. To try again: \(Remedy.upgrade)"
    }
}
