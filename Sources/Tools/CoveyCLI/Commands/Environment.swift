// `covey env`: prints environment variables for etcdctl.

import AgentAPI
import CLI
import Certificates
import Crypto
import Linux
import Operations

extension Subcommand {
    static let environment = Subcommand.onInventory(
        Command("env", CommonOptions.inventory, "print environment variables for etcdctl", options: CommonOptions.standard)
    ) { command in
        ClusterCAs.renewOperator(command.directory, command.inventory)
        guard command.inventory.clientCA.isNone || FileSystem.isAccessible(command.directory.client + "/client.crt") else {
            return command.reportingFailureSync { () throws(OperationError) in
                throw OperationError(
                    code: 3,
                    text: "this machine has no certificate for cluster \(command.inventory.name) (\(command.directory.client)). To "
                        + "manage the cluster from here: covey operator request NAME")
            }
        }
        let environment = ClientEnvironment(command.inventory, command.directory)
        if command.values.asJSON { TerminalOutput.json(["variables": environment.json]) } else { TerminalOutput.data(environment.file) }
        return 0
    }
}
