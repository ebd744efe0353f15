// `covey member ls`: lists the members according to the ledger.

import AgentAPI
import CLI
import Operations

extension Subcommand {
    static let listMembers = Subcommand.onFleet(Command("ls", CommonOptions.inventory, "list members", options: CommonOptions.standard)) {
        command, fleet throws(OperationError) in
        let view = await fleet.observe()
        let ledger = try view.activeLedger()
        var list = TableOutput(["HOST", "ID", "PEER", "STATE", "ROLE"])
        for member in ledger.members {
            let seen = view.members[member.name]
            let role = seen?.facts.map { $0.isLeader ? "leader" : $0.isLearner ? "learner" : "voter" } ?? "-"
            let state =
                switch seen?.health {
                case .healthy?: "ok"
                case .unhealthy(let reason)?: reason
                case .unreachable?, nil: "down"
                }
            list.add(
                [member.name, member.id, member.peerURL, state, role],
                [
                    "name": .string(member.name), "id": .string(member.id), "peerURL": .string(member.peerURL), "state": .string(state),
                    "role": .string(role),
                ])
        }
        if command.values.asJSON { TerminalOutput.json(["members": list.json]) } else { TerminalOutput.data(list.text) }
        return 0
    }
}
