// `covey op ls` and `covey op show`: show the operation in the verified cluster record, and its steps on each host.

import Advice
import AgentProtocol
import CLI
import IO
import JSON
import Operations
import Protobuf
import Rules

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
            throw OperationError(
                .refused, text: "\(id) is not the cluster's current or last operation; see: \(Remedy.show(.audit(operation: id)))")
        }
        let logs = await session.agents.hosts.concurrentMap { host in
            // A host that fails is shown as unreachable.
            (host, view.agents[host] == nil ? nil : try? await session.agents.recentSteps(on: host, seconds: 4))
        }
        OperationSteps(operation: operation, logs: logs).show(asJSON: command.values.asJSON)
        return 0
    }
}

extension AgentPool {
    /// The records of steps among the last ones of the host's audit log, oldest first.
    func recentSteps(on host: String, seconds: Int = 15) async throws(OperationError) -> [JSONValue] {
        let request = AgentPB.ReadAuditRequest(cluster: cluster, last: 500)
        let response: AgentPB.ReadAuditResponse = try await call(host, RPC.Agent.readAudit, request, seconds: seconds)
        return response.data.split(separator: 0x0a).compactMap { AuditChain.read($0)?.json }.filter { $0["epoch"] != nil }
    }
}

private struct OperationSteps {
    let operation: AgentPB.Operation
    /// By host; nil if it is unreachable.
    let logs: [(String, [JSONValue]?)]

    func show(asJSON: Bool) {
        if !asJSON {
            TerminalOutput.data(
                "\(operation.id)  \(operation.kind) \(operation.words.joined(separator: " "))  \(operation.state)  "
                    + "epoch \(operation.epoch)  \(operation.owner)\n")
            if !operation.outcome.isEmpty { TerminalOutput.data("outcome: \(operation.outcome.reported)\n") }
            if let progress = operation.progress {
                let waits =
                    progress.checks.filter { $0.state == .waits }.map(\.details) + (progress.waiting.isEmpty ? [] : [progress.waiting])
                if !progress.step.isEmpty { TerminalOutput.data("step \(progress.step.reported)\n") }
                for why in waits { TerminalOutput.data("waiting: \(why.reported)\n") }
            }
        }
        var steps: [JSONValue] = []
        for (host, records) in logs {
            guard let records else {
                TerminalOutput.data("\(host): unreachable\n")
                continue
            }
            for json in records where json["op"]?.string == operation.id {
                let texts = ["step", "phase", "result"].map { json[$0]?.string?.reported ?? "" }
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
                "arguments": .array(operation.words.map { .string($0) }), "steps": .array(steps),
            ])
        }
    }
}
