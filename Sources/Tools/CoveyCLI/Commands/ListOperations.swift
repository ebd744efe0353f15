// `covey op ls` and `covey op show`: show the operation in the verified cluster record, and its steps on each host.

import AgentAPI
import AgentProtocol
import CLI
import ClusterIO
import JSON
import Operations
import Planner
import Protobuf

extension Subcommand {
    static let listOperations = Subcommand.onCluster(
        Command("ls", CommonOptions.inventory, "show the current or last operation", options: CommonOptions.standard)
    ) { command, session throws(OperationError) in
        let view = await session.reader.observe(.hosts)
        guard !view.agents.isEmpty else {
            throw OperationError(text: "no agent is reachable, so operations cannot be listed; check this machine's network")
        }
        try session.coordinator.checking { try view.checkRecordIsKnown() }
        var list = TableOutput(["OPERATION", "KIND", "STATE", "EPOCH", "OWNER", "HOSTS"])
        if let newest = view.operation {
            let (id, state) = (newest.id, newest.state)
            let hosts = view.records.filter { $0.value.operation?.id == id }.keys.sorted()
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

    static let showOperation = Subcommand.onCluster(
        Command("show", "[ID]", "show the steps of an operation, host by host", options: CommonOptions.standard)
    ) {
        command, session throws(OperationError) in
        let view = await session.reader.observe(.hosts)
        try session.coordinator.checking { try view.checkRecordIsKnown() }
        guard let operation = view.operation else { throw OperationError(.refused, text: "no operation was recorded") }
        if let id = command.words.first, id != operation.id {
            throw OperationError(.refused, text: "\(id) is not the cluster's current or last operation; see: covey audit --op \(id)")
        }
        let responses = await session.agents.hosts.concurrentMap { host -> (String, AgentPB.ReadJournalResponse?) in
            guard view.agents[host] != nil else { return (host, nil) }
            let request = AgentPB.ReadJournalRequest(cluster: session.inventory.name, limit: 200)
            // A host that fails is shown as unreachable.
            return (host, try? await session.agents.call(host, RPC.Agent.readJournal, request, seconds: 4))
        }
        OperationJournal(operation: operation, responses: responses).show(asJSON: command.values.asJSON)
        return 0
    }
}

private struct OperationJournal {
    let operation: AgentPB.Operation
    /// By host; nil if it is unreachable.
    let responses: [(String, AgentPB.ReadJournalResponse?)]

    func show(asJSON: Bool) {
        if !asJSON {
            TerminalOutput.data(
                "\(operation.id)  \(operation.kind) \(operation.arguments.joined(separator: " "))  \(operation.state)  "
                    + "epoch \(operation.epoch)  \(operation.owner)\n")
            if !operation.outcome.isEmpty { TerminalOutput.data("outcome: \(operation.outcome.reported)\n") }
            if let progress = operation.parsedStatus {
                let waits =
                    progress.checks.filter { $0.state == .waits }.map(\.details) + (progress.waiting.isEmpty ? [] : [progress.waiting])
                if !progress.step.isEmpty { TerminalOutput.data("step \(progress.step.reported)\n") }
                for why in waits { TerminalOutput.data("waiting: \(why.reported)\n") }
            }
        }
        var steps: [JSONValue] = []
        for (host, response) in responses {
            guard let response else {
                TerminalOutput.data("\(host): unreachable\n")
                continue
            }
            if !response.damage.isEmpty { TerminalOutput.data("\(host): DAMAGED: \(response.damage.reported)\n") }
            for record in response.records {
                guard let json = try? JSONValue(parsing: record), json["op"]?.string == operation.id else { continue }
                let texts = ["step", "phase", "evidence"].map { json[$0]?.string?.reported ?? "" }
                let time = json["time"]?.int64 ?? 0
                if asJSON {
                    steps.append(
                        .object([
                            .init("host", .string(host)), .init("time", .number(time)), .init("step", .string(texts[0])),
                            .init("phase", .string(texts[1])), .init("evidence", .string(texts[2])),
                        ]))
                } else {
                    let shown = UTCTime.clock(UInt64(clamping: min(time, 1 << 33)) * 1_000_000_000).prefix(8)
                    TerminalOutput.data("\(host)  \(shown)  \(texts.joined(separator: "  "))\n")
                }
            }
        }
        if asJSON {
            TerminalOutput.json([
                "id": .string(operation.id), "kind": .string(operation.kind), "state": .string(operation.state),
                "epoch": .number(operation.epoch), "owner": .string(operation.owner),
                "arguments": .array(operation.arguments.map { .string($0) }), "steps": .array(steps),
            ])
        }
    }
}
