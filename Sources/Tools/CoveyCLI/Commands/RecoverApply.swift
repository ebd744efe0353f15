// `covey recover apply`: continues the cluster with the data of the member that the plan names, after somebody has typed the
// cluster's name.

import AgentAPI
import CLI
import Crypto
import JSON
import Linux
import Operations
import Planner
import Recovery

extension Subcommand {
    static let applyRecovery = Subcommand.onFleet(
        Command(
            "apply", "PLAN", "rebuild the cluster from the data of the member that the recovery plan selected",
            description: """
                Prompts for the cluster's name first. All old data is quarantined, old members can never rejoin, and the revision is
                bumped so that every watch restarts. Clients are admitted after the other members have rejoined.
                Exit codes: 0 done, 4 stopped midway, 6 the plan is out of date and nothing was changed.
                """, options: CommonOptions.standard + [CommonOptions.confirm, CommonOptions.catchUpTimeout])
    ) { command, fleet throws(OperationError) in
        let path = command.words.first ?? ""
        let plan = try RecoveryPlan(reading: path)
        guard plan.cluster == fleet.cluster else {
            throw OperationError(code: 2, text: "\(path) is for cluster \(plan.cluster), but \(fleet.file.path) is for \(fleet.cluster)")
        }
        let view = await fleet.observe()
        guard try fleet.ledgerToRecover(view).token == plan.token else {
            throw OperationError(
                code: 6, text: "\(plan.cluster) was recreated since \(path) was written. Nothing was changed. See: covey status")
        }
        if let objection = plan.objection(await fleet.recoveryProbe.assess(view)) {
            throw OperationError(
                code: 6,
                text: "the plan is out of date: \(objection).\nNothing was changed. Create a new plan: covey recover plan -f "
                    + "\(fleet.file.path)")
        }
        let absent = plan.lost.filter { view.agents[$0] == nil }
        try command.confirm(
            "\(fleet.cluster) will be recovered from the data of \(plan.best.name).\n" + plan.losses.map { "  - \($0)\n" }.joined()
                + UnreachableHostsNotice.confirmationText(absent))
        let newCluster = ClusterRebuildSpec(
            try fleet.host(plan.best.name), fleet.cluster, ended: plan.token, bump: plan.bump, lost: absent)
        try await fleet.run(QuorumLossRecovery(newCluster))
        return 0
    }
}

enum UnreachableHostsNotice {
    /// What the operator confirms by continuing without asking these hosts.
    static func confirmationText(_ names: [String]) -> String {
        guard !names.isEmpty else { return "" }
        let (are, stay, it) = names.count == 1 ? ("is", "stays", "Its") : ("are", "stay", "Their")
        return
            "  - You confirm that \(names.joined(separator: " and ")) \(are) off and \(stay) off. \(it) data could not be inspected.\n"
    }
}

extension RecoveryPlan {
    fileprivate init(reading path: String) throws(OperationError) {
        guard !path.isEmpty else { throw OperationError(code: 2, text: "specify a plan file; covey recover plan writes one") }
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try FileSystem.read(path) } catch { throw OperationError(code: 2, text: "\(error)") }
        // A file that is not JSON is not a plan.
        guard let plan = (try? JSONValue(parsing: bytes)).flatMap({ RecoveryPlan($0) }) else {
            throw OperationError(code: 2, text: "\(path) is not a recovery plan, or was written by another version")
        }
        self = plan
    }
}

extension CommonOptions {
    static let confirm = Option("confirm", .text, "The cluster's name, to confirm without an interactive prompt.")
}

extension FleetCommand {
    /// Asks the user to type the cluster's name before anything that cannot be undone.
    func confirm(_ text: String) throws(OperationError) {
        TerminalOutput.error(text)
        let (given, cluster) = (values.text("confirm"), inventory.name)
        if given == cluster { return }
        guard given.isEmpty else {
            throw OperationError(code: 2, text: "--confirm \(given) does not match the cluster's name, \(cluster). Nothing was changed")
        }
        guard StandardStreams.isTerminal(0) else {
            throw OperationError(
                code: 2, text: "cannot prompt without a terminal; to confirm, use --confirm \(cluster). Nothing was changed")
        }
        TerminalOutput.error("Type the cluster's name to continue: ")
        guard readLine() == cluster else { throw OperationError(code: 2, text: "the name does not match. Nothing was changed") }
    }
}
