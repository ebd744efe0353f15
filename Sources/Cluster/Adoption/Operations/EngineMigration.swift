// `covey migrate`: changes the members from etcd to Covey, or back, one by one. Each keeps its host, identity, log, addresses and
// certificates; its data is converted in place while its unit is masked. Before the next one is touched, it must have the others' data,
// and accept its clients. Otherwise it is reverted.

import Advice
import AgentProtocol
import Inventory
import Protobuf
import Rules

package struct EngineMigration: Procedure {
    package static let kind = "migrate"
    package private(set) var options: OperationOptions
    package var arguments: [String] { [engine] }
    /// covey or etcd.
    private let engine: String
    private var otherEngine: String { engine == "covey" ? "etcd" : "covey" }

    package init(to engine: String, _ overrides: SafetyCheckOverrides) {
        self.engine = engine
        options = OperationOptions(overrides)
    }

    package init(_ arguments: [String], _ options: OperationOptions) throws(OperationError) {
        guard let engine = arguments.first else { throw OperationError(.refused, text: "the migration's record names no engine") }
        self.engine = engine
        self.options = options
    }

    /// The members that do not match the inventory, or were left halfway.
    package static func pendingMembers(_ view: ClusterView, _ inventory: Inventory) -> Set<String> {
        Set(
            (view.ledger?.voters ?? []).map(\.name).filter { name in
                guard let agent = view.agents[name] else { return true }
                return agent.engine != inventory.engine.name || agent.inventoryDigest != inventory.digest.hex
                    || agent.unit?.isMasked == true
                    || view.members[name]?.isHealthy != true
            })
    }

    package func propose(_ coordinator: Coordinator, _ view: ClusterView, isResuming: Bool) async throws(OperationError) -> Proposal {
        let voters = try coordinator.checking { try view.activeMembership() }.voters.map(\.name)
        try view.record?.inventory.inventory.refuseToStop(voters)
        if !isResuming { try coordinator.checkFileIsCurrent(mayUndo: true) }
        // The target of a stopped migration may have been switched back for one member's rollback.
        let base = isResuming ? view.record?.target ?? coordinator.document : coordinator.document
        let target = try coordinator.checking { try base.withEngine(engine) }
        try coordinator.checking {
            try AdoptedCertificates.checkChange(of: view.record?.content, to: target.inventory, now: coordinator.environment.runtime.now)
        }
        // With both engines in the cluster, the versions differ by intent.
        let hasBothEngines = Set(voters.compactMap { view.agents[$0]?.engine }).isSuperset(of: ["covey", "etcd"])
        let isMixed = isResuming || view.ledger?.isMigrating == true || hasBothEngines
        let checks = SafetyCheck.change.filter { !isMixed || $0 != .version }
        var proposal = Proposal(
            impact: try await coordinator.checkRestart(
                view, inventory: target.inventory, checks: checks, overrides: options.overrides, isResuming: isResuming), target: target)
        // A migration that is resumed has had its losses confirmed, and its only member may be down.
        if engine == "covey", !isResuming {
            let check = EngineMigrationCheck.toCovey(await coordinator.agents.clusterVersion(voters))
            if let obstacle = check.obstacle { throw OperationError(.refused, text: "ENGINE: \(obstacle)") }
            if check.isIrreversible { proposal.impact.losses.append(.leaveEtcd34) }
        }
        if !isResuming { try await MigrationGate(coordinator, view, to: target.inventory).check(voters) }
        // The settings of a unit that does not run cannot be inspected.
        let returning = voters.filter { target.inventory.adoptedUnit(of: $0) != nil && view.agents[$0]?.engine == "covey" }
        if !isResuming, !returning.isEmpty {
            proposal.impact.losses.append(.inventorySettings(hosts: returning, storeBytes: view.storeBytes ?? 0))
        }
        if !isResuming, let record = view.record?.content {
            let access = Applications(view, now: coordinator.environment.runtime.now)?.access
            proposal.impact.losses += AgentPB.Access.manualLosses(of: access, in: record, under: target.inventory)
        }
        proposal.requiresAllHosts = true
        return proposal
    }

    package func phases(_ operation: OpenOperation) async throws(OperationError) -> [Phase] {
        try await migrating(among: Set(operation.voters), operation, mayRevert: true) + [
            .unlisted { try await HostSteps(operation).publish() },
            // The role with which Kubernetes compacts depends on the engine.
            .unlisted { try await ApplicationSteps(operation).updateAccess() },
            .unlisted { try await ReleaseDistributor(operation).record(under: operation.inventory) },
        ]
    }

    /// Members that this operation has stopped or converted get their old engine back.
    package func abort(_ operation: OpenOperation) async throws(OperationError) {
        try await retarget(otherEngine, operation)
        try await operation.run(try await migrating(among: Set(operation.hosts(past: "convert")), operation, mayRevert: false))
        try await HostSteps(operation).endMigrationIfComplete()
    }

    package var completionOfAbort: Remedy { .migrate(engine: otherEngine) }

    private func retarget(_ engine: String, _ operation: OpenOperation) async throws(OperationError) {
        let target = try operation.coordinator.checking { try operation.record.target.withEngine(engine) }
        try await operation.commit { $0.target = target }
    }

    private func migrating(among names: Set<String>, _ operation: OpenOperation, mayRevert: Bool) async throws(OperationError) -> [Phase] {
        let view = await operation.observe()
        let (wanted, behind) = (operation.inventory.engine.name, Self.pendingMembers(view, operation.inventory).intersection(names))
        let checksClients = mayRevert && wanted == "covey" && !options.overrides.checks.contains(SafetyCheck.certificates.rawValue)
        // An interruption must not cut a member's probation short.
        let interrupted = operation.hosts(past: "rejoin").filter {
            checksClients && !behind.contains($0) && !operation.hasPassed("soak \($0)")
        }
        let resumed = interrupted.map { probation(of: $0, revertingTo: nil, operation) }
        guard !behind.isEmpty else { return resumed + [.unlisted { operation.console.log("all members already run \(wanted)") }] }
        let releases = try await ReleaseDistributor(operation).stage(operation.voters)
        let order = try MemberRestarter(operation).order(behind, view)
        return resumed
            + order.flatMap { name -> [Phase] in
                let what =
                    order.count == 1
                    ? "serves" : name == view.leader ? "leader, after transferring leadership" : "healthy, data matches the other members"
                let previous = view.agents[name].flatMap { $0.activeRelease.isEmpty ? nil : $0.activeRelease }
                let change = Phase("\(name) from \(wanted == "covey" ? "etcd" : "covey") to \(wanted)", what) {
                    try await checkGate(for: name, to: operation.inventory, operation)
                    do throws(OperationError) {
                        try await convert(name, into: releases[name], operation)
                        try await compareData(operation)
                    } catch {
                        guard mayRevert, error.isMemberBroken || error.cause == .stepRefused else {
                            throw OperationError(.stopped, text: error.text)
                        }
                        try await revert(name, into: previous, after: error, operation)
                    }
                }
                if checksClients { return [change, probation(of: name, revertingTo: previous, operation)] }
                let soak = Phase.unlisted { try await operation.runtime.pause(operation.environment.soak, before: "the next member") }
                return [change] + (name == order.last ? [] : [soak])
            }
    }

    private func probation(of name: String, revertingTo release: String?, _ operation: OpenOperation) -> Phase {
        .unlisted {
            guard let refusal = try await watchClients(of: name, operation) else { return try await operation.pass("soak \(name)") }
            try await revert(name, into: release, after: refusal, operation)
        }
    }

    /// Waits for the soak time, or until the member refuses a client. The clients' certificates cannot be checked in advance.
    private func watchClients(of name: String, _ operation: OpenOperation) async throws(OperationError) -> OperationError? {
        let end = operation.runtime.deadline(operation.environment.soak)
        while operation.runtime.monotonic < end {
            // The counters only rise, so the last reading makes up for one that fails.
            if let refusal = try? await refusedClients(of: name, operation) { return refusal }
            try await operation.runtime.pause(.seconds(1), before: "the end of the soak time")
        }
        return try await refusedClients(of: name, operation)
    }

    private func refusedClients(of name: String, _ operation: OpenOperation) async throws(OperationError) -> OperationError? {
        let page: [UInt8]
        do throws(OperationError) { page = try await operation.agents.memberPage("/metrics", of: name) } catch {
            throw OperationError(.stopped, text: "cannot check whether \(name) accepts its clients: \(error.text)", cause: error.cause)
        }
        let reasons = MetricsPage(page).starting(with: "covey_unverified_clients_total{").compactMap {
            $0.split(separator: "\"").dropFirst().first.map { String($0).reported }
        }
        guard !reasons.isEmpty else { return nil }
        return OperationError(
            text: "\(name) has refused clients that etcd may accept: \(reasons.joined(separator: "; ")). Its journal has their addresses, "
                + "after \"rejected connection\". Give them new certificates. If etcd refuses them too, add --override CERT --reason TEXT")
    }

    private func checkGate(for name: String, to inventory: Inventory, _ operation: OpenOperation) async throws(OperationError) {
        let view = await operation.observe()
        let isOnTrial = engine == "covey" && !operation.hosts(past: "rejoin").contains(name)
        do throws(OperationError) {
            try await MigrationGate(operation.coordinator, view, to: inventory).check([name], isOnTrial: isOnTrial)
        } catch {
            throw OperationError(.stopped, text: error.text)
        }
    }

    /// Always throws, because the migration did not happen.
    private func revert(_ name: String, into release: String?, after failure: OperationError, _ operation: OpenOperation)
        async throws(OperationError)
    {
        do throws(OperationError) {
            let former = try operation.coordinator.checking { try operation.record.target.withEngine(otherEngine) }
            try await checkGate(for: name, to: former.inventory, operation)
        } catch { throw OperationError(.stopped, text: "\(failure.text)\n\(name) is not reverted to \(otherEngine): \(error.text)") }
        operation.console.log(name, "\(failure.text); reverting to \(otherEngine)")
        do throws(OperationError) {
            try await retarget(otherEngine, operation)
            try await convert(name, into: release, operation)
        } catch {
            throw OperationError(.stopped, text: "\(name) does not start with \(otherEngine), either: \(error.text)", cause: error.cause)
        }
        try await HostSteps(operation).endMigrationIfComplete()
        let (again, back) = (Remedy.migrate(engine: engine), Remedy.migrate(engine: otherEngine))
        throw OperationError(
            text:
                "\(failure.text)\n\(name) runs \(otherEngine) again. Any members that were migrated before it stay migrated, "
                + "and the cluster is serving.\nTo continue: "
                + "\(again.command(file: operation.coordinator.file))   |   to revert all members: "
                + back.command(file: operation.coordinator.file), cause: .rolledBack)
    }

    private func convert(_ name: String, into release: String?, _ operation: OpenOperation) async throws(OperationError) {
        let (hosts, restarter, engine) = (HostSteps(operation), MemberRestarter(operation), operation.inventory.engine.name)
        try await restarter.prepareToStop(name)
        try await operation.commit { $0.membership?.isMigrating = true }
        try await operation.pass("convert \(name)")
        try await hosts.stop([name])
        // The conversion takes as long as reading the database. Repeating the request returns its result.
        var reporter = WaitReporter(since: operation.runtime.monotonic)
        let end = operation.runtime.deadline(.seconds(operation.storeTimeout(seconds: 6 * 3_600)))
        while true {
            do throws(OperationError) {
                let response = try await operation.step("change-engine", on: name, RPC.Agent.changeEngine, seconds: 20) {
                    AgentPB.ChangeEngineRequest(header: $0, engine: engine)
                }
                operation.console.log(name, response.evidence.reported)
                break
            } catch {
                guard error.cause == .unreachable, operation.runtime.monotonic < end, await operation.unit(of: name) != nil else {
                    throw error
                }
                if let line = reporter.line("\(name) is converting its data to \(engine) format", at: operation.runtime.monotonic) {
                    operation.console.log(line)
                }
                try await operation.runtime.pause(.milliseconds(200), before: "converting the data of \(name) to \(engine) format")
            }
        }
        try await hosts.render([name])
        try await ReleaseDistributor(operation).activate(release, on: name)
        // The previous release belongs to the other engine, so `covey release rollback` must not start it on this data.
        try await ReleaseDistributor(operation).setRollbackTarget(nil, on: name)
        try await hosts.start([name])
        try await restarter.waitUntilRejoined(name, after: 0)
        try await operation.pass("rejoin \(name)")
    }

    /// Hashes are inconclusive if a member has compacted further, or if nothing was written since a compaction, until the next write.
    private func compareData(_ operation: OpenOperation) async throws(OperationError) {
        let names = operation.voters
        guard names.count > 1 else { return }
        let end = operation.runtime.deadline(.seconds(120))
        while operation.runtime.monotonic < end {
            let (revision, hashes) = await SafetyChecker(operation).hashes(of: names)
            if hashes.count == names.count {
                if Set(hashes.values.map(\.value)).count == 1 { return }
                let compacted = Set(hashes.values.map(\.compacted))
                if compacted.count == 1, compacted.allSatisfy({ $0 < revision }) {
                    let list = names.map { "\($0) \(hashes[$0]?.value ?? "")" }.joined(separator: ", ")
                    throw OperationError(text: "the data differs at revision \(revision): \(list)", cause: .dataDiffers)
                }
            }
            try await operation.runtime.pause(.seconds(1), before: "comparing the members' data")
        }
        throw OperationError(
            .stopped,
            text:
                "could not compare the data of \(names.joined(separator: ", ")). Usually a member is unreachable, or nothing was "
                + "written since the last compaction: write any key, then resume the operation")
    }
}
