// The cluster management commands, for both the operator's machine and the hosts, as one tree.

import Agent
import Connector
import CoveyCLI
import Daemon
import IO
import Operations

enum ClusterCommands {
    static let tree = SubcommandTree(
        (OperatorCommands.all + [ConnectCommand.subcommand] + AgentSubcommands.all(refusal: { ServerCommand.refusal(ofFile: $0) })).map {
            $0.with(examples: Help.examples)
        })

    /// Nil when the arguments name none of these commands.
    static func run(_ words: [String]) -> Int32? {
        // Internal commands, which only Covey itself invokes.
        if words.first == MemberProcess.subcommandName { return MemberProcess.execServer(Array(words.dropFirst())) }
        if words.first == DependentCommand.name { return DependentCommand.attach(Array(words.dropFirst())).flatMap(tree.run) ?? 1 }
        return AgentSubcommands.runInternalCommand(words) ?? tree.run(words)
    }
}
