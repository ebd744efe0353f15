// The agent's connection to its own member, which is kept until the member's address or credentials change.

import AgentAPI
import AgentCore
import ClusterIO

package final class MemberConnection {
    private let machine: Machine
    private var cached: (settings: [String], client: MemberClient)?

    package init(_ machine: Machine) { self.machine = machine }

    package func client() throws(AgentError) -> MemberClient {
        guard let inventory = machine.inventory,
            let me = (inventory.hosts + (machine.knownRecord?.hosts ?? [])).first(where: { $0.name == machine.name })
        else { throw AgentError(.refused, "\(machine.name) is in no inventory yet, so the port of its member is unknown") }
        let (address, login) = (inventory.localAddress(me), try machine.perform { try machine.paths.login() })
        let credentials = TLSCredentials(toMembersOf: inventory, in: machine.paths.client)
        let settings = [me.clientURL, address, credentials.key, login?.user ?? "", login?.password ?? ""]
        if let cached, cached.settings == settings { return cached.client }
        cached?.client.close()
        let client = MemberClient(host: me, address: address, credentials: credentials, login: login)
        cached = (settings, client)
        return client
    }
}
