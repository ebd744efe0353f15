// Watches a member that was restarted with another program (`CanaryMonitor`). If it does worse than its neighbours, it gets its old
// program back.

import AgentAPI
import Inventory
import JSON
import Linux
import Planner
import Primitives
import Protobuf

/// What to restore if a member does badly with its new program.
struct RollbackTarget: Sendable, Equatable {
    /// The version slot with the old program.
    var release: String
    /// The slot to which `covey rollback` led before the change, and will lead again; empty when there was none.
    var before = ""
}

extension MemberRestarter {
    /// How many test requests each look makes.
    private static let requests = 5
    private static let hashSeconds: Int64 = 15
    /// What servers of etcd and ours say when they refuse to start on such data.
    private static let inconsistencyMessage = "found data inconsistency"

    /// Nil when no trial is needed, because the member keeps its program or gets one that has proven itself before.
    func rollbackTarget(
        of name: String, _ agent: AgentPB.ObserveResponse?, from release: String?, _ destination: TargetRelease
    ) async throws(OperationError) -> RollbackTarget? {
        let isUpgrade: Bool
        switch destination {
        case .previous: return nil
        case .staged: isUpgrade = true
        case .inventory: isUpgrade = false
        }
        guard let agent, let release, agent.runningRelease != release else { return nil }
        // A member that was down and starts with its old program is not an upgrade, unless an upgrade was interrupted halfway.
        if agent.activeRelease == release && agent.runningRelease.isEmpty && !isUpgrade { return nil }
        let before = try await fleet.query(RollbackTargetQuery(), of: name).string ?? ""
        // An interrupted operation may have switched the member already. The way back then leads to the program before that.
        let isSwitched = agent.activeRelease == release
        let former = !agent.runningRelease.isEmpty ? agent.runningRelease : isSwitched ? before : agent.activeRelease
        return former.isEmpty ? nil : RollbackTarget(release: former, before: isSwitched ? "" : before)
    }

    /// A member that already runs another program, but whose trial was interrupted.
    package func resumeCanary(_ lock: LockToken, _ name: String, _ names: [String], for soak: Duration) async throws(OperationError) {
        let former = try await fleet.query(RollbackTargetQuery(), of: name).string ?? ""
        if !former.isEmpty { try await observeCanary(lock, name, names, for: soak, RollbackTarget(release: former)) }
    }

    /// Watches the member until it has done as well as its neighbours for this long.
    func observeCanary(
        _ lock: LockToken, _ name: String, _ names: [String], for soak: Duration, _ rollback: RollbackTarget
    ) async throws(OperationError) {
        let hosts = inventory.hosts.filter { names.contains($0.name) }
        let first = await agents.observe([name], cluster)[name]?.unit?.restarts ?? 0
        var watch = CanaryMonitor(name, soak: Int64(soak / .seconds(1)))
        var waiting = WaitReporter(since: Clock.monotonic())
        let began = Clock.monotonic()
        var nextHash: Int64 = 0
        events.log(name, "healthy; observing it as a canary for \(Int64(soak / .seconds(1))) s")
        while true {
            let now = Int64((Clock.monotonic() - began) / 1_000_000_000)
            var samples = await canarySamples(at: hosts)
            // The supervisor's count starts anew when somebody restarts the unit by hand.
            let unit = await agents.observe([name], cluster, retriesWhenBusy: false)[name]?.unit
            samples[name]?.exits = unit.map { $0.restarts - min(first, $0.restarts) } ?? 0
            var hashes: [String: String] = [:]
            if now >= nextHash, hosts.count > 1, samples.values.allSatisfy(\.isHealthy) {
                hashes = await dataHashes()
                nextHash = now + Self.hashSeconds
            }
            switch watch.record(samples, hashes: hashes, at: now) {
            case .passed(let evidence): return events.log(name, "canary passed: \(evidence)")
            case .rollBack(let reason):
                let differs = Set(hashes.values).count > 1
                try await rollBack(lock, name, names, rollback, reason + (unit?.lastLogSuffix ?? ""), dataDiffers: differs)
            case .shouldContinue(let why):
                if let why, let line = waiting.line("canary \(name) is still under observation; \(why)", at: Clock.monotonic()) {
                    events.log(line)
                }
            }
            try await fleet.sleep(.seconds(1), before: "completing the canary check of \(name)")
        }
    }

    /// Always throws, because the requested change did not happen. `dataDiffers`: the old program does not change that.
    func rollBack(
        _ lock: LockToken, _ name: String, _ names: [String], _ rollback: RollbackTarget, _ reason: String, dataDiffers: Bool = false
    ) async throws(OperationError) {
        let former = ArtifactManifest.version(ofRelease: rollback.release)
        if inventory.engine.binary != nil, case let level = await fleet.engines.clusterVersion(),
            let obstacle = EtcdUpgradeCheck(from: [name: level], to: [name: former], cluster: level).obstacle
        {
            throw OperationError(code: 4, text: "\(reason). The member cannot be rolled back: \(obstacle)")
        }
        events.log(name, "\(reason); rolling back to \(rollback.release)")
        var isDown = false
        do throws(OperationError) { try await restart(lock, name, names, into: rollback.release) } catch {
            // No program serves data that differs from that of the others, so this one does not come back before it is replaced.
            isDown = error.isCrashLooping && error.text.contains(Self.inconsistencyMessage)
            guard isDown else {
                throw OperationError(code: 4, text: "\(reason); the member does not start with its previous release either: \(error.text)")
            }
        }
        do throws(OperationError) { try await fleet.execute(RollbackTargetCommand(to: rollback.before), lock, on: name) } catch {
            throw OperationError(
                code: 4,
                text: "\(reason). The member runs \(rollback.release) again, but its rollback target could not be reset: \(error.text)"
            )
        }
        let seen = await agents.observe(names, cluster)
        let changed = names.filter { other in other != name && seen[other].map { $0.runningRelease != rollback.release } == true }
        let rest = changed.isEmpty ? "" : "; \(changed.joined(separator: ", ")) still run the new release (to revert them: covey rollback)"
        let still = dataDiffers ? ". Its data still differs" : ""
        let data = isDown ? ", but refuses to start because its data differs from the other members'" : still
        let advice = data.isEmpty ? "" : ". Replace it: covey member replace \(name) ANOTHER-HOST"
        let state = isDown ? "was rolled back to its previous release" : "runs its previous release again"
        throw OperationError(text: "\(reason). \(name) \(state)\(data)\(rest)\(advice)", wasRolledBack: true)
    }

    // MARK: Looking

    private func canarySamples(at hosts: [Inventory.Host]) async -> [String: CanaryMonitor.Sample] {
        let views = await fleet.members(hosts)
        let samples = await hosts.concurrentMap { [self] host -> CanaryMonitor.Sample in
            let view = views[host.name]
            var sample = CanaryMonitor.Sample(isHealthy: view?.isHealthy == true && (views.lag(of: host.name) ?? .max) <= MemberView.lagMax)
            sample.alarms = Set(view?.facts?.errors ?? [])
            guard sample.isHealthy else { return sample }
            // These reads need a majority, like those of clients.
            let request = JSONValue.object([.init("key", .string(Base64.encode([0]))), .init("count_only", .bool(true))])
            for _ in 0..<Self.requests {
                let sentAt = Clock.monotonic()
                guard case .success(let response) = await memberHTTP.send(host.address, host.clientPort, "/v3/kv/range", request),
                    response.status == 200
                else {
                    sample.lost += 1
                    continue
                }
                sample.delays.append(Clock.monotonic() - sentAt)
            }
            if case .success(let page) = await memberHTTP.send(host.address, host.clientPort, "/metrics"), page.status == 200 {
                let counts = RPCCallCounts(page: String(decoding: page.body, as: UTF8.self))
                (sample.calls, sample.failures) = (counts.calls, counts.failures)
            }
            return sample
        }
        return Dictionary(uniqueKeysWithValues: zip(hosts.map(\.name), samples))
    }

    /// The hashes of healthy members at one revision.
    private func dataHashes() async -> [String: String] {
        let view = await fleet.observe()
        guard let ledger = view.ledger else { return [:] }
        let facts = await fleet.safetyFacts.facts(
            SafetyCheckContext(inventory: inventory, ledger: ledger, checks: [.hash]), view, isRecheck: true)
        let hashes = facts.voters.compactMapValues(\.hash)
        // A member that has compacted further hashes less, which says nothing about its data.
        return Set(hashes.values.map(\.compacted)).count == 1 ? hashes.mapValues(\.value) : [:]
    }
}
