// Fetches the cluster record from the other hosts. A host that was away thereby learns of removals, revocations and recoveries.

import AgentProtocol
import Operations
import Protobuf

struct RecordGossip: Sendable {
    let agent: HostActor
    let transport: any AgentTransport

    /// Often after the start, because a retired member must be stopped before it can serve.
    func run() async {
        var seconds = 1
        await repeatForever {
            await fetch()
            seconds = min(20, seconds * 2)
            return .milliseconds(seconds * Int.random(in: 500...1_250))
        }
    }

    func fetch() async {
        _ = await agent.otherHosts().concurrentMap { host in
            let request = AgentPB.GetRecordRequest()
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
