// `covey env`: prints environment variables for etcdctl.

import AgentAPI
import CLI
import Certificates
import ClusterIO
import Crypto
import Linux
import Operations

extension Subcommand {
    static let environment = Subcommand.onInventory(
        Command("env", CommonOptions.inventory, "print environment variables for etcdctl", options: CommonOptions.standard)
    ) { command in
        command.reportingFailureSync { () throws(OperationError) in
            let hosts = try command.memberHosts()
            ClusterCAs.renewOperator(command.directory, command.inventory)
            guard command.inventory.clientCA.isNone || FileSystem.isAccessible(command.directory.client + "/client.crt") else {
                throw OperationError(
                    code: 3,
                    text: "this machine has no certificate for cluster \(command.inventory.name) (\(command.directory.client)).\n"
                        + ClusterCAs.noAccessAdvice)
            }
            let environment = ClientEnvironment(command.inventory, command.directory, members: hosts)
            if command.values.asJSON { TerminalOutput.json(["variables": environment.json]) } else { TerminalOutput.data(environment.file) }
            return 0
        }
    }
}
