// The plan that takes a cluster from its current state to an inventory: a flat list of steps, each with its losses and the fault
// tolerance that remains. `ChangePlanner` computes it.

import Advice
import AgentProtocol
import Formats
import Inventory
import JSON
import Primitives

package struct ChangePlan: Sendable, Equatable {
    package enum Kind: String, Sendable {
        case bootstrap
        /// The membership changes.
        case change
        /// The membership stays as it is; the hosts only get the inventory.
        case refresh
        /// Like `refresh`, followed by a rolling restart onto another release.
        case roll
        /// Stopped members are started first. The rest is planned afterwards, from their reports.
        case repair
        case nothing
    }

    package enum Action: Sendable, Equatable {
        case repeatAccessChanges(UndoneAccessChanges)
        /// Ends a timeline that competes with the current one.
        case endTimeline(AgentPB.Timeline)
        /// Stops a server that is no current member, and quarantines its data.
        case clear(String)
        case bootstrap([String])
        /// Gives a joining host its certificates and its release.
        case prepare(String)
        case add(String)
        case remove(String, id: UInt64, isDead: Bool)
        /// Gives a member its host's new address.
        case move(String)
        /// Replaces the external certificates of all members with ones that Covey issues.
        case takeOverCertificates
        /// Puts the inventory into effect, and rewrites every host's files.
        case publish
        case repair(String, HostRepair)
        /// Restarts a member with the named release.
        case roll(String, release: String)
        /// Restarts the members whose settings have changed, one by one.
        case restart
        case enableAuthentication
        /// Issues and revokes the applications' credentials, and gives them their users and roles.
        case configureApplications
        /// Restarts these members one by one, because etcd checks for revocation only in a handshake.
        case endRevokedConnections([String])

        package var text: String {
            switch self {
            case .repeatAccessChanges: "repeat the grants and revocations that were rolled back"
            case .endTimeline(let timeline): "end the competing timeline \(timeline.token)"
            case .clear(let name): "quarantine the old data on \(name)"
            case .bootstrap(let names): "bootstrap the cluster on \(names.joined(separator: ", "))"
            case .prepare(let name): "prepare \(name)"
            case .add(let name): "add \(name): learner, sync, promote"
            case .remove(let name, _, let isDead): "remove \(name)\(isDead ? " (dead)" : "")"
            case .move(let name): "move \(name) to its new address"
            case .takeOverCertificates: "replace the external certificates on every member"
            case .publish: "put the inventory into effect on every host"
            case .repair(let name, let repair): "repair \(name): \(repair.summary)"
            case .roll(let name, let release): "restart \(name) into \(release)"
            case .restart: "rolling restart of members whose settings have changed"
            case .enableAuthentication: "enable authentication"
            case .configureApplications: "configure the applications' access"
            case .endRevokedConnections(let names): "restart \(names.joined(separator: ", ")) to end revoked connections"
            }
        }
    }

    package struct Step: Sendable, Equatable {
        package var action: Action
        package var votersAfter: Int
        /// The lowest fault tolerance during the step and after it.
        package var tolerance: Int
        package var losses: [Loss] = []
    }

    package struct HostRepair: Sendable, Equatable {
        package var certificates = false
        package var unit = false

        package var summary: String {
            ((certificates ? ["new certificates"] : []) + (unit ? ["enable and start its server"] : [])).joined(separator: ", ")
        }
    }

    /// A difference between a member's host and the inventory.
    package struct Drift: Sendable, Equatable {
        package var host: String
        package var found: AgentPB.HostDifference

        package var isRepaired: Bool { found.remedy.isEmpty }
    }

    /// A member that the plan cannot repair.
    package struct UnhealthyMember: Sendable, Equatable {
        package var host: String
        package var what: String
        /// It does not serve, and nothing else is known to be wrong.
        package var mayBeStarting = false
    }

    package var kind: Kind
    package var ledger: Ledger?
    package var steps: [Step] = []
    package var differences: [Drift] = []
    package var unhealthyMembers: [UnhealthyMember] = []
    /// Hosts that do not take part, because their agents are unreachable.
    package var leftOut: [String] = []
    /// What the plan means for applications, short of a loss.
    var notes: [String] = []
    /// The members that stay run different engines or releases, because an upgrade or a migration is unfinished.
    var hasMixedServers = false

    package var isUpToDate: Bool { steps.isEmpty && differences.isEmpty && unhealthyMembers.isEmpty }

    package var impact: Impact {
        var seen: Set<Loss> = []
        return Impact(losses: steps.flatMap(\.losses).filter { seen.insert($0).inserted }, tolerance: steps.map(\.tolerance).min())
    }

    package var joining: [String] { steps.compactMap { if case .add(let name) = $0.action { name } else { nil } } }
    package var leaving: [String] { steps.compactMap { if case .remove(let name, _, _) = $0.action { name } else { nil } } }
    package var rolling: [String] { steps.compactMap { if case .roll(let name, _) = $0.action { name } else { nil } } }
    package var moving: [String] { steps.compactMap { if case .move(let name) = $0.action { name } else { nil } } }

    /// Identifies the plan in the audit log.
    package var hash: String {
        String(InventoryHash.of(steps.map { "\($0.action.text) \($0.votersAfter) \($0.losses.map(\.key))" }.joined()).prefix(12))
    }

    /// The safety checks that the plan needs; nil if it neither changes the membership nor upgrades members.
    package func safetyCheckContext(_ inventory: Inventory, isResuming: Bool) -> SafetyCheckContext? {
        guard let ledger else { return nil }
        if kind == .roll {
            // Mixed versions are expected in a partly completed upgrade.
            let isBegun = isResuming || rolling.count < ledger.members.count
            return SafetyCheckContext(
                inventory: inventory, ledger: ledger, isResuming: isResuming,
                checks: SafetyCheck.rolling.filter { !isBegun || $0 != .version })
        }
        guard kind == .change, !joining.isEmpty || !leaving.isEmpty else { return nil }
        // The planner has compared the member lists, and the plan removes what does not belong.
        var context = SafetyCheckContext(
            inventory: inventory, ledger: ledger, joining: joining, leaving: leaving, isResuming: isResuming,
            checks: SafetyCheck.change.filter { $0 != .members })
        context.allowsMixedServers = hasMixedServers
        return context
    }
}

extension ChangePlan {
    private static let differenceLinesMax = 24

    package func text(_ inventory: Inventory) -> String {
        var out = "Cluster \(inventory.name)"
        if let ledger { out += "  id \(ledger.clusterID.isEmpty ? "not yet" : ledger.clusterID)  membership \(ledger.generation)" }
        out += "  inventory \(inventory.digest.short)\n" + differencesText
        out += unhealthyMembers.map { "  ! \($0.host): \($0.what)\n" }.joined()
        if isUpToDate { return out + leftOutText + "Nothing to do: members and files match the inventory.\n" }
        guard !steps.isEmpty else {
            return out + "\(Remedy.apply) cannot repair the problems above. "
                + (unhealthyMembers.isEmpty ? "Follow the advice given with each.\n" : "Run: \(Remedy.show(.diagnosis))\n")
        }
        let rows = steps.enumerated().map { index, step in
            [
                String(index + 1), step.action.text, String(step.votersAfter), String(step.tolerance),
                step.losses.isEmpty ? "" : "<- irreversible",
            ]
        }
        out += TextTable.text([["#", "STEP", "VOTERS", "CAN LOSE", ""]] + rows)
        if kind == .repair { out += "The remaining changes are planned when these members serve again.\n" }
        out += leftOutText + notes.map { "Note: \($0)\n" }.joined()
        let adopted = inventory.hosts.filter { inventory.adoptedUnit(of: $0.name) != nil }
        if let unit = adopted.first?.unit {
            out += "\(adopted.map(\.name).joined(separator: ", ")): adopted members keep the settings of their existing units (\(unit)) "
            out += "until \(Remedy.migrate(engine: "covey"))\n"
        }
        return out + "Plan \(hash)\n" + impact.text
    }

    private var leftOutText: String {
        leftOut.isEmpty ? "" : "Left out, because their agents are unreachable: \(leftOut.joined(separator: ", "))\n"
    }

    private var differencesText: String {
        var out = ""
        var shown: [AgentPB.HostDifference] = []
        for drift in differences where !shown.contains(drift.found) {
            shown.append(drift.found)
            let hosts = differences.filter { $0.found == drift.found }.map(\.host).joined(separator: ", ")
            out += "  ~ \(hosts)  \(drift.found.what)\(drift.isRepaired ? "" : "; \(drift.found.remedy)")\n"
            out += drift.found.lines.prefix(Self.differenceLinesMax).map { "      \($0)\n" }.joined()
            let more = drift.found.lines.count - Self.differenceLinesMax
            if more > 0 { out += "      ... \(more) more\n" }
        }
        return out
    }

    package func json(_ inventory: Inventory) -> JSONValue {
        func strings(_ list: [String]) -> JSONValue { .array(list.map { .string($0) }) }
        let steps = steps.map { step in
            JSONValue.object([
                .init("step", .string(step.action.text)), .init("voters", .number(step.votersAfter)),
                .init("tolerance", .number(step.tolerance)), .init("losses", strings(step.losses.map(\.text))),
            ])
        }
        let differences = differences.map { drift in
            JSONValue.object([
                .init("host", .string(drift.host)), .init("what", .string(drift.found.what)), .init("lines", strings(drift.found.lines)),
                .init("remedy", .string(drift.found.remedy)),
            ])
        }
        return .object([
            .init("schemaVersion", .number(1)), .init("cluster", .string(inventory.name)), .init("uid", .string(inventory.uid ?? "")),
            .init("clusterID", .string(ledger?.clusterID ?? "")), .init("generation", .number(ledger?.generation ?? 0)),
            .init("inventory", .string(inventory.digest.hex)), .init("plan", .string(hash)), .init("kind", .string(kind.rawValue)),
            .init("steps", .array(steps)), .init("losses", strings(impact.losses.map(\.text))), .init("differences", .array(differences)),
            .init(
                "unhealthy", .array(unhealthyMembers.map { .object([.init("host", .string($0.host)), .init("what", .string($0.what))]) })),
            .init("leftOut", strings(leftOut)),
        ])
    }
}
