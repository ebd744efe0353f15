// The agent's connection to its own member, which is kept until the member's address or credentials change.

import IO
import Rules

package final class MemberConnection {
    private let machine: Machine
    private var cached: (settings: [String], client: any MemberAPI)?

    package init(_ machine: Machine) { self.machine = machine }

    package func client() throws(AgentError) -> any MemberAPI {
        guard let inventory = machine.inventory,
            let me = (inventory.hosts + (machine.knownRecord?.hosts ?? [])).first(where: { $0.name == machine.name })
        else { throw AgentError(.refused, "\(machine.name) is in no inventory yet, so the port of its member is unknown") }
        let (address, login) = (inventory.localAddress(me), try machine.perform { try machine.paths.login(on: machine.disk) })
        #if PLANTED_DEFECTS
            if PlantedDefect.probeWithoutIdentity.isPlanted {
                return machine.environment.network.member(me, at: address, .none, login: nil)
            }
        #endif
        let credentials = TLSCredentials(toMembersOf: inventory, in: machine.paths.client)
        let settings = [me.clientURL, address, credentials.key, login?.user ?? "", login?.password ?? ""]
        if let cached, cached.settings == settings { return cached.client }
        cached?.client.close()
        let client = machine.environment.network.member(me, at: address, credentials, login: login)
        cached = (settings, client)
        return client
    }
}
