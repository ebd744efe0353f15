// `covey decommission`: removes a host from the cluster, or ends the whole cluster. Data is set aside, not deleted.

import AgentAPI
import CLI
import Operations
import Protobuf

extension Subcommand {
    static let decommission = Subcommand.onFleet(
        Command(
            "decommission", "[HOST]",
            "remove a host from the cluster, or shut down the whole cluster. Data is quarantined, not deleted",
            options: CommonOptions.standard + CommonOptions.memberRemoval + [
                Option("cluster", .bool, "Decommission the whole cluster."),
                Option("confirm", .text, "The cluster's name, to confirm."),
            ]),
        unusedOptions: [
            .requires("cluster", "confirm"),
            .conflicts("cluster", "attest-dead", "accept-even", "dry-run", "confirm-plan", "catch-up-timeout", "override", "reason"),
        ]
    ) { command, fleet throws(OperationError) in
        if command.values.bool("cluster") {
            guard command.values.text("confirm") == fleet.cluster else {
                throw OperationError(code: 2, text: "this permanently shuts down the cluster; to confirm, add --confirm \(fleet.cluster)")
            }
            try await fleet.withLock("decommission", ["--cluster"], requiresAllAgents: true) { lock throws(OperationError) in
                try await fleet.decommissionCluster(lock)
            }
            return 0
        }
        guard let name = command.words.first, command.words.count == 1 else {
            throw OperationError(code: 2, text: "specify a host, or use --cluster")
        }
        if await fleet.observe().ledger?.members.contains(where: { $0.name == name }) == true {
            return try await command.changeMembers(fleet, removing: [name])
        }
        throw OperationError(code: 3, text: "\(name) is not a member, so there is nothing to decommission")
    }
}

extension Fleet {
    fileprivate func decommissionCluster(_ lock: LockToken) async throws(OperationError) {
        let view = await observe()
        let names = view.ledger?.members.map(\.name) ?? []
        let leader = names.filter { view.members[$0]?.facts?.isLeader == true }
        for name in names.filter({ !leader.contains($0) }) + leader {
            try await control(lock, [name], [.stop, .disable, .mask])
            try await waitUntilDown(name)
            events.log(name, "stopped; data quarantined: \(try await quarantineData(lock, name, "retired"))")
        }
        for name in lock.hosts {
            let request = AgentPB.WriteLedgerRequest(header: lock.header(cluster, "retire"))
            let _: AgentPB.StepResponse = try await agents.call(name, RPC.Agent.writeLedger, request, isSafe: false)
        }
    }
}
