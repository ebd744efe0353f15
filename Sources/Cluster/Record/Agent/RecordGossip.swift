// Fetches the cluster record from the other hosts. A host that was away thereby learns of removals, revocations and recoveries.

import AgentProtocol
import Operations
import Protobuf

struct RecordGossip: Controller {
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
        _ = await agent.otherHosts().concurrentMap { host in
            let request = AgentPB.Empty()
            // A host that does not respond is asked again in the next round.
            let signed: AgentPB.SignedRecord? = try? await transport.call(
                host, RPC.Agent.getRecord, request, seconds: 5, policy: .patientProbe)
            guard let signed, !signed.payload.isEmpty else { return }
            await agent.run { $0.learn(signed) }
        }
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
