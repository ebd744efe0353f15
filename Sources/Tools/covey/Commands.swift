// The commands that run clusters, for the operator's machine and for hosts, as one tree.

import Agent
import CoveyCLI
import Daemon
import Operations

enum Commands {
    static let tree = VerbTree(OperatorCommands.all + AgentCommands.all(refusal: { ServerProgram.refusal(ofFile: $0) }))

    /// Nil when the arguments name none of these commands.
    static func run(_ words: [String]) -> Int32? {
        // Two commands that only programs call.
        if words.first == MemberProcess.word { return MemberProcess.become(Array(words.dropFirst())) }
        return AgentCommands.enrolment(words) ?? tree.run(words)
    }
}
