// `covey env`: prints environment variables for etcdctl.

import CLI
import IO
import Operations

extension Subcommand {
    static let environment = Subcommand.onInventory(
        Command("env", CommonOptions.inventory, "print environment variables for etcdctl", options: CommonOptions.standard)
    ) { command in
        command.reportingFailureSync { () throws(OperationError) in
            let environment = try ClientEnvironment(command.file, command.directory)
            if command.values.asJSON { TerminalOutput.json(["variables": environment.json]) } else { TerminalOutput.data(environment.file) }
            return 0
        }
    }
}
