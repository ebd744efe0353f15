// The conditions that must hold before a cluster is changed. If one gate does not pass, the whole operation is refused before
// anything is changed. Gates are judged from recorded facts alone, so each can be tested with a table.
//
// An operator can waive a gate by its name, with a reason that is recorded. Gates that check whose cluster this is and whether its
// members agree can never be waived.

package enum Gate: String, Sendable, CaseIterable {
    case quorum = "QUORUM"
    case members = "MEMBERS"
    case hash = "HASH"
    case caughtUp = "CAUGHTUP"
    case alarm = "ALARM"
    case disk = "DISK"
    case certificates = "CERT"
    case clock = "CLOCK"
    case version = "VERSION"
    case margin = "MARGIN"
    /// Judged only when the inventory schedules backups.
    case backup = "BACKUP"

    package var canBeOverridden: Bool { self != .members && self != .hash }

    /// The gates for changes of the membership.
    package static let change: [Gate] = [
        .quorum, .members, .hash, .caughtUp, .alarm, .disk, .certificates, .clock, .version, .backup,
    ]
    /// The gates for restarts and for moving the leader.
    package static let rolling: [Gate] = [.quorum, .members, .caughtUp, .alarm, .certificates, .clock, .version]
}

/// Gates that the operator has waived.
package struct Overrides: Sendable, Equatable {
    package var gates: Set<String> = []
    package var reason = ""

    package struct Misused: Error, Equatable { package var text: String }

    package init() {}

    /// `names`: as the operator types them: `DISK`, `disk`, `G-DISK`.
    package init(_ names: [String], reason: String) throws(Misused) {
        self.reason = reason
        for name in names {
            let plain = name.uppercased().hasPrefix("G-") ? String(name.uppercased().dropFirst(2)) : name.uppercased()
            guard let gate = Gate(rawValue: plain) else {
                let allowed = Gate.allCases.filter(\.canBeOverridden).map(\.rawValue).joined(separator: ", ")
                throw Misused(text: "--override \(name): there is no such gate; these can be overridden: \(allowed)")
            }
            guard gate.canBeOverridden else {
                throw Misused(text: "--override \(name): this gate cannot be overridden: it keeps the data of different clusters apart")
            }
            gates.insert(gate.rawValue)
        }
        guard gates.isEmpty || !reason.isEmpty else {
            throw Misused(text: "--override needs --reason TEXT, which is recorded with the operation")
        }
    }

    /// The form in which an operation records the overrides.
    package var arguments: [String] {
        gates.isEmpty ? [] : gates.sorted().map { "--override=\($0)" } + ["--reason=\(reason)"]
    }

    /// Reads the overrides from the arguments of a recorded operation.
    package init(recorded arguments: [String]) {
        gates = Set(arguments.compactMap { $0.hasPrefix("--override=") ? String($0.dropFirst(11)) : nil })
        reason = arguments.first { $0.hasPrefix("--reason=") }.map { String($0.dropFirst(9)) } ?? ""
    }
}
