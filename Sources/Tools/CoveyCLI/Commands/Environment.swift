// `covey env`: prints environment variables for etcdctl.

import AgentAPI
import CLI
import Certificates
import Crypto
import Linux
import Operations

extension Verb {
    static let environment = Verb.onInventory(
        Command("env", Options.inventory, "print environment variables for etcdctl", options: Options.usual)
    ) { command in
        FleetAuthorities.renewOperator(command.folder, command.inventory)
        guard command.inventory.clientCA.isNone || FileSystem.exists(command.folder.client + "/client.crt") else {
            return command.reported { () throws(FleetFailure) in
                throw FleetFailure(
                    code: 3,
                    text: "this machine has no certificate for cluster \(command.inventory.name) (\(command.folder.client)). To "
                        + "manage the cluster from here: covey operator request NAME")
            }
        }
        let environment = ClientEnvironment(command.inventory, command.folder)
        if command.values.asJSON { Output.json(["variables": environment.json]) } else { Output.data(environment.file) }
        return 0
    }
}
