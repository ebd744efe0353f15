// The plan steps that repair drift on a host: an edited file, a masked unit, missing certificates. The step that distributes the inventory
// repairs files; every other repair has its own step.

import Inventory
import Protobuf

/// The repairs that a host needs besides having its files written.
package struct HostRepair: Sendable, Equatable {
    package var certificates = false
    /// Whether its unit must be unmasked, enabled and started.
    package var unit = false

    package var summary: String {
        [certificates ? "new certificates" : nil, unit ? "enable and start its server" : nil].compactMap { $0 }.joined(separator: ", ")
    }
}

extension ChangePlan {
    package struct MemberDrift: Sendable, Equatable {
        package var host: String
        package var found: AgentPB.HostDifference

        /// Whether `covey apply` repairs this difference. Others come with their own remedy.
        package var isRepaired: Bool { found.remedy.isEmpty }
    }

    package static func differences(_ ledger: Ledger, _ seen: [String: ObservedState]) -> [MemberDrift] {
        ledger.members.map(\.name).sorted().flatMap { name -> [MemberDrift] in
            guard let host = seen[name], host.hasAgent else { return [] }
            return host.differences.map { MemberDrift(host: name, found: $0) }
        }
    }

    /// Throws if a host has a file that cannot be repaired automatically, or if a member has lost its data. Rewriting files fixes neither.
    package static func checkHosts(_ ledger: Ledger, except leaving: Set<String>, _ seen: [String: ObservedState]) throws(Refusal) {
        for member in ledger.members where member.wasStarted && !leaving.contains(member.name) {
            guard let host = seen[member.name], host.hasAgent else { continue }
            if let wrong = host.differences.first(where: { $0.kind == .file && !$0.remedy.isEmpty }) {
                throw Refusal(check: "SETTINGS", what: wrong.what, next: "Nothing was changed: \(wrong.remedy).")
            }
            guard host.hasData else {
                throw Refusal(
                    check: "DATA", what: "\(member.name) (member \(member.id)) has lost its data",
                    next: "Rebuild it from the other members: covey member rebuild \(member.name)")
            }
        }
    }

    /// Adds a step for each host that needs more than its files written.
    package mutating func repair() {
        let (voters, tolerance) = (steps.last?.votersAfter ?? 0, steps.last?.toleranceAfter ?? 0)
        for (host, repairing) in hostRepairs {
            steps.append(Step(action: .repair(host, repairing), votersAfter: voters, toleranceAfter: tolerance, checks: ["NOOP"]))
        }
    }

    package var hostRepairs: [(host: String, repairing: HostRepair)] {
        let repaired = differences.filter(\.isRepaired)
        return Set(repaired.map(\.host)).sorted().compactMap { host in
            let kinds = repaired.filter { $0.host == host }.map(\.found.kind)
            let repairing = HostRepair(certificates: kinds.contains(.certificate), unit: kinds.contains(.unit))
            return repairing == HostRepair() ? nil : (host, repairing)
        }
    }

    private static let linesMax = 24

    /// The drift as text. Hosts with the same difference share an entry. `-` marks current lines, and `+` lines that will be written.
    package var shownDifferences: String {
        var out = ""
        var shown: [AgentPB.HostDifference] = []
        for one in differences where !shown.contains(one.found) {
            shown.append(one.found)
            let hosts = differences.filter { $0.found == one.found }.map(\.host).joined(separator: ", ")
            out += "  ~ \(hosts)  \(one.found.what)\(one.isRepaired ? "" : "; \(one.found.remedy)")\n"
            out += one.found.lines.prefix(Self.linesMax).map { "      \($0)\n" }.joined()
            if one.found.lines.count > Self.linesMax { out += "      ... \(one.found.lines.count - Self.linesMax) more\n" }
        }
        return out
    }
}
