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
            "rebuild", "HOST", "resync a member from the others, after its host was reinstalled or its data was corrupted",
            description: """
                The old member is removed, its data is quarantined, and a new member is added with the same name and address.
                Until it has caught up, the cluster has one voter fewer; the plan shows how many failures it can tolerate meanwhile.
                """, options: Options.usual + Options.membership)
    ) { command, fleet throws(FleetFailure) in
        guard let name = command.words.first, command.words.count == 1 else {
            throw FleetFailure(code: 2, text: "specify one host")
        }
        _ = try fleet.host(name)
        let ledger = try await fleet.look().activeLedger()
        guard let member = ledger.members.first(where: { $0.name == name }) else {
            throw FleetFailure(
                code: 3, text: "\(name) is not a member, so it cannot be rebuilt; to add it: covey member add \(name)")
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
            let finding = "\(first.name) was member \(first.id) but has no data: the host was reinstalled, or its disk was replaced.\n"
            if values.bool("dry-run") {
                Output.error(finding + "The following plan assumes that you agree to resync it from the other members.\n")
                agreed = [first]
            } else {
                Output.error(
                    finding + "Resync it from the other members? Until it has caught up, the cluster has one voter fewer. [y/N] ")
                // This blocks on purpose: nothing else may happen before there is an answer.
                if ["y", "yes"].contains(readLine()?.lowercased()) { agreed = [first] }
            }
        }
        return Dictionary(agreed.map { ($0.name, $0.id) }, uniquingKeysWith: { first, _ in first })
    }
}
