// `covey member rebuild`: gives a host that was reinstalled, or whose member has bad data, all data from the other members. The old
// member is removed, its data is set aside, and a new member takes its place. In between the cluster has one voter less. The
// command says so, and asks for confirmation before it begins.

import CLI
import Linux
import Operations
import Planner

extension Verb {
    static let rebuildMember = Verb.onFleet(
        Command(
            "rebuild", "HOST", "make a member fetch all data again, because its host was reinstalled or its data is bad",
            description: """
                The old member is removed, its data is set aside, and a new member is added with the same name and address. Until it has
                all data, the cluster has one voter less: the plan says how many failures it can survive then.
                """, options: Options.usual + Options.membership)
    ) { command, fleet throws(FleetFailure) in
        guard let name = command.words.first, command.words.count == 1 else {
            throw FleetFailure(code: 2, text: "name one host")
        }
        _ = try fleet.host(name)
        let ledger = try await fleet.look().activeLedger()
        guard let member = ledger.members.first(where: { $0.name == name }) else {
            throw FleetFailure(
                code: 3, text: "\(name) is not a member, so it has nothing to rebuild; to make it one: covey member add \(name)")
        }
        let voters = ledger.members.map(\.name).sorted()
        var wish = try command.wish(voters)
        wish.acceptsAnyCount = true
        wish.rebuilds = [name: member.id]
        return try await command.carryOut(ClusterChange(wish, "members", voters), fleet)
    }
}

extension FleetCommand {
    /// The members without data that may be rebuilt, because the user named them in --rebuild or agreed when asked.
    func agreedRebuilds(_ wish: ChangePlan.Wish, _ seen: [String: ChangePlan.Seen]) -> [String: String] {
        let lost = ChangePlan.membersWithoutData(wish, seen)
        let named = values.option("rebuild") == nil ? [] : values.list("rebuild")
        var agreed = lost.filter { named.contains($0.name) }
        if agreed.isEmpty, let first = lost.first, StandardStreams.isTerminal(0), values.option("rebuild") != nil {
            let finding = "\(first.name) was member \(first.id) and has no data: its host was reinstalled, or its disk is new.\n"
            if values.bool("dry-run") {
                Output.error(finding + "This is what would be done if you agree that it fetches all data from the others.\n")
                agreed = [first]
            } else {
                Output.error(
                    finding + "Should it fetch all data from the others? Until it has, the cluster has one voter fewer. [y/N] ")
                // This blocks on purpose: nothing else may happen before there is an answer.
                if ["y", "yes"].contains(readLine()?.lowercased()) { agreed = [first] }
            }
        }
        return Dictionary(agreed.map { ($0.name, $0.id) }, uniquingKeysWith: { first, _ in first })
    }
}
