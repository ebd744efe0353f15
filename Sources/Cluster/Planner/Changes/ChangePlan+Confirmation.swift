// Decides which plans need the operator's confirmation. A bootstrap does, unless every host is known to have no member data: the only
// evidence that an earlier cluster has ended is a record on a host, and one wrong record must not replace a cluster with an empty one. Any
// other plan does if it stops a server or quarantines data on the evidence of a single other host.

import Inventory

extension ChangePlan {
    /// A warning that a bootstrap may discard this host's member data. Nil if the host has none, or only data of the unfinished bootstrap
    /// that the plan resumes.
    static func dataWarning(_ name: String, _ host: ObservedState?) -> String? {
        guard let host, host.hasAgent else { return "the agent on \(name) is unreachable, so it is unknown whether it has member data" }
        guard let ledger = host.ledger else {
            if host.hasData { return "\(name) has member data of an unknown cluster" }
            return host.isRunning || host.isHealthy ? "\(name) runs a server of an unknown cluster" : nil
        }
        guard host.isDiscarded else { return nil }
        let cluster = "cluster \(ledger.token), which a host has recorded as ended"
        if host.hasData || host.isRunning || host.isHealthy {
            return "\(name) has member data of \(cluster); its server will be stopped and its data quarantined"
        }
        let wasMember = ledger.state == .active && ledger.members.contains { $0.name == name }
        return wasMember ? "\(name) was a member of \(cluster); its data was not found, and may be on a disk that is not mounted" : nil
    }

    /// A warning that the plan would evict this host's member on weak evidence. `newest` is the cluster's newest ledger. Nil if the host
    /// keeps its member or has none, or if an operator's signature or two other hosts confirm that its membership has ended.
    static func evictionWarning(_ host: Inventory.Host, _ newest: Ledger, _ seen: [String: ObservedState]) -> String? {
        guard let state = seen[host.name], let own = state.ledger, state.hasData || state.isRunning || state.isHealthy else { return nil }
        if state.isDiscarded { return state.isSignedAsReplaced ? nil : dataWarning(host.name, state) }
        guard own.state == .pending ? own.has(host) : own.hasStarted(host), !newest.hasStarted(host) else { return nil }
        let corroborating = seen.filter { name, other in
            guard name != host.name, !other.isDiscarded, let ledger = other.ledger else { return false }
            return ledger.state == .active && ledger.generation > own.generation && !ledger.hasStarted(host)
        }
        guard corroborating.count < 2 else { return nil }
        return "\(host.name) is a member by its own ledger, and only one host has recorded its removal; its server will be stopped, and "
            + "its data quarantined if it is added again"
    }

    /// The risk that the operator is asked to confirm.
    var risk: String { if case .bootstrap = kind { "creates a NEW, EMPTY cluster" } else { "STOPS servers or QUARANTINES data" } }

    /// The refusal for a plan that needs confirmation and lacks it; nil if the plan may be carried out.
    package func missingConfirmation(_ desired: DesiredState) -> Refusal? {
        guard !dataWarnings.isEmpty, desired.confirmedPlan != hash else { return nil }
        return Refusal(
            check: "DATA", what: "the plan \(risk): " + dataWarnings.joined(separator: ", and "),
            next: "Check the hosts first: covey status. To proceed anyway, run the command again with --confirm-plan \(hash)")
    }
}
