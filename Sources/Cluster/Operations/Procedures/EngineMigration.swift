// `covey migrate`: changes a cluster's members from etcd to Covey, or back, one by one (`EngineMigrator`). The inventory names the
// engine, so the file is changed with it. An operation that stopped is continued or reverted according to what the hosts have
// recorded.

import AgentAPI
import Crypto
import Inventory
import Linux
import Planner
import Primitives
import Protobuf

package struct EngineMigration: Procedure {
    package static let kind = "migrate"

    /// `covey` or `etcd`.
    private let engine: String
    private let overrides: SafetyCheckOverrides

    package init(to engine: String, _ overrides: SafetyCheckOverrides) { (self.engine, self.overrides) = (engine, overrides) }

    package init(recorded arguments: [String]) {
        let engine = arguments.first { $0.hasPrefix("--to=") }.map { String($0.dropFirst(5)) }
        self.init(to: engine ?? "covey", SafetyCheckOverrides(recorded: arguments))
    }

    package var arguments: [String] { ["--to=\(engine)"] + overrides.arguments }
    package var requiresAllAgents: Bool { true }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        try fleet.refuseOldInventory(view)
        // With engine covey it is the way back that is asked about: no member is a pod then.
        try Self.former(fleet).inventory.refuseToStop(ledger.members.map(\.name))
        // With both engines in the cluster, versions differ by intent.
        let isMixed = Set(ledger.members.compactMap { view.agents[$0.name]?.engine }).count > 1
        var checks: [SafetyCheck] = [.quorum, .members, .hash, .caughtUp, .alarm, .disk, .certificates, .clock, .version, .backup]
        if isResuming || isMixed { checks.removeAll { $0 == .version } }
        let context = SafetyCheckContext(inventory: fleet.inventory, ledger: ledger, isResuming: isResuming, checks: checks)
        try await fleet.runSafetyChecks(context, overrides, view)
    }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        [
            .selfReporting { [engine] fleet, lock throws(OperationError) in
                try fleet.saveEngineToInventory()
                do throws(OperationError) { try await fleet.engines.roll(lock) } catch {
                    // The operation was refused or undone, and no earlier one has changed a member, so the file is restored, too.
                    let hasEnded = error.code == 3 && !isResuming || error.wasRolledBack
                    let engines = hasEnded ? await fleet.observe().agents.values.map(\.engine) : [engine]
                    if !engines.contains(engine) { try Self.former(fleet).saveEngineToInventory() }
                    throw error
                }
                try await Self.publish(fleet, lock)
            }
        ]
    }

    /// Members that this operation has stopped or changed get their old engine back.
    package func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        let touched = Set(await fleet.restarts.completedHosts(lock, "stop+mask"))
        let old = try Self.former(fleet)
        if !touched.isEmpty { try await old.engines.roll(lock, among: touched) }
        // Members that an earlier operation has changed stay as they are, and so does the file.
        guard await fleet.observe().agents.values.allSatisfy({ $0.engine != engine }) else { return }
        try old.saveEngineToInventory()
        try await Self.publish(old, lock)
    }

    /// The inventory with the other engine.
    private static func former(_ fleet: Fleet) throws(OperationError) -> Fleet {
        let (file, text) = try fleet.file.with(engine: fleet.inventory.engine.name == "covey" ? "etcd" : "covey", fleet.text)
        return try Fleet(fleet, file, text)
    }

    /// Hosts without a member also get the new inventory and ledger.
    private static func publish(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        let view = await fleet.observe()
        var ledger = try view.activeLedger()
        let digest = fleet.inventory.digest
        guard ledger.members.allSatisfy({ view.agents[$0.name]?.engine == fleet.inventory.engine.name }),
            ledger.digest != digest || view.agents.values.contains(where: { $0.inventoryDigest != digest.hex })
        else { return }
        ledger.adopt(fleet.inventory)
        try await fleet.publish(ledger, lock)
    }
}

extension Fleet {
    /// Writes the new engine into the inventory file, unless the file was changed since the operation began.
    fileprivate func saveEngineToInventory() throws(OperationError) {
        let (path, engine) = (file.path, inventory.engine.name)
        do throws(SystemError) {
            let there = try FileSystem.readWithMode(path)
            let written = String(decoding: there.bytes, as: UTF8.self)
            if written == text { return }
            // A file that is no longer valid, or was changed, is left to its author.
            guard let other = try? InventoryFile.parse(there.bytes, path), let changed = try? other.with(engine: engine, written).1,
                changed == text
            else { return events.log("! \(path) was modified during the migration: make sure that it specifies engine: \(engine)") }
            try FileSystem.write(Array(changed.utf8), to: path, mode: there.mode & 0o777)
            events.log("updated \(path) to engine: \(engine)")
        } catch { throw OperationError(code: 3, text: "\(error)\nNothing was changed.") }
    }
}
