// `covey op ls` and `covey op show`: show recent operations, and the steps of one of them on each host.

import AgentAPI
import CLI
import JSON
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let listOperations = Subcommand.onFleet(
        Command("ls", CommonOptions.inventory, "show the last operation recorded on each host", options: CommonOptions.standard)
    ) { command, fleet throws(OperationError) in
        let seen = await fleet.agents.observe(fleet.inventory.hosts.map(\.name), fleet.cluster)
        guard !seen.isEmpty else {
            throw OperationError(text: "no agent is reachable, so operations cannot be listed; check this machine's network")
        }
        var list = TableOutput(["OPERATION", "KIND", "STATE", "EPOCH", "OWNER", "HOSTS"])
        let all = seen.compactMap { host, seen in seen.operation.map { (host, $0) } }
        for id in Set(all.map(\.1.id)).sorted() {
            let same = all.filter { $0.1.id == id }
            guard let newest = same.map(\.1).max(by: { $0.epoch < $1.epoch }) else { continue }
            let state = same.contains { $0.1.state == "open" } ? "open" : newest.state
            let hosts = same.map(\.0).sorted()
            list.add(
                [id, newest.kind, state, String(newest.epoch), newest.owner, hosts.joined(separator: ",")],
                [
                    "id": .string(id), "kind": .string(newest.kind), "state": .string(state), "epoch": .number(newest.epoch),
                    "owner": .string(newest.owner), "began": .number(newest.began), "changed": .number(newest.changed),
                    "hosts": .array(hosts.map { .string($0) }),
                ])
        }
        if command.values.asJSON {
            TerminalOutput.json(["operations": list.json])
        } else {
            TerminalOutput.data(list.isEmpty ? "no operation was recorded\n" : list.text)
        }
        return 0
    }

    static let showOperation = Subcommand.onFleet(
        Command("show", "[ID]", "show the steps of an operation, host by host", options: CommonOptions.standard)
    ) {
        command, fleet throws(OperationError) in
        let operation = try await fleet.lastOperation(command.words.first)
        let responses = await fleet.inventory.hosts.concurrentMap { host -> (String, AgentPB.ReadJournalResponse?) in
            let request = AgentPB.ReadJournalRequest(cluster: fleet.cluster, limit: 200)
            // Hosts that do not answer are left out.
            return (host.name, try? await fleet.agents.call(host.name, RPC.Agent.readJournal, request, seconds: 4))
        }
        command.show(operation, responses, fleet)
        return 0
    }
}

extension Fleet {
    /// `id`: nil for the newest operation that any agent knows.
    func lastOperation(_ id: String?) async throws(OperationError) -> AgentPB.Operation {
        let seen = await agents.observe(inventory.hosts.map(\.name), cluster)
        let all = seen.values.compactMap(\.operation).filter { id == nil || $0.id == id }
        guard let newest = all.max(by: { $0.epoch < $1.epoch }) else {
            throw OperationError(code: 3, text: "no agent has a record of operation \(id ?? "")")
        }
        return newest
    }
}

extension FleetCommand {
    fileprivate func show(_ operation: AgentPB.Operation, _ responses: [(String, AgentPB.ReadJournalResponse?)], _ fleet: Fleet) {
        if !values.asJSON {
            TerminalOutput.data(
                "\(operation.id)  \(operation.kind) \(operation.arguments.joined(separator: " "))  \(operation.state)  "
                    + "epoch \(operation.epoch)  \(operation.owner)\n")
            if let progress = operation.parsedStatus {
                let waits =
                    progress.checks.filter { $0.state == .waits }.map(\.details) + (progress.waiting.isEmpty ? [] : [progress.waiting])
                if !progress.step.isEmpty { TerminalOutput.data("step \(progress.step)\n") }
                for why in waits { TerminalOutput.data("waiting: \(why)\n") }
            }
        }
        var steps: [JSONValue] = []
        for (host, response) in responses {
            guard let response else {
                TerminalOutput.data("\(host): unreachable\n")
                continue
            }
            if !response.damage.isEmpty { TerminalOutput.data("\(host): DAMAGED: \(response.damage)\n") }
            for record in response.records {
                guard let json = try? JSONValue(parsing: record), json["op"]?.string == operation.id else { continue }
                let texts = ["step", "phase", "evidence"].map { json[$0]?.string ?? "" }
                let time = json["time"]?.int64 ?? 0
                if values.asJSON {
                    steps.append(
                        .object([
                            .init("host", .string(host)), .init("time", .number(time)), .init("step", .string(texts[0])),
                            .init("phase", .string(texts[1])), .init("evidence", .string(texts[2])),
                        ]))
                } else {
                    let shown = UTCTime.clock(UInt64(clamping: time) * 1_000_000_000).prefix(8)
                    TerminalOutput.data("\(host)  \(shown)  \(texts.joined(separator: "  "))\n")
                }
            }
        }
        if values.asJSON {
            TerminalOutput.json([
                "id": .string(operation.id), "kind": .string(operation.kind), "state": .string(operation.state),
                "epoch": .number(operation.epoch), "owner": .string(operation.owner),
                "arguments": .array(operation.arguments.map { .string($0) }), "steps": .array(steps),
            ])
        }
    }
}
