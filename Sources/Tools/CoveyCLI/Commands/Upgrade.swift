// `covey upgrade`, `covey rollback` and `covey finalize`. `Upgrade`, `Rollback` and `Finalization` do the work.

import CLI
import Operations
import Planner

extension Verb {
    static let upgrade = Verb.onFleet(
        Command(
            "upgrade", Options.inventory, "upgrade every member to the program that the inventory names, or to that of its host's package",
            description: """
                First every host gets the program, and the program has to accept the present configuration. Then one follower is upgraded
                and watched: its latencies, failures and data are compared with those of its neighbours. The others follow, the leader
                last. A member that crashes twice, whose data differs, or that is half as slow again for five minutes gets its old program
                back, and no other member is touched.
                Exit codes: 0 done, 1 failed and undone, 3 refused and nothing changed, 4 stopped midway, 5 another operation holds the
                cluster.
                """,
            options: Options.usual + Options.overrides + [
                Option("canary", .duration, default: "10m0s", "How long the first upgraded member is watched."),
                Option("soak", .duration, default: "30s", "How long each of the others is watched."),
            ])
    ) { command, fleet throws(FleetFailure) in
        let canary = command.values.duration("canary") / GoDuration.second
        try await fleet.carryOut(Upgrade(canary: canary, try command.overrides()))
        return 0
    }

    static let rollback = Verb.onFleet(
        Command(
            "rollback", Options.inventory, "return every member to the program it had before `covey upgrade`",
            description:
                "Possible until `covey finalize`. The inventory is not changed: where it names the new program, name the old one there.",
            options: Options.usual + [Options.soak])
    ) { command, fleet throws(FleetFailure) in
        let members = try await fleet.look().activeLedger().members.map(\.name)
        let former = try await fleet.programs.formerPrograms(members).sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }
        guard !former.isEmpty else {
            throw FleetFailure(
                code: 3, text: "there is nothing to go back to: no member has run another program, or covey finalize gave that up")
        }
        try await fleet.carryOut(Rollback(recorded: former))
        if fleet.inventory.artifact.file != nil {
            fleet.events.tell("\(command.file.path) still names the program that was rolled back: the next apply would install it again")
        }
        return 0
    }

    static let finalize = Verb.onFleet(
        Command(
            "finalize", Options.inventory, "end an upgrade: no more rollback, and members may write the newest format",
            description: "First says what it raises. Afterwards an older release can only start from a backup, or as a new member.",
            options: Options.usual + [Option("dry-run", .bool, "Only show what would be done.")])
    ) { command, fleet throws(FleetFailure) in
        let view = await fleet.look()
        let ledger = try view.activeLedger()
        let members = fleet.inventory.hosts.filter(ledger.has)
        let programs = Set(members.compactMap { view.agents[$0.name]?.runningSlot })
        guard programs.count == 1, members.allSatisfy({ view.members[$0.name]?.isHealthy == true }) else {
            throw FleetFailure(
                code: 3,
                text: "all members must be healthy and run the same program, but they run \(programs.sorted().joined(separator: ", ")). "
                    + "Nothing was changed. See: covey status")
        }
        let formats = await fleet.programs.storageFormats(members)
        let newest = formats.values.compactMap { $0?.newest }.min()
        let former = Set(try await fleet.programs.formerPrograms(members.map(\.name)).values)
        var list = Listing(["WHAT", "NOW", "THEN"])
        for host in members {
            guard let format = formats[host.name] ?? nil, let newest, format.current != newest else { continue }
            list.add(["storage format of \(host.name)", "\(format.current)", "\(newest)"], nil)
        }
        if !former.isEmpty { list.add(["covey rollback leads to", former.sorted().joined(separator: ", "), "nothing"], nil) }
        guard !list.isEmpty else {
            Output.data("Nothing to finalize: the data is in the newest format, and nothing is kept to go back to.\n")
            return 0
        }
        Output.data(list.text)
        if !command.values.bool("dry-run") { try await fleet.carryOut(Finalization()) }
        return 0
    }
}
