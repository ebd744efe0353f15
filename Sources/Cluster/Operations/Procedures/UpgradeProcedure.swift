// `covey upgrade`, `covey rollback`, `covey finalize`: gives every member another program. The old one can be restored until the
// upgrade is finalised.
//
//     upgrade     on every host first; one follower proves itself; then the others, the leader last
//     rollback    each member gets the program it had, in the same order
//     finalize    the data may be written in the newest format, and there is no way back any more
//
// The progress of an upgrade is known from the hosts: the program that a member runs, and the link to the one it ran before.

import AgentAPI
import Inventory
import JSON
import Linux
import Planner
import Primitives
import Protobuf

package struct UpgradeProcedure: Procedure {
    package static let kind = "upgrade"

    /// How long the first member is on trial, in seconds.
    private let canary: Int64
    private let overrides: SafetyCheckOverrides

    package init(canary: Int64, _ overrides: SafetyCheckOverrides) { (self.canary, self.overrides) = (canary, overrides) }

    package init(recorded arguments: [String]) {
        let canary = arguments.first { $0.hasPrefix("--canary=") }.flatMap { Int64($0.dropFirst(9)) }
        self.init(canary: canary ?? 600, SafetyCheckOverrides(recorded: arguments))
    }

    package var arguments: [String] { ["--canary=\(canary)"] + overrides.arguments }

    package func check(_ fleet: Fleet, isResuming: Bool) async throws(OperationError) {
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        try fleet.refuseOldInventory(view)
        var checks = SafetyCheck.change
        // Some members run the new program already, so the upgrade is continued.
        let isBegun = Set(ledger.members.compactMap { view.agents[$0.name]?.runningRelease }).count > 1
        if isResuming || isBegun { checks.removeAll { $0 == .version } }
        let context = SafetyCheckContext(inventory: fleet.inventory, ledger: ledger, isResuming: isResuming, checks: checks)
        try await fleet.runSafetyChecks(context, overrides, view)
    }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        [
            .selfReporting { [canary] fleet, lock throws(OperationError) in
                let members = try await fleet.observe().activeLedger().members.map(\.name)
                let releases = try await fleet.releaseDistribution.stage(lock, members)
                let seen = await fleet.agents.observe(members, fleet.cluster)
                let behind = Set(members.filter { seen[$0]?.runningRelease != releases[$0] ?? "" })
                let changed = isResuming ? await fleet.restarts.completedHosts(lock).filter { !behind.contains($0) } : []
                let first = changed.count > 1 ? fleet.soak : .seconds(canary)
                // A member whose trial was interrupted completes it now, before the next one is touched.
                if let last = changed.last { try await fleet.restarts.resumeCanary(lock, last, members, for: first) }
                if behind.isEmpty {
                    fleet.events.log("every member already runs \(Set(releases.values).sorted().joined(separator: ", "))")
                } else {
                    let destination = MemberRestarter.TargetRelease.staged(releases, canary: changed.isEmpty ? first : fleet.soak)
                    try await fleet.restarts.roll(lock, only: nil, among: behind, into: destination)
                    fleet.events.log("to revert: covey rollback. To make the upgrade permanent: covey finalize")
                }
                try await fleet.releaseDistribution.distributeInventory(lock)
            }
        ]
    }

    /// Members to which this operation has given another program get their old one back.
    package func rollBack(_ fleet: Fleet, _ lock: Fleet.LockToken) async throws(OperationError) {
        let switched = await fleet.restarts.completedHosts(lock, "activate")
        try await fleet.releaseDistribution.rollBack(lock, to: try await fleet.releaseDistribution.previousReleases(switched))
    }
}

package struct RollbackProcedure: Procedure {
    package static let kind = "rollback"

    /// The slot that each member had, as `kv1=SLOT`.
    package let arguments: [String]

    package init(recorded arguments: [String]) { self.arguments = arguments }

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        var former: [String: String] = [:]
        for word in arguments.words {
            let parts = word.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            if parts.count == 2 { former[String(parts[0])] = String(parts[1]) }
        }
        let wanted = former
        return [.selfReporting { fleet, lock throws(OperationError) in try await fleet.releaseDistribution.rollBack(lock, to: wanted) }]
    }
}

package struct UpgradeFinalization: Procedure {
    package static let kind = "finalize"
    package let arguments: [String] = []

    package init() {}
    package init(recorded arguments: [String]) {}

    package func steps(_ fleet: Fleet, _ lock: Fleet.LockToken, isResuming: Bool) async throws(OperationError) -> [ProcedureStep] {
        let ledger = try await fleet.observe().activeLedger()
        let members = fleet.inventory.hosts.filter(ledger.has)
        // The newest format that all members can write; nil with upstream's server.
        let newest = await fleet.releaseDistribution.storageFormats(members).values.compactMap { $0?.newest }.min()
        let raising = members.compactMap { host in
            newest.map { format in
                ProcedureStep.step("storage format of \(host.name)", "\(format)") { fleet, _ throws(OperationError) in
                    try await fleet.releaseDistribution.raiseStorageFormat(host, to: format)
                }
            }
        }
        // This comes first, because an older program would refuse data in the new format.
        return [
            .step("disable rollback", "rollback targets removed") { fleet, lock throws(OperationError) in
                for name in lock.hosts.sorted() { try await fleet.execute(RollbackTargetCommand(), lock, on: name) }
            }
        ] + raising
    }
}

/// The data format that a member writes, and the newest format that its program knows.
package struct StorageFormat: Sendable, Equatable {
    package var current: Int64
    package var newest: Int64
}

extension ReleaseDistribution {
    /// The former program of each member. Members without one are missing.
    package func previousReleases(_ members: [String]) async throws(OperationError) -> [String: String] {
        var all: [String: String] = [:]
        for name in members {
            if let release = try await fleet.query(RollbackTargetQuery(), of: name).string, !release.isEmpty { all[name] = release }
        }
        return all
    }

    /// Returns these members to their former slots. Afterwards there is no former slot any more.
    fileprivate func rollBack(_ lock: LockToken, to former: [String: String]) async throws(OperationError) {
        guard !former.isEmpty else { return }
        let seen = await agents.observe(former.keys.sorted(), cluster)
        // Judged by the running program and not by the link, because after a rollback the link leads forward again.
        let behind = Set(former.filter { seen[$0.key]?.runningRelease != $0.value }.keys)
        if !behind.isEmpty { try await fleet.restarts.roll(lock, only: nil, among: behind, into: .previous(former)) }
        for (name, release) in former.sorted(by: { $0.key < $1.key }) {
            // The member was switched to the other slot, but not restarted yet.
            if !behind.contains(name) { try await activate(lock, name, release) }
            try await fleet.execute(RollbackTargetCommand(), lock, on: name)
        }
    }

    /// Gives hosts the inventory that names the program they already run, so that `covey apply` finds nothing to do. If anything
    /// else has changed, that is left to `covey apply`, which shows it first.
    fileprivate func distributeInventory(_ lock: LockToken) async throws(OperationError) {
        let view = await fleet.observe()
        var ledger = try view.activeLedger()
        let digest = inventory.digest.hex
        guard view.agents.values.contains(where: { $0.inventoryDigest != digest }) else { return }
        guard view.agents.values.allSatisfy({ $0.differences.isEmpty && !$0.needsRestart }) else {
            return events.log("\(file.path) has changes other than the release; apply them with: covey apply")
        }
        ledger.adopt(inventory)
        try await fleet.publish(ledger, lock)
        _ = await fleet.intermediateCAs.distribute(lock)
    }

    /// Nil when the member does not report it.
    package func storageFormats(_ members: [Inventory.Host]) async -> [String: StorageFormat?] {
        let responses = await members.concurrentMap { [memberHTTP] host -> StorageFormat? in
            guard case .success(let response) = await memberHTTP.send(host.address, host.clientPort, "/covey/storage-format") else {
                return nil
            }
            return response.storageFormat
        }
        return Dictionary(uniqueKeysWithValues: zip(members.map(\.name), responses))
    }

    fileprivate func raiseStorageFormat(_ host: Inventory.Host, to format: Int64) async throws(OperationError) {
        agents.hasMadeChanges.set()
        let downgrade = JSONValue.object([.init("format", .number(format))])
        switch await memberHTTP.send(host.address, host.clientPort, "/covey/storage-format", downgrade, timeoutSeconds: 15) {
        case .failure(let error): throw OperationError(code: 4, text: "\(host.name): \(error)")
        case .success(let response):
            guard response.storageFormat?.current == format else {
                throw OperationError(code: 4, text: "\(host.name): \(String(decoding: response.body.prefix(500), as: UTF8.self))")
            }
        }
    }
}

extension MemberHTTPClient.Response {
    fileprivate var storageFormat: StorageFormat? {
        guard status == 200, let json, let current = json["format"]?.int64, let newest = json["newest"]?.int64 else { return nil }
        return StorageFormat(current: current, newest: newest)
    }
}
