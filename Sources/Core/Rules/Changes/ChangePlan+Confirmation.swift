// A bootstrap needs the operator's confirmation unless every host of the inventory is known to have no member data. That a cluster
// has ended is only what some host has recorded, and one wrong record must not replace a cluster with an empty one.

extension ChangePlan {
    /// Nil when the host has no member data, or only that of the unfinished bootstrap which the plan continues.
    static func dataWarning(_ name: String, _ host: Seen?) -> String? {
        guard let host, host.hasAgent else { return "the agent of \(name) does not answer, so it is unknown whether it has member data" }
        guard let ledger = host.ledger else {
            if host.hasData { return "\(name) has member data of an unknown cluster" }
            return host.isRunning || host.isHealthy ? "\(name) runs a server of an unknown cluster" : nil
        }
        guard host.isVoid else { return nil }
        let cluster = "cluster \(ledger.token), which a host has recorded as ended"
        if host.hasData || host.isRunning || host.isHealthy {
            return "\(name) has member data of \(cluster); its server will be stopped and its data quarantined"
        }
        let wasMember = ledger.state == .active && ledger.members.contains { $0.name == name }
        return wasMember ? "\(name) was a member of \(cluster); its data was not found, and may be on a disk that is not mounted" : nil
    }

    /// Nil when the plan may be carried out.
    package func missingConfirmation(_ wish: Wish) -> Refusal? {
        guard !dataWarnings.isEmpty, wish.confirmedPlan != hash else { return nil }
        return Refusal(
            gate: "DATA", what: "the plan creates a new, empty cluster, but " + dataWarnings.joined(separator: ", and "),
            next: "Check the hosts first: covey status. To create the empty cluster anyway, run covey apply (or covey op resume) with "
                + "--confirm-plan \(hash)")
    }
}
