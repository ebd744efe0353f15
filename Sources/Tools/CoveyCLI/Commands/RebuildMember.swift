// `covey member rebuild`: gives a host that was reinstalled, or whose member has bad data, all data from the other members. The old
// member is removed, its data is set aside, and a new member takes its place. In between the cluster has one voter less. The
// command says so, and asks for confirmation before it begins.

import AgentAPI
import CLI
import Linux
import Operations
import Planner

extension Subcommand {
    static let rebuildMember = Subcommand.onFleet(
        Command(
            "rebuild", "HOST", "resync a member from the others, after its host was reinstalled or its data was corrupted",
            description: """
                The old member is removed, its data is quarantined, and a new member is added with the same name and address.
                Until it has caught up, the cluster has one voter fewer; the plan shows how many failures it can tolerate meanwhile.
                """, options: CommonOptions.standard + CommonOptions.membership)
    ) { command, fleet throws(OperationError) in
        guard let name = command.words.first, command.words.count == 1 else {
            throw OperationError(code: 2, text: "specify one host")
        }
        _ = try fleet.host(name)
        let ledger = try await fleet.observe().activeLedger()
        guard let member = ledger.members.first(where: { $0.name == name }) else {
            throw OperationError(
                code: 3, text: "\(name) is not a member, so it cannot be rebuilt; to add it: covey member add \(name)")
        }
        let voters = ledger.members.map(\.name).sorted()
        var desired = try command.desiredState(voters)
        desired.acceptsAnyCount = true
        desired.rebuilds = [name: member.id]
        return try await command.applyChange(ApplyProcedure(desired, "members", voters), fleet)
    }
}
