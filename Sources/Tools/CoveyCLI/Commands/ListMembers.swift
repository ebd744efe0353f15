// `covey member ls`: lists the members of the cluster record.

import CLI
import IO
import Operations

extension Subcommand {
    static let listMembers = Subcommand.onCluster(Command("ls", CommonOptions.inventory, "list members", options: CommonOptions.standard)) {
        command, session throws(OperationError) in
        let view = await session.reader.observe(.health)
        let ledger = try session.membership(view)
        var list = TableOutput(["HOST", "ID", "PEER", "STATE", "ROLE"])
        for member in ledger.members {
            let seen = view.members[member.name]
            let role = seen?.facts.map { $0.isLeader ? "leader" : $0.isLearner ? "learner" : "voter" } ?? "-"
            let state =
                switch seen?.health {
                case .healthy?: "ok"
                case .unhealthy(let reason)?: reason
                case .down?: "down"
                case .unknown?, nil: "unknown"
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
