// Fetches the cluster record from the other hosts. A host that was away thereby learns of removals, revocations and recoveries.

import AgentProtocol
import Operations
import Protobuf
import Rules

struct RecordGossip: Controller {
    private struct Report {
        var host: String
        var record: AgentPB.SignedRecord
        var isRefused: Bool
    }

    let agent: HostActor
    let transport: any AgentTransport
    /// The pause is short after the start, because a retired member must be stopped before it can serve.
    var pauseSeconds = 1

    mutating func runRound() async -> Duration {
        await fetch()
        pauseSeconds = min(20, pauseSeconds * 2)
        return .milliseconds(pauseSeconds * (500 + Int(agent.runtime.random() % 750)))
    }

    func fetch() async {
        let reports = await agent.otherHosts().concurrentMap { host -> Report? in
            let request = AgentPB.Empty()
            // A host that does not respond is asked again in the next round.
            let signed: AgentPB.SignedRecord? = try? await transport.call(
                host, RPC.Agent.getRecord, request, seconds: 5, policy: .patientProbe)
            guard let signed, !signed.payload.isEmpty else { return nil }
            // A retired member must not go on serving while a dead host is waited for.
            let isValid = await agent.run { $0.learn(signed) }
            return Report(host: host.host, record: signed, isRefused: !isValid)
        }.compactMap(\.self)

        // Together, the hosts can vouch for a record whose signer's certificate has expired.
        let source = RecordSource.hosts(Dictionary(reports.map { ($0.host, $0.record) }) { first, _ in first })
        for report in reports where report.isRefused { _ = await agent.run { $0.learn(report.record, from: source) } }
    }
}

extension HostActor {
    /// The hosts of the record. Without a readable record, those of the inventories on this host.
    func otherHosts() -> [AgentAddress] {
        run { host in
            let machine = host.machine
            let hosts = machine.knownRecord?.hosts ?? (machine.renderedInventory ?? machine.inventoryFile?.document?.inventory)?.hosts ?? []
            return hosts.filter { $0.name != machine.name }.map {
                AgentAddress(uid: machine.host.uid, host: $0.name, address: $0.address, port: machine.host.port)
            }
        }
    }
}
