// The cluster management commands, for both the operator's machine and the hosts, as one tree.

import Agent
import CoveyCLI
import Daemon
import Operations

enum Commands {
    static let tree = VerbTree(OperatorCommands.all + AgentCommands.all(refusal: { ServerProgram.refusal(ofFile: $0) }))

    /// Nil when the arguments name none of these commands.
    static func run(_ words: [String]) -> Int32? {
        // Internal commands, which only Covey itself invokes.
        if words.first == MemberProcess.word { return MemberProcess.become(Array(words.dropFirst())) }
        return AgentCommands.enrolment(words) ?? tree.run(words)
    }
}
