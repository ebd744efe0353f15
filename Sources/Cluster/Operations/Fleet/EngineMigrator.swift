// Changes members to the other engine one after the other. Each keeps its host, data, identity, log, addresses and certificates.
// Nobody joins or leaves, no data crosses the network, and the way back is the same.
//
//     relieve    the others carry the cluster, and one of them leads
//     stop       and mask: a server of the wrong kind must not be started on the data, not even by a reboot
//     change     the data, where it lies; what it was is kept beside it
//     files      and program, of the inventory in which the engine is the other one
//     start      until it is healthy and level
//     compare    its data with all the others', before the next one is touched

import AgentAPI
import Inventory
import Linux
import Planner
import Protobuf

package struct EngineMigrator: FleetComponent {
    package let fleet: Fleet

    private var engine: String { inventory.engine.name }
    private var previousEngine: String { engine == "covey" ? "etcd" : "covey" }

    /// The version that the members have agreed on; empty when none says it.
    package func clusterVersion() async -> String {
        for host in inventory.voters {
            guard case .success(let response) = await memberHTTP.send(host.address, host.clientPort, "/version") else { continue }
            if let version = response.json?["etcdcluster"]?.string, !version.isEmpty { return version }
        }
        return ""
    }

    /// The members that do not match the inventory, or were left halfway.
    package static func pendingMembers(_ ledger: Ledger, _ view: Observation, _ inventory: Inventory) -> Set<String> {
        Set(
            ledger.members.map(\.name).filter { name in
                guard let agent = view.agents[name] else { return true }
                return agent.engine != inventory.engine.name || agent.inventoryDigest != inventory.digest.hex
                    || agent.unit?.isMasked == true || view.members[name]?.isHealthy != true
            })
    }

    /// `among`: the members that may be changed; nil for all.
    package func roll(_ lock: LockToken, among: Set<String>? = nil) async throws(OperationError) {
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        let names = ledger.members.map(\.name)
        let behind = Self.pendingMembers(ledger, view, inventory).filter { among?.contains($0) ?? true }
        guard !behind.isEmpty else { return events.log("all members already run \(engine)") }
        // Every host gets the program before the first member is touched.
        let releases = try await fleet.releaseDistribution.stage(lock, names)
        let leader = names.first { view.members[$0]?.facts?.isLeader == true }
        let order = try fleet.restarts.order(names, leader, view, only: nil, among: behind, except: [])
        let progress = StepProgress(fleet, lock.operation.id, order.count)
        for name in order {
            let isAlone = names.count == 1
            let what =
                isAlone ? "serves" : name == leader ? "leader, after transferring leadership" : "healthy, data matches the other members"
            try await progress.run("\(name) from \(previousEngine) to \(engine)", what) { () async throws(OperationError) in
                try await change(lock, name, names, into: releases[name])
            }
            if name != order.last { try await fleet.sleep(soak, before: "the next member") }
        }
    }

    /// A member that does not serve with the other engine, or then has different data, gets its old engine back.
    private func change(_ lock: LockToken, _ name: String, _ names: [String], into release: String?) async throws(OperationError) {
        let releaseBefore = await agents.observe([name], cluster)[name].flatMap { $0.activeRelease.isEmpty ? nil : $0.activeRelease }
        do throws(OperationError) {
            try await switchEngine(lock, name, names, into: release)
            try await compare(names)
        } catch {
            guard error.isCrashLooping || error.isRefusal else {
                // The member has changed, whatever was refused, so the operation must be continued.
                var stopped = error
                if stopped.code == 3 { stopped.code = 4 }
                throw stopped
            }
            events.log(name, "\(error.text); reverting to \(previousEngine)")
            let (file, text) = try fleet.file.with(engine: previousEngine, fleet.text)
            let old = try Fleet(fleet, file, text)
            do throws(OperationError) { try await old.engines.switchEngine(lock, name, names, into: releaseBefore) } catch {
                throw OperationError(code: 4, text: "\(name) does not start with \(previousEngine), either: \(error.text)")
            }
            throw OperationError(
                text: "\(error.text)\n\(name) runs \(previousEngine) again. Members that were already migrated stay migrated; the cluster "
                    + "is serving with both engines.\nTo continue: covey migrate --to \(engine)   |   to revert all members: covey "
                    + "migrate --to \(previousEngine)",
                wasRolledBack: true)
        }
    }

    private func switchEngine(_ lock: LockToken, _ name: String, _ names: [String], into release: String?) async throws(OperationError) {
        try await fleet.restarts.prepareToStop(name, names)
        try await fleet.control(lock, [name], [.stop, .mask], reason: "engine migration", seconds: Self.controlSeconds)
        try await fleet.waitUntilDown(name)
        events.log(name, try await convertData(lock, name))
        try await fleet.render(lock, [name])
        try await fleet.releaseDistribution.activate(lock, name, release)
        // The previous program belongs to the other engine, and `covey rollback` must not start it on this data.
        try await fleet.execute(RollbackTargetCommand(), lock, on: name)
        try await fleet.control(lock, [name], [.unmask, .enable, .start], seconds: Self.controlSeconds)
        try await fleet.restarts.waitUntilRejoined(name, names, after: 0)
    }

    /// This takes as long as reading the database. Asking again returns the result.
    private func convertData(_ lock: LockToken, _ name: String) async throws(OperationError) -> String {
        var waiting = WaitReporter(since: Clock.monotonic())
        while true {
            do throws(OperationError) {
                return try await fleet.execute(ChangeEngineCommand(to: engine), lock, on: name, seconds: 20).evidence
            } catch {
                guard !error.isRefusal, await agents.observe([name], cluster)[name] != nil else { throw error }
                if let line = waiting.line("\(name) is converting its data to \(engine) format", at: Clock.monotonic()) {
                    events.log(line)
                }
                try fleet.checkInterruption(before: "converting the data of \(name) to \(engine) format")
            }
        }
    }

    /// Compares all members at one revision. Hashes say nothing when a member has compacted further, or when nothing was written
    /// since a compaction. The next write changes that.
    private func compare(_ names: [String]) async throws(OperationError) {
        guard names.count > 1 else { return }
        let end = Clock.monotonic() + Self.comparisonTimeout
        while true {
            let view = await fleet.observe()
            // On a busy machine an agent may briefly not answer. That says nothing about the data.
            let context = view.ledger.map { SafetyCheckContext(inventory: inventory, ledger: $0, checks: [.hash]) }
            if let context, case let facts = await fleet.safetyFacts.facts(context, view, isRecheck: true),
                case let hashes = names.compactMap({ facts.voters[$0]?.hash }), hashes.count == names.count
            {
                if Set(hashes.map(\.value)).count == 1 { return }
                let compacted = Set(hashes.map(\.compacted))
                if compacted.count == 1, compacted.first.map({ $0 < facts.hashRevision }) == true {
                    let list = names.map { "\($0) \(facts.voters[$0]?.hash?.value ?? "")" }.joined(separator: ", ")
                    throw OperationError(text: "the data differs at revision \(facts.hashRevision): \(list)", isCrashLooping: true)
                }
            }
            guard Clock.monotonic() < end else {
                throw OperationError(
                    code: 4,
                    text:
                        "could not compare the data of \(names.joined(separator: ", ")). Usually a member is unreachable, or "
                        + "nothing was written since the last compaction: write any key, then resume the operation")
            }
            try await fleet.sleep(.seconds(1), before: "comparing the members' data")
        }
    }

    /// A member that is down meanwhile is no reason to give up early.
    private static let controlSeconds = 90
    private static let comparisonTimeout: UInt64 = 120_000_000_000
}
