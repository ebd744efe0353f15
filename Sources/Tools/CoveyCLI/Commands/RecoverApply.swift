// `covey recover apply`: continues the cluster with the data of the member that the plan names.

import AgentAPI
import CLI
import ClusterIO
import Crypto
import JSON
import Linux
import Operations
import Planner
import Recovery

extension Subcommand {
    static let applyRecovery = Subcommand.onCluster(
        Command(
            "apply", "PLAN", "rebuild the cluster from the data of the member that the recovery plan selected",
            description: """
                Asks for confirmation first. All old data is quarantined, old members can never rejoin, and the revision is
                bumped so that every watch restarts. Clients are admitted after the other members have rejoined.
                Exit codes: 0 done, 3 not confirmed, 4 stopped midway, 6 the plan is out of date and nothing was changed.
                """, options: CommonOptions.standard + [CommonOptions.yes, CommonOptions.exclude, CommonOptions.catchUpTimeout])
    ) { command, session throws(OperationError) in
        let path = command.words.first ?? ""
        let plan = try RecoveryPlan(reading: path)
        guard plan.cluster == session.inventory.name else {
            throw OperationError(
                code: 2, text: "\(path) is for cluster \(plan.cluster), but \(session.coordinator.file) is for \(session.inventory.name)")
        }
        try session.exclude(plan.excluded + command.values.list("exclude"))
        let view = try await session.observeForRecovery()
        try session.coordinator.checking { try view.checkRecordIsKnown() }
        let recovery = try await RecoveryPlanner(session.coordinator).recovery(plan, view)
        session.console.show(
            "\(plan.cluster) will be recovered from the data of \(plan.best.name).\n" + plan.losses.map { "  - \($0)\n" }.joined()
                + UnreachableHostsNotice.confirmationText(view))
        try await session.coordinator.run(recovery, view: view)
        return 0
    }
}

enum UnreachableHostsNotice {
    /// What the operator confirms by continuing without the voters that are unreachable.
    static func confirmationText(_ view: ClusterView) -> String {
        let names = (view.ledger?.voters ?? []).map(\.name).filter { view.agents[$0] == nil }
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
