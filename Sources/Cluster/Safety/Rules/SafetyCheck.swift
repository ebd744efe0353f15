// The safety checks that must pass before a cluster is changed. If one fails, the operation is refused before anything changes. Checks use
// only collected facts, so each can be tested with a table.
//
// An operator can override a check by name, with a reason that is recorded. Checks of the cluster's identity and of agreement between
// members cannot be overridden.

import AgentProtocol

package enum SafetyCheck: String, Sendable, CaseIterable {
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
    /// Evaluated only if the inventory configures backups.
    case backup = "BACKUP"

    package var canBeOverridden: Bool { self != .members && self != .hash }

    /// The safety checks for changes of the membership.
    package static let change: [SafetyCheck] = [
        .quorum, .members, .hash, .caughtUp, .alarm, .disk, .certificates, .clock, .version, .backup,
    ]
    /// The safety checks for restarts and for moving the leader.
    package static let rolling: [SafetyCheck] = [.quorum, .members, .caughtUp, .alarm, .certificates, .clock, .version]
}

/// Safety checks that the operator has overridden.
package struct SafetyCheckOverrides: Sendable, Equatable {
    package var checks: Set<String> = []
    package var reason = ""

    package struct UsageError: Error, Equatable { package var text: String }

    package init() {}

    /// `names`: as the operator types them: `DISK`, `disk`, `G-DISK`.
    package init(_ names: [String], reason: String) throws(UsageError) {
        self.reason = reason
        for name in names {
            let plain = name.uppercased().hasPrefix("G-") ? String(name.uppercased().dropFirst(2)) : name.uppercased()
            guard let check = SafetyCheck(rawValue: plain) else {
                let allowed = SafetyCheck.allCases.filter(\.canBeOverridden).map(\.rawValue).joined(separator: ", ")
                throw UsageError(text: "--override \(name): unknown safety check; these can be overridden: \(allowed)")
            }
            guard check.canBeOverridden else {
                throw UsageError(
                    text: "--override \(name): this safety check cannot be overridden: it prevents mixing data from different clusters")
            }
            checks.insert(check.rawValue)
        }
        guard checks.isEmpty || !reason.isEmpty else {
            throw UsageError(text: "--override needs --reason TEXT, which is recorded with the operation")
        }
    }

    package init(checks: [String], reason: String) { (self.checks, self.reason) = (Set(checks), reason) }

    /// As the operator has typed them, for display.
    package var words: [String] { checks.isEmpty ? [] : checks.sorted().map { "--override=\($0)" } + ["--reason=\(reason)"] }
}

extension OperationOptions {
    package init(_ overrides: SafetyCheckOverrides) {
        self.init()
        self.overrides = overrides
    }

    package var overrides: SafetyCheckOverrides {
        get { SafetyCheckOverrides(checks: overriddenChecks, reason: overrideReason) }
        set { (overriddenChecks, overrideReason) = (newValue.checks.sorted(), newValue.checks.isEmpty ? "" : newValue.reason) }
    }
}

extension AgentPB.Operation {
    package var overrides: SafetyCheckOverrides { options?.overrides ?? SafetyCheckOverrides() }
    /// The arguments and the overrides, for display.
    package var words: [String] { arguments + overrides.words }
}
